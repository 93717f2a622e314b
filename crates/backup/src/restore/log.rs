//! Lists the revisions of a period, each once although several members have copied it.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;

use super::Backup;
use super::files::Files;
use crate::catalog::{Batch, File};
use crate::format::names::Kind;
use crate::format::operation::Change;
use crate::{ChainName, Error, Time};

/// Which revisions to list.
#[derive(Debug)]
pub struct LogQuery {
    /// Only changes of keys that begin with this count.
    pub prefix: Bytes,
    /// The times of their commits.
    pub period: RangeInclusive<Time>,
}

/// What one revision has changed.
#[derive(Debug, Clone)]
pub struct LogEntry {
    /// The chain that it was read from.
    pub chain: ChainName,
    /// The time of its commit.
    pub time: Time,
    /// The revision.
    pub revision: i64,
    /// The number of keys that were put.
    pub put: u64,
    /// The number of keys that were deleted.
    pub deleted: u64,
    /// The first of these keys.
    pub first_key: Bytes,
}

type Visit<'a> = dyn FnMut(LogEntry) -> ControlFlow<()> + 'a;

impl Backup {
    /// Calls `visit` for the revisions of `query`, in the order of each history, until it breaks.
    pub async fn log(&self, query: &LogQuery, visit: &mut Visit<'_>) -> Result<(), Error> {
        self.check_exists()?;
        let chains = self
            .catalog
            .chains
            .iter()
            .map(|chain| (chain.name, chain.batches(Kind::Changes).collect()));
        let mut chains: Vec<(ChainName, Vec<Batch<'_>>)> = chains.collect();
        chains.retain(|(_, batches)| !batches.is_empty());
        chains.sort_by_key(|(_, batches)| batches[0].name.time);
        // By cluster: the last revision that was listed, and the last one of each member.
        let mut histories: BTreeMap<u64, (i64, BTreeMap<u64, i64>)> = BTreeMap::new();
        for (chain, batches) in chains {
            let history = histories.entry(chain.cluster).or_default();
            // A member's revision goes back only in a new history.
            if history.1.get(&chain.member).is_some_and(|last| *last > batches[0].name.revision) {
                *history = Default::default();
            }
            let (listed, members) = history;
            members.extend(batches.last().map(|batch| (chain.member, batch.name.revision)));
            let batches = within(&batches, &query.period)
                .iter()
                .filter(|batch| batch.name.revision > *listed);
            let files: Vec<File> = batches.flat_map(|batch| batch.files).copied().collect();
            if self.log_files(chain, &files, query, listed, visit).await?.is_break() {
                break;
            }
        }
        Ok(())
    }

    async fn log_files(
        &self,
        chain: ChainName,
        files: &[File],
        query: &LogQuery,
        listed: &mut i64,
        visit: &mut Visit<'_>,
    ) -> Result<ControlFlow<()>, Error> {
        let (mut files, after) = (Files::new(self, chain, files), *listed);
        let mut entry: Option<LogEntry> = None;
        while let Some(mut content) = files.next().await? {
            while let Some(operation) = content.next()? {
                let Change::Record { key, record } = operation.change else { continue };
                let (revision, time) = (record.revision.main, operation.time);
                if revision <= after || !query.period.contains(&time) {
                    continue;
                }
                if entry
                    .take_if(|entry| entry.revision != revision)
                    .is_some_and(|entry| visit(entry).is_break())
                {
                    return Ok(ControlFlow::Break(()));
                }
                if *listed > 0 && revision - 1 > *listed {
                    tracing::warn!(
                        first = *listed + 1,
                        last = revision - 1,
                        "revisions are missing here"
                    );
                }
                *listed = revision;
                if key.starts_with(&query.prefix) {
                    let entry = entry.get_or_insert(LogEntry {
                        chain,
                        time,
                        revision,
                        put: 0,
                        deleted: 0,
                        first_key: key,
                    });
                    entry.deleted += u64::from(record.is_tombstone);
                    entry.put += u64::from(!record.is_tombstone);
                }
            }
        }
        Ok(entry.map_or(ControlFlow::Continue(()), visit))
    }
}

/// Returns the batches that may have commits of `period`. A commit can be later than the confirmed time of its batch.
fn within<'a, 'b>(batches: &'a [Batch<'b>], period: &RangeInclusive<Time>) -> &'a [Batch<'b>] {
    let count_before = |time: Time| batches.partition_point(|batch| batch.name.time < time);
    let start = batches[..count_before(*period.start())]
        .last()
        .map_or(0, |batch| count_before(batch.name.time));
    let end = batches.len().min(count_before(*period.end()) + 1);
    batches.get(start..end).unwrap_or_default()
}
