//! Copies a database to a file in etcd's format, with changes, for offline tools.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use storage::Disk;
use storage::backend::TableId;
use storage::bolt::writer::PAGE_BYTES;
use storage::bolt::{Planner, UnfinishedImage, Writer};

use crate::database::Database;
use crate::schema::{Buckets as _, Pair, Pairs};
use crate::snapshot::{ImageError, PLANNED_BYTES_MAX};
use crate::{Revision, schema};

/// A database, and the changes of its copy.
#[derive(Debug)]
pub struct Rewrite {
    source: Database,
    /// All pairs of the buckets that are replaced.
    replaced: BTreeMap<&'static str, Vec<Pair>>,
    /// A pair to add after the last record.
    appended: Option<Pair>,
}

impl Rewrite {
    /// Begins with an identical copy. `source` is read only when it is needed.
    pub fn new(source: Database) -> Self {
        Self { source, replaced: BTreeMap::new(), appended: None }
    }

    /// Reads all pairs of a small bucket.
    pub fn pairs(&self, table: TableId) -> Result<Vec<Pair>, storage::Fault> {
        self.source.pairs(table).collect()
    }

    /// Replaces all pairs of a bucket.
    pub fn replace(&mut self, table: TableId, pairs: impl IntoIterator<Item = Pair>) {
        let pairs: BTreeMap<Bytes, Bytes> = pairs.into_iter().collect();
        self.replaced.insert(schema::name(table), pairs.into_iter().collect());
    }

    /// Raises the revision by `bump`, as etcd's tools do: by adding an empty record. Returns the
    /// new revision.
    pub fn bump_revision(&mut self, bump: i64) -> Result<Revision, storage::Fault> {
        let bumped = Revision::new(self.source.last_revision()?.saturating_add(bump), 0);
        self.appended = Some((schema::record_key(bumped, false), Bytes::new()));
        Ok(bumped)
    }

    /// Writes the copy to the new file `path` and syncs it, but not its directory. Calls `progress`
    /// with the written and the total number of bytes.
    pub fn write(
        &self,
        disk: &dyn Disk,
        path: &Path,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<(), ImageError> {
        Ok(self.write_unfinished(disk, path, progress)?.finish(disk)?)
    }

    /// Like [`Self::write`], but leaves out the end, without which nothing can read the file.
    pub fn write_unfinished(
        &self,
        disk: &dyn Disk,
        path: &Path,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<UnfinishedImage, ImageError> {
        let mut planner = Planner::new(PAGE_BYTES)?;
        for name in schema::BUCKETS {
            self.plan(name.as_bytes(), &mut planner)?;
        }
        let source = |name: &[u8]| self.changed(name);
        Writer::new(planner.finish(), source).write_unfinished(disk, path, progress)
    }

    /// Adds a bucket to the plan. Many records get long leaves, which leave less space unused.
    fn plan(&self, name: &[u8], planner: &mut Planner) -> Result<(), ImageError> {
        if name == schema::name(schema::KEY).as_bytes() {
            let (mut records, mut bytes, mut key_bytes_max) = (0, 0, 0);
            for pair in self.changed(name) {
                let (key, value) = pair?;
                records += 1;
                bytes += (key.len() + value.len()) as u64;
                key_bytes_max = key.len().max(key_bytes_max);
            }
            if bytes > PLANNED_BYTES_MAX {
                return planner.large_bucket(name, records, bytes, key_bytes_max);
            }
        }
        planner.bucket(name)?;
        for pair in self.changed(name) {
            let (key, value) = pair?;
            planner.pair(key.len(), value.len())?;
        }
        Ok(())
    }

    fn changed(&self, name: &[u8]) -> Pairs {
        let replaced = self.replaced.iter().find(|(other, _)| other.as_bytes() == name);
        if let Some((_, pairs)) = replaced {
            return Box::new(pairs.clone().into_iter().map(Ok));
        }
        let (table, _) = schema::tables()
            .find(|(_, bucket)| bucket.as_bytes() == name)
            .expect("the plan has our buckets");
        let copied = self.source.pairs(table);
        match self.appended.clone().filter(|_| table == schema::KEY) {
            Some(appended) => Box::new(copied.chain([Ok(appended)])),
            None => copied,
        }
    }
}
