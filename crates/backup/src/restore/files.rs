//! Reads files in order, while the next ones are downloaded. A large one is also opened ahead, on another thread.

use std::collections::VecDeque;

use bytes::Bytes;
use tokio::task::JoinHandle;

use super::Backup;
use crate::catalog::File;
use crate::format::operation::{self, Operation};
use crate::format::{self, FILE_BYTES_MAX};
use crate::{ChainName, Error, Keys};

/// Downloads at a time. A day has thousands of small files, and each takes a round trip.
const AHEAD_FILES_MAX: usize = 16;
const AHEAD_BYTES_MAX: u64 = 32 << 20;
/// A smaller file is opened faster than a thread is woken.
const OPENED_AHEAD_BYTES_MIN: u64 = 256 << 10;

pub(super) struct Files<'a> {
    backup: &'a Backup,
    chain: ChainName,
    /// Those that were not returned yet. The first ones are in `downloads`.
    left: &'a [File],
    downloads: VecDeque<JoinHandle<Result<Bytes, Error>>>,
    /// Whether the first download returns the content. Only one does, because the size of a file does not bound that.
    is_first_opened: bool,
}

/// The operations of a file whose envelope is intact.
pub(super) struct Content {
    pub(super) file: File,
    pub(super) path: String,
    rest: Bytes,
}

impl<'a> Files<'a> {
    pub(super) fn new(backup: &'a Backup, chain: ChainName, files: &'a [File]) -> Self {
        Self { backup, chain, left: files, downloads: VecDeque::new(), is_first_opened: false }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Content>, Error> {
        self.download_ahead();
        // Lets the downloads begin before this thread is busy.
        tokio::task::yield_now().await;
        let Some((&file, download)) = self.left.split_off_first().zip(self.downloads.pop_front())
        else {
            return Ok(None);
        };
        let path = self.chain.path(&file.name);
        let mut rest = download.await.expect("a download is not aborted")?;
        if !std::mem::take(&mut self.is_first_opened) {
            rest = open(&path, &self.backup.keys, rest)?;
        }
        self.open_ahead().await;
        Ok(Some(Content { file, path, rest }))
    }

    async fn open_ahead(&mut self) {
        let Some(file) = self.left.first().filter(|file| file.bytes >= OPENED_AHEAD_BYTES_MIN)
        else {
            return;
        };
        let Some(download) = self.downloads.pop_front() else { return };
        let (path, keys) = (self.chain.path(&file.name), self.backup.keys.clone());
        // Here, because this thread runs no task while it merges.
        let downloaded = download.await.expect("a download is not aborted");
        self.downloads
            .push_front(tokio::task::spawn_blocking(move || open(&path, &keys, downloaded?)));
        self.is_first_opened = true;
    }

    fn download_ahead(&mut self) {
        let mut bytes = 0;
        for (position, file) in self.left.iter().take(AHEAD_FILES_MAX).enumerate() {
            bytes = file.bytes.saturating_add(bytes);
            if position > 0 && bytes > AHEAD_BYTES_MAX + self.left[0].bytes.min(AHEAD_BYTES_MAX) {
                return;
            }
            if position < self.downloads.len() {
                continue;
            }
            let (store, path) = (self.backup.store.clone(), self.chain.path(&file.name));
            let is_too_large = file.bytes > FILE_BYTES_MAX as u64;
            self.downloads.push_back(tokio::spawn(async move {
                if is_too_large {
                    return Err(Error::file(path, "is too large for a file of a backup"));
                }
                store.get(&path).await
            }));
        }
    }
}

fn open(path: &str, keys: &Keys, file: Bytes) -> Result<Bytes, Error> {
    format::open(path, keys, file.into()).map_err(|what| Error::file(path, what))
}

impl Content {
    pub(super) fn next(&mut self) -> Result<Option<Operation>, Error> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        operation::decode(&mut self.rest)
            .map(Some)
            .ok_or_else(|| self.damaged("an operation does not decode"))
    }

    pub(super) fn damaged(&self, what: &str) -> Error {
        Error::file(&self.path, format!("is damaged: {what}"))
    }
}
