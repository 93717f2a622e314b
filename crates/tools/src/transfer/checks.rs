//! Finds out before the first write whether the members would refuse a later one.

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, RequestOp, TxnRequest};
use proto::mvccpb::KeyValue;

use super::apply::{Batch, TXN_BYTES_MAX, exceeded_limit, has_revision};
use super::plan::{Change, Plan, Remote};
use crate::exit::{ERROR, Failure};
use crate::go::quote;
use crate::inspect::cluster::Cluster;
use crate::printer::si_bytes;
use crate::wording::counted;

/// What a stored change takes beside its key and value, and what a member reserves for a put.
const RECORD_BYTES: u64 = 48;
const RESERVED_BYTES: u64 = 256;
/// More than the tags and lengths around the padding of a trial.
const PADDING_TAG_BYTES: usize = 16;

impl Plan {
    /// Fails if a key of the file, or a key to delete, has changed since the plan's revision.
    pub async fn check_conflicts(&self) -> Result<(), Failure> {
        let entries = &self.entries.all;
        let revision = self.remote.revision;
        let mut deleted: Vec<&[u8]> = Vec::new();
        // For the entries, and then for `deleted`. So far, as if the cluster had no keys.
        let mut is_as_planned = vec![false; entries.len()];
        for change in &self.changes {
            match change {
                Change::Create { entry } => is_as_planned[*entry] = true,
                Change::Update { .. } => {}
                Change::Delete { name, .. } => deleted.push(name),
            }
        }
        is_as_planned.resize(entries.len() + deleted.len(), false);
        let compare = |name: &[u8], found: &KeyValue| {
            let index = entries.binary_search_by(|entry| (*entry.name).cmp(name)).or_else(|_| {
                deleted.binary_search_by(|it| (**it).cmp(name)).map(|index| entries.len() + index)
            });
            if let Ok(index) = index {
                is_as_planned[index] = found.mod_revision <= revision;
            }
            Ok(())
        };
        Remote { revision: 0, ..self.remote.clone() }.scan("checking", compare).await?;
        let Some(index) = is_as_planned.iter().position(|it| !it) else { return Ok(()) };
        let name =
            entries.get(index).map_or_else(|| deleted[index - entries.len()], |it| &*it.name);
        let key = quote(&[&self.remote.prefix[..], name].concat());
        let text = format!(
            "{key} has changed since revision {revision}. Nothing was written; compare again \
             without --rev"
        );
        Err(Failure::new(ERROR, text))
    }

    /// Tries the members' limits, which no call reports, with transactions that change nothing.
    pub async fn check_limits(
        &mut self,
        batches: &[Batch],
        request_bytes_max: usize,
    ) -> Result<(), Failure> {
        let largest = &batches[0];
        let key = self.key(&self.changes[largest.changes.start]);
        // Far beyond the error of the estimate. Such a request may not even fit into memory.
        if largest.bytes / 4 > request_bytes_max {
            return Err(refusal("one transaction would be too large; leave out --atomic"));
        }
        let longest = batches.iter().max_by_key(|batch| batch.changes.len()).unwrap_or(largest);
        let mut trials =
            vec![TxnRequest { compare: self.request(longest)?.compare, ..TxnRequest::default() }];
        // Members check the size only of what enters the log, so small imports do without a trial.
        // Their largest transaction goes first.
        if largest.bytes > TXN_BYTES_MAX {
            let mut trial = without_effect(vec![deletion(key.clone())]);
            let mut padded = has_revision(key.clone(), 0);
            let taken = trial.encoded_len() + padded.encoded_len() + PADDING_TAG_BYTES;
            let padding = vec![0_u8; self.request(largest)?.encoded_len().saturating_sub(taken)];
            padded.target = CompareTarget::Value.into();
            padded.target_union = Some(TargetUnion::Value(padding.into()));
            trial.compare.push(padded);
            trials.push(trial);
        }
        for trial in trials {
            let Err(error) = self.remote.client().txn(trial).await else { continue };
            // A reader may make a dry run, and members check the limits first.
            if !error.is_permission_denied() {
                let limit = exceeded_limit(&error, &key, largest.changes.len());
                return Err(refusal(limit.unwrap_or_else(|| error.to_string())));
            }
        }
        Ok(())
    }

    /// Fails if the user may write only some of the keys.
    pub async fn check_permissions(&self, batches: &[Batch]) -> Result<(), Failure> {
        let [first, .., last] = &self.changes[..] else { return Ok(()) };
        let range_end = [&self.key(last)[..], &[0]].concat().into();
        let all = DeleteRangeRequest { range_end, ..deletion(self.key(first)) };
        if self.remote.client().txn(without_effect(vec![all])).await.is_ok() {
            return Ok(());
        }
        // The gaps in the permissions may lie between the keys.
        for batch in batches {
            let changes = &self.changes[batch.changes.clone()];
            let trial = without_effect(changes.iter().map(|it| deletion(self.key(it))).collect());
            if let Err(error) = self.remote.client().txn(trial).await {
                let keys = counted(changes.len() as u64, "key");
                let first = quote(&self.key(&changes[0]));
                return Err(refusal(format!("{error}, for one of {keys} from {first} on")));
            }
        }
        Ok(())
    }

    /// Fails if a member would reach its quota, which stops the writes of all clients. Returns a
    /// note if no member tells its quota.
    pub async fn check_quota(
        &self,
        batches: &[Batch],
        cluster: &Cluster,
    ) -> Result<Option<String>, Failure> {
        if self.changes.iter().all(|change| change.entry().is_none()) {
            return Ok(None);
        }
        let growth = self.bytes() + RECORD_BYTES * self.changes.len() as u64;
        if let Ok(status) = self.remote.client().status().await {
            if status.errors.iter().any(|error| error.contains("NOSPACE")) {
                return Err(refusal("the database is full (NOSPACE); `doctor` says what to do"));
            }
            // A small import into a mostly empty store does not wait for members that are down.
            let quota = u64::try_from(status.db_size_quota).unwrap_or_default();
            if batches.len() == 1 && status.db_size.unsigned_abs() + growth < quota / 4 {
                return Ok(None);
            }
        }
        let operations = batches.iter().map(|batch| batch.changes.len()).max().unwrap_or_default();
        let quotas = Box::pin(cluster.quotas()).await;
        for quota in &quotas {
            let needed = quota.used_after(growth, batches[0].bytes as u64)
                + RESERVED_BYTES * operations as u64;
            if needed >= quota.bytes_max {
                return Err(refusal(format!(
                    "the member {} would use about {} of its quota of {}, and the writes of all \
                     clients would fail; compact and defragment, or raise --quota-backend-bytes \
                     (--ignore-quota skips this estimate)",
                    quota.member,
                    si_bytes(needed),
                    si_bytes(quota.bytes_max)
                )));
            }
        }
        let note = "no member tells this user its quota, so the free space was not checked";
        Ok(quotas.is_empty().then(|| note.to_owned()))
    }
}

fn deletion(key: Bytes) -> DeleteRangeRequest {
    DeleteRangeRequest { key, ..DeleteRangeRequest::default() }
}

/// Returns a transaction whose condition never holds. Unlike puts, deletions cannot raise NOSPACE.
fn without_effect(deletions: Vec<DeleteRangeRequest>) -> TxnRequest {
    let never: Compare = has_revision(deletions[0].key.clone(), i64::MAX);
    let operation = |deletion| RequestOp { request: Some(Request::RequestDeleteRange(deletion)) };
    let success = deletions.into_iter().map(operation).collect();
    TxnRequest { compare: vec![never], success, ..TxnRequest::default() }
}

fn refusal(why: impl std::fmt::Display) -> Failure {
    Failure::new(ERROR, format!("{why}. Nothing was written"))
}
