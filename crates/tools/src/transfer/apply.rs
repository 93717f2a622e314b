//! Writes a plan in transactions, each of which succeeds only if its keys are still as the plan has found them.

use std::ops::Range;

use bytes::Bytes;
use client::Code;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use super::plan::{Change, Plan};
use crate::exit::{ERROR, Failure};
use crate::go::quote;
use crate::progress::steps;
use crate::wording::{counted, grouped};

/// Below the default of the members' `--max-request-bytes`.
pub(super) const TXN_BYTES_MAX: usize = 1 << 20;
/// More than the tags and lengths of an operation with its comparison.
const OPERATION_BYTES: usize = 40;

/// The changes of one transaction.
#[derive(Debug)]
pub struct Batch {
    pub(super) changes: Range<usize>,
    pub(super) bytes: usize,
}

impl Plan {
    /// Divides the changes into transactions; into one without `operations_max`.
    pub fn batches(&self, operations_max: Option<usize>) -> Vec<Batch> {
        let mut batches: Vec<Batch> = Vec::new();
        for (index, change) in self.changes.iter().enumerate() {
            let bytes = 2 * self.key(change).len() + self.value_bytes(change) + OPERATION_BYTES;
            match batches.last_mut() {
                Some(last)
                    if operations_max.is_none_or(|max| {
                        last.changes.len() < max && last.bytes + bytes <= TXN_BYTES_MAX
                    }) =>
                {
                    last.changes.end += 1;
                    last.bytes += bytes;
                }
                _ => batches.push(Batch { changes: index..index + 1, bytes }),
            }
        }
        // If the members refuse a size, nothing has been written yet.
        batches.sort_by_key(|batch| std::cmp::Reverse(batch.bytes));
        batches
    }

    /// Returns the revision of the last write. Stops at the first failure, or when `interrupted` returns, and says how far it came.
    pub async fn apply(
        &mut self,
        batches: &[Batch],
        interrupted: impl Future<Output = ()>,
    ) -> Result<i64, Failure> {
        let (mut progress, mut interrupted) = (steps(), std::pin::pin!(interrupted));
        let (mut written, total) = (0, self.changes.len() as u64);
        let mut revision = self.remote.revision;
        for batch in batches {
            let result = tokio::select! {
                result = self.write(batch) => result,
                () = &mut interrupted => Err(Stop::Unknown("interrupted".to_owned())),
            };
            revision = result.map_err(|stop| {
                let done =
                    format!("{} of {} were written", grouped(written), counted(total, "change"));
                let text = match stop {
                    Stop::Refused(why) if written == 0 => format!("{why}. Nothing was written"),
                    Stop::Refused(why) => format!("{why}. {done}"),
                    Stop::Unknown(why) => {
                        format!("{why}. {done}, and {} more may have been", batch.changes.len())
                    }
                };
                Failure::new(
                    ERROR,
                    text + "; without --apply and --rev, the command shows what is left",
                )
            })?;
            self.written_revision = Some(revision);
            written += batch.changes.len() as u64;
            progress("writing", written, total);
        }
        Ok(revision)
    }

    async fn write(&mut self, batch: &Batch) -> Result<i64, Stop> {
        let request = self.request(batch).map_err(|error| Stop::Refused(error.to_string()))?;
        let guards = request.compare.clone();
        let error = match self.remote.client().txn(request).await {
            Ok(response) if response.succeeded => {
                return Ok(response.header.unwrap_or_default().revision);
            }
            Ok(_) => {
                let key = self.changed_key(guards).await.unwrap_or_else(|| "a key".to_owned());
                return Err(Stop::Refused(format!(
                    "{key} has changed since revision {}",
                    self.remote.revision
                )));
            }
            Err(error) => error,
        };
        let text = error.to_string();
        Err(if let Some(limit) = exceeded_limit(&error, &guards[0].key, guards.len()) {
            Stop::Refused(limit)
        } else if matches!(
            error.code(),
            Some(Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated)
        ) {
            Stop::Refused(text)
        } else {
            // etcd also applies the write with which it exceeds its quota.
            Stop::Unknown(text)
        })
    }

    pub(super) fn request(&mut self, batch: &Batch) -> std::io::Result<TxnRequest> {
        let mut txn = TxnRequest::default();
        for change in &self.changes[batch.changes.clone()] {
            let key = self.key(change);
            let (revision, ignore_lease) = match *change {
                Change::Create { .. } => (0, false),
                Change::Update { revision, has_lease, .. } => (revision, has_lease),
                Change::Delete { revision, .. } => (revision, false),
            };
            txn.compare.push(has_revision(key.clone(), revision));
            let request = match change.entry().map(|entry| self.entries.value(entry)).transpose()? {
                Some(value) => Request::RequestPut(PutRequest {
                    key,
                    value,
                    ignore_lease,
                    ..PutRequest::default()
                }),
                None => Request::RequestDeleteRange(DeleteRangeRequest {
                    key,
                    ..DeleteRangeRequest::default()
                }),
            };
            txn.success.push(RequestOp { request: Some(request) });
        }
        Ok(txn)
    }

    /// Names a key whose comparison fails, if that can be found out.
    async fn changed_key(&self, guards: Vec<Compare>) -> Option<String> {
        let client = self.remote.client();
        for Compare { key, target_union, .. } in guards {
            let request =
                RangeRequest { key: key.clone(), keys_only: true, ..RangeRequest::default() };
            let now =
                client.range(request).await.ok()?.kvs.first().map_or(0, |found| found.mod_revision);
            if target_union != Some(TargetUnion::ModRevision(now)) {
                return Some(quote(&key));
            }
        }
        None
    }
}

pub(super) fn has_revision(key: Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key,
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    }
}

/// Explains `error` if a transaction of `count` keys, from `first` on, has exceeded a limit.
pub(super) fn exceeded_limit(error: &client::Error, first: &[u8], count: usize) -> Option<String> {
    let text = error.to_string();
    if text.contains("too many operations") {
        Some(format!(
            "{text}; leave out --atomic, and set --max-txn-ops to no more than the members \
             allow (128 by default)"
        ))
    } else if text.contains("too large") || text.contains("larger than max") {
        Some(format!(
            "{text}, with {} from {} on; raise --max-request-bytes of the members and of this \
             command",
            counted(count as u64, "key"),
            quote(first)
        ))
    } else {
        None
    }
}

/// Why a transaction has failed, and whether it may have been applied.
enum Stop {
    Refused(String),
    Unknown(String),
}
