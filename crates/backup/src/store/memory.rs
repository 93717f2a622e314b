//! A store for tests on a paused clock. It uses no thread, so a seed always gives the same run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::{Backend, Store};
use crate::catalog::Listing;
use crate::{Catalog, Error, Time};

const LATENCY: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(crate) struct Files {
    pub(crate) stored: BTreeMap<String, (Bytes, Time)>,
    /// Every upload so far, with its writer.
    pub(crate) uploads: Vec<(usize, String, Time)>,
    pub(crate) is_down: bool,
    /// Only uploads fail.
    pub(crate) is_full: bool,
}

/// One writer's access.
#[derive(Debug, Clone)]
pub(crate) struct Memory {
    pub(crate) files: Arc<Mutex<Files>>,
    pub(crate) writer: usize,
    pub(crate) clock: fn() -> Time,
}

impl Memory {
    pub(crate) fn store(self) -> Store {
        Store {
            name: "memory".into(),
            backend: Backend::Memory(self),
            threads: Arc::new(super::Semaphore::new(0)),
        }
    }

    fn reach(&self, is_upload: bool) -> Result<MutexGuard<'_, Files>, Error> {
        let files = self.files.lock();
        let failure = || Error::Store {
            operation: "reach",
            target: "memory".into(),
            cause: "it is down or full".into(),
        };
        if files.is_down || is_upload && files.is_full { Err(failure()) } else { Ok(files) }
    }

    pub(super) async fn put(&self, file: &str, bytes: Bytes) -> Result<(), Error> {
        tokio::time::sleep(LATENCY).await;
        let (mut files, now) = (self.reach(true)?, (self.clock)());
        files.uploads.push((self.writer, file.to_owned(), now));
        files.stored.insert(file.to_owned(), (bytes, now));
        Ok(())
    }

    pub(super) fn get(&self, file: &str) -> Result<Bytes, Error> {
        let found = self.reach(false)?.stored.get(file).map(|(bytes, _)| bytes.clone());
        found.ok_or_else(|| Error::file(file, "is missing"))
    }

    pub(super) fn has(&self, file: &str) -> Result<bool, Error> {
        Ok(self.reach(false)?.stored.contains_key(file))
    }

    pub(super) fn list(&self, prefix: &str) -> Result<Catalog, Error> {
        let mut listing = Listing::default();
        for (path, (bytes, time)) in
            self.reach(false)?.stored.iter().filter(|(path, _)| path.starts_with(prefix))
        {
            listing.add(path, bytes.len() as u64, *time);
        }
        Ok(listing.finish())
    }

    pub(super) async fn delete(&self, files: impl Iterator<Item = String>) -> Result<(), Error> {
        for file in files {
            tokio::time::sleep(LATENCY).await;
            self.reach(false)?.stored.remove(&file);
        }
        Ok(())
    }
}
