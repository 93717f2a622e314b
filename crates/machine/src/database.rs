//! A database file of either format, for code that reads it without a [`crate::Machine`].

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use storage::backend::{self, Backend, TableId};
use storage::bolt::{self, Bolt};
use storage::datadir::open_locked;
use storage::{Disk, Lock, LogPosition, OpenMode, remedy};

use crate::fault::Fault;
use crate::label::Label;
use crate::membership::{Membership, Version};
use crate::origin::OriginSum;
use crate::schema::{self, Buckets, Pairs};

/// An open and locked database file. Opening and reading never write to it.
#[derive(Debug, Clone)]
pub enum Database {
    /// One in our format; see [`Backend::inspect`].
    Ours(Backend),
    /// One in etcd's format, which is that of snapshots, too.
    Etcd(Bolt),
}

impl Database {
    /// Opens the file at `from`, which is or will be at `path`. With [`OpenMode::Read`], other
    /// readers may have it open.
    pub fn open(
        disk: &Arc<dyn Disk>,
        (from, path): (&Path, &Path),
        mode: OpenMode,
        options: backend::Options,
    ) -> Result<Self, storage::Fault> {
        if backend::is_database(&**disk, from)? {
            let disk = Arc::clone(disk);
            return Backend::inspect(disk, (from, path), mode, schema::TABLES, options)
                .map(Self::Ours);
        }
        let file = open_locked(&**disk, from, mode, Lock::Flock)?;
        match Bolt::from_file(file, from) {
            Err(storage::Fault::Damaged { .. }) if !bolt::is_database(&**disk, from)? => {
                let what = "it begins like no database of Quorate or of etcd";
                Err(storage::Fault::damaged(from, 0, what, remedy::FILE))
            }
            opened => opened.map(Self::Etcd),
        }
    }

    /// Returns the size of the file without compression, and without what etcd has reserved or appended.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Ours(backend) => backend.size().uncompressed,
            Self::Etcd(image) => image.image_len(),
        }
    }

    /// Returns all buckets with their names, in order.
    pub fn buckets(&self) -> Result<Vec<(Bytes, Pairs)>, storage::Fault> {
        match self {
            Self::Ours(_) => {
                Ok(schema::tables().map(|(table, name)| (name.into(), self.pairs(table))).collect())
            }
            Self::Etcd(image) => image
                .buckets()
                .map(|found| found.map(|(name, bucket)| (name, Box::new(bucket.pairs()) as Pairs)))
                .collect(),
        }
    }

    /// Returns the last entry that it contains. Before etcd 3.5 the term is 0.
    pub fn applied(&self) -> Result<LogPosition, Fault> {
        schema::applied(self)
    }

    /// Returns the version of its layout; none before etcd 3.6.
    pub fn storage_version(&self) -> Result<Option<Version>, Fault> {
        let decode = |text: &[u8]| std::str::from_utf8(text).ok()?.parse().ok();
        self.decoded(schema::META, schema::STORAGE_VERSION, "the storage version is none", decode)
    }

    /// Returns the membership in its buckets.
    pub fn membership(&self) -> Result<Membership, Fault> {
        schema::membership(self)
    }

    /// Returns its label. It has none before a member of ours has started on it.
    pub fn label(&self) -> Result<Option<Label>, Fault> {
        self.decoded(schema::LABEL, schema::LABEL_KEY, "the label does not decode", Label::decode)
    }

    /// Returns whether it has any record of a key.
    pub fn has_records(&self) -> Result<bool, storage::Fault> {
        Ok(self.pairs(schema::KEY).next().transpose()?.is_some())
    }

    /// Returns the main revision of its newest record, or 0.
    pub fn last_revision(&self) -> Result<i64, storage::Fault> {
        let key = match self {
            Self::Ours(backend) => backend.reader()?.last(schema::KEY)?.map(|(key, _)| key),
            Self::Etcd(image) => {
                let bucket = image.bucket(schema::name(schema::KEY).as_bytes())?;
                bucket.map_or(Ok(None), |bucket| bucket.last_key())?
            }
        };
        Ok(main_revision(key))
    }

    /// Returns the revision of [`schema::RESTORED_REVISION_MIN`], or 0.
    pub fn restored_revision_min(&self) -> Result<i64, storage::Fault> {
        self.get(schema::META, schema::RESTORED_REVISION_MIN).map(main_revision)
    }

    /// Reads the data, and returns the [`crate::History::origin`] of a cluster that begins with it.
    pub fn origin(&self) -> Result<u32, storage::Fault> {
        OriginSum::of(self)
    }
}

fn main_revision(key: Option<Bytes>) -> i64 {
    key.and_then(|key| schema::decode_record_key(&key)).map_or(0, |(revision, _)| revision.main)
}

impl Buckets for Database {
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Bytes>, storage::Fault> {
        match self {
            Self::Ours(backend) => backend.reader()?.get(table, key),
            Self::Etcd(image) => {
                let bucket = image.bucket(schema::name(table).as_bytes())?;
                bucket.map_or(Ok(None), |bucket| bucket.get(key))
            }
        }
    }

    fn pairs(&self, table: TableId) -> Pairs {
        let pairs = match self {
            Self::Ours(backend) => backend.reader().map(|reader| Some(reader.pairs(table))),
            Self::Etcd(image) => {
                let bucket = image.bucket(schema::name(table).as_bytes());
                bucket.map(|bucket| bucket.map(|bucket| Box::new(bucket.pairs()) as Pairs))
            }
        };
        match pairs {
            Ok(pairs) => pairs.unwrap_or_else(|| Box::new(std::iter::empty())),
            Err(fault) => Box::new(std::iter::once(Err(fault))),
        }
    }
}
