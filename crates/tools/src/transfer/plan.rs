//! The changes that make the keys below a prefix equal to the entries of a file.

use std::time::Duration;

use bytes::Bytes;
use client::Client;
use machine::rules::is_rule;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;
use rpc::api::V2_PREFIX;

use super::entries::Entries;
use super::notes::Note;
use crate::exit::{ERROR, Failure};
use crate::progress::steps;
use crate::session::pages::Pages;
use crate::session::range::range;

/// The keys of a cluster below a prefix.
#[derive(Debug, Clone)]
pub struct Remote {
    pub client: Client,
    /// For each call: the whole command may take long.
    pub timeout: Duration,
    pub prefix: Bytes,
    /// 0 until the first read, unless the user has chosen one.
    pub revision: i64,
}

impl Remote {
    pub fn client(&self) -> Client {
        self.client.with_timeout(self.timeout)
    }

    /// Calls `visit` with each key in order, and with its name below the prefix. Skips rules.
    pub async fn scan(
        &mut self,
        doing: &'static str,
        mut visit: impl FnMut(&[u8], &KeyValue) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (key, range_end) = range(self.prefix.clone(), None, true, false);
        let mut pages = Pages::new(RangeRequest {
            key,
            range_end,
            revision: self.revision,
            ..RangeRequest::default()
        });
        let (mut progress, mut done) = (steps(), 0);
        while let Some(page) = pages.next(&self.client()).await.map_err(explained)? {
            for found in page.iter().filter(|found| !is_rule(&found.key)) {
                visit(found.key.strip_prefix(&self.prefix[..]).unwrap_or(&found.key), found)?;
            }
            done += page.len() as u64;
            progress(doing, done, pages.count);
        }
        self.revision = pages.rest.revision;
        Ok(())
    }

    /// Returns the value that `key` has at the revision of the scan.
    pub async fn value(&self, key: Bytes) -> Result<Option<Bytes>, Failure> {
        let request = RangeRequest { key, revision: self.revision, ..RangeRequest::default() };
        Ok(self
            .client()
            .range(request)
            .await
            .map_err(explained)?
            .kvs
            .pop()
            .map(|found| found.value))
    }
}

fn explained(error: client::Error) -> Failure {
    if error.is_compacted() {
        return Failure::new(
            ERROR,
            "the revision that was being read is compacted. Only a snapshot or a backup can still \
             have its keys. For today's keys, run the command again without --rev",
        );
    }
    error.into()
}

/// Returns whether a key is neither exported nor deleted. A key with a lease belongs to a running process, and its copy would
/// never expire. Only the v2 API keeps its nodes consistent.
pub fn is_left_out(found: &KeyValue) -> bool {
    found.lease != 0 || found.key.starts_with(V2_PREFIX)
}

/// `entry` is an index into the entries, and `revision` that of the key's last change.
#[derive(Debug)]
pub enum Change {
    Create { entry: usize },
    Update { entry: usize, revision: i64, has_lease: bool },
    Delete { name: Box<[u8]>, revision: i64 },
}

impl Change {
    pub fn entry(&self) -> Option<usize> {
        match self {
            Self::Create { entry } | Self::Update { entry, .. } => Some(*entry),
            Self::Delete { .. } => None,
        }
    }
}

#[derive(Debug)]
pub struct Plan {
    pub remote: Remote,
    pub entries: Entries,
    /// In the order of their keys.
    pub changes: Vec<Change>,
    pub unchanged: u64,
    /// Keys that the file lacks, and that stay: because no deletion was asked for, and because they are [left out](is_left_out).
    pub extra: u64,
    pub left_out: u64,
    /// Of the last transaction that is known to be written.
    pub written_revision: Option<i64>,
}

impl Plan {
    pub async fn new(
        mut remote: Remote,
        mut entries: Entries,
        deletes: bool,
    ) -> Result<Self, Failure> {
        entries.place_below(&remote.prefix);
        let is_invalid =
            |name: &[u8]| name.is_empty() || name.starts_with(V2_PREFIX) || is_rule(name);
        if remote.prefix.is_empty() && entries.all.iter().any(|entry| is_invalid(&entry.name)) {
            return Err(Failure::new(
                ERROR,
                "the file has an empty name, or one of the v2 API or of a rule; give a prefix",
            ));
        }
        let (mut changes, mut next) = (Vec::new(), 0);
        let (mut unchanged, mut extra, mut left_out) = (0, 0, 0);
        let compare = |name: &[u8], found: &KeyValue| {
            while entries.all.get(next).is_some_and(|entry| *entry.name < *name) {
                changes.push(Change::Create { entry: next });
                next += 1;
            }
            let revision = found.mod_revision;
            if entries.all.get(next).is_some_and(|entry| *entry.name == *name) {
                if entries.value(next)? == found.value {
                    unchanged += 1;
                } else {
                    changes.push(Change::Update {
                        entry: next,
                        revision,
                        has_lease: found.lease != 0,
                    });
                }
                next += 1;
            } else if is_left_out(found) {
                left_out += 1;
            } else if entries.is_skipped(name) {
                entries.notes.add(Note::KeyOfSkippedFile, name, 0);
            } else if deletes {
                changes.push(Change::Delete { name: name.into(), revision });
            } else {
                extra += 1;
                if entries.is_in_list(name) {
                    entries.notes.add(Note::ExtraItem, name, 0);
                }
            }
            Ok(())
        };
        remote.scan("comparing", compare).await?;
        changes.extend((next..entries.all.len()).map(|entry| Change::Create { entry }));
        Ok(Self { remote, entries, changes, unchanged, extra, left_out, written_revision: None })
    }

    /// Returns the bytes of the keys and values to write.
    pub fn bytes(&self) -> u64 {
        self.changes.iter().map(|it| (self.key(it).len() + self.value_bytes(it)) as u64).sum()
    }

    pub(super) fn value_bytes(&self, change: &Change) -> usize {
        change.entry().map_or(0, |entry| self.entries.all[entry].value_bytes)
    }

    pub fn key(&self, change: &Change) -> Bytes {
        let name = match change {
            Change::Create { entry } | Change::Update { entry, .. } => {
                &self.entries.all[*entry].name
            }
            Change::Delete { name, .. } => name,
        };
        [&self.remote.prefix[..], name].concat().into()
    }
}
