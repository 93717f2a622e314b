//! Compares old versions of keys with the cluster, and writes them back in small transactions.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Code, Error};
use machine::rules::is_rule;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use proto::mvccpb::KeyValue;
use tools::command::Values;
use tools::inspect::kubernetes::Lifecycle;

use super::kubernetes::{is_held, is_of_namespace};
use super::newer::OldKeys;
use super::report::{Outcome, Report};
use super::{APPLY, EXACT, NAMESPACE, OVERWRITE};

/// Below the defaults of `--max-txn-ops` and `--max-request-bytes`.
const TXN_KEYS_MAX: usize = 100;
const TXN_BYTES_MAX: usize = 1 << 20;

pub(super) struct Writer<'a> {
    client: &'a Client,
    /// For each call: the whole command may take long.
    timeout: Duration,
    overwrites: bool,
    pub(super) is_exact: bool,
    pub(super) namespace: Option<&'a str>,
    /// The first pass fills it.
    pub(super) old: &'a mut OldKeys,
    /// For the pass before the writes, which only looks for what would undo or refuse them.
    is_rehearsal: bool,
    pub(super) report: &'a mut Report,
    pub(super) done: &'a Cell<u64>,
    batch: Vec<KeyValue>,
    batch_bytes: usize,
}

/// A put of an old version, or a deletion.
pub(super) struct Write {
    pub(super) pair: KeyValue,
    /// The revision that the key has now; 0 if it is missing.
    pub(super) revision: i64,
    pub(super) outcome: Outcome,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        (client, timeout): (&'a Client, Duration),
        values: &'a Values,
        report: &'a mut Report,
        done: &'a Cell<u64>,
        old: &'a mut OldKeys,
    ) -> Self {
        let (is_exact, namespace) = (values.bool(&EXACT), values.given(NAMESPACE.name));
        let overwrites = is_exact || values.bool(&OVERWRITE);
        let is_rehearsal = values.bool(&APPLY) && !report.is_applied;
        Self {
            client,
            timeout,
            overwrites,
            is_exact,
            old,
            namespace,
            is_rehearsal,
            report,
            done,
            batch: Vec::new(),
            batch_bytes: 0,
        }
    }

    pub(super) fn client(&self) -> Client {
        self.client.with_timeout(self.timeout)
    }

    /// Returns whether the command is about this key of its range.
    pub(super) fn covers(&self, pair: &KeyValue) -> bool {
        !is_rule(&pair.key)
            && !pair.key.starts_with(rpc::api::V2_PREFIX)
            && self.namespace.is_none_or(|namespace| is_of_namespace(pair, namespace))
    }

    pub(super) async fn add(&mut self, old: KeyValue) -> Result<(), Error> {
        // A node of v2 is several keys, and only that API keeps them consistent.
        if old.key.starts_with(rpc::api::V2_PREFIX) && self.namespace.is_none() {
            self.report.has_old_keys = true;
            self.report.add(Outcome::V2, &old.key);
        }
        if !self.covers(&old) {
            return Ok(());
        }
        self.report.has_old_keys = true;
        self.old.add(&old);
        if self.is_rehearsal && !self.is_exact && Lifecycle::of(&old.key, &old.value).is_none() {
            return Ok(());
        }
        // The comparison has the key, too.
        let bytes = 2 * old.key.len() + old.value.len();
        if self.batch.len() == TXN_KEYS_MAX || self.batch_bytes + bytes > TXN_BYTES_MAX {
            self.flush().await?;
        }
        self.batch.push(old);
        self.batch_bytes += bytes;
        Ok(())
    }

    pub(super) async fn flush(&mut self) -> Result<(), Error> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let mut present = self.present(&batch).await?;
        self.done.update(|done| done + batch.len() as u64);
        let (mut writes, mut leases) = (Vec::new(), BTreeMap::from([(0, true)]));
        for old in batch {
            match present.remove(&old.key) {
                Some(now) if (&now.value, now.lease) == (&old.value, old.lease) => {
                    self.report.objects.keep(&now);
                    self.report.add(Outcome::Unchanged, &old.key)
                }
                Some(now) if !self.overwrites => {
                    self.report.objects.keep(&now);
                    self.report.add(Outcome::Differs, &old.key)
                }
                now if self.is_exact && (is_held(&old) || now.as_ref().is_some_and(is_held)) => {
                    self.report.add(Outcome::Held, &old.key)
                }
                _ if !self.lease_exists(old.lease, &mut leases).await? => {
                    self.report.add(Outcome::LeaseEnded, &old.key)
                }
                None => writes.push(Write { pair: old, revision: 0, outcome: Outcome::Created }),
                Some(KeyValue { mod_revision: revision, .. }) => {
                    writes.push(Write { pair: old, revision, outcome: Outcome::Reset });
                }
            }
        }
        self.write(&writes).await
    }

    /// Reads the keys of `batch` as they are now. They are neighbors unless many were added
    /// between them, so one range usually has all.
    async fn present(&self, batch: &[KeyValue]) -> Result<BTreeMap<Bytes, KeyValue>, Error> {
        let mut wanted: BTreeSet<Bytes> = batch.iter().map(|old| old.key.clone()).collect();
        let mut present = BTreeMap::new();
        while let (Some(first), Some(last)) = (wanted.first(), wanted.last()) {
            let (key, range_end) = (first.clone(), [&last[..], b"\0"].concat().into());
            let limit = i64::try_from(wanted.len()).expect("a batch is short");
            let request = RangeRequest { key, range_end, limit, ..RangeRequest::default() };
            let page = self.client().range(request).await?;
            let read_up_to = page.kvs.last().filter(|_| page.more).map(|now| now.key.clone());
            let found = page.kvs.into_iter().filter(|now| wanted.contains(&now.key));
            present.extend(found.map(|now| (now.key.clone(), now)));
            let Some(read_up_to) = read_up_to else { break };
            wanted.retain(|key| *key > read_up_to);
        }
        Ok(present)
    }

    async fn lease_exists(&self, id: i64, known: &mut BTreeMap<i64, bool>) -> Result<bool, Error> {
        if let Some(exists) = known.get(&id) {
            return Ok(*exists);
        }
        let exists = self.client().lease_time_to_live(id, false).await?.ttl >= 0;
        known.insert(id, exists);
        Ok(exists)
    }

    /// Halves a transaction that fails because of some keys, or of its size, until the cause is one key.
    pub(super) async fn write(&mut self, writes: &[Write]) -> Result<(), Error> {
        let mut left: Vec<_> = writes.chunks(TXN_KEYS_MAX).rev().collect();
        while let Some(writes) = left.pop() {
            match (self.try_write(writes).await?, writes) {
                (None, _) => self.count(writes),
                (Some(outcome), [write]) => self.report.add(outcome, &write.pair.key),
                (Some(_), _) => left.extend(writes.rchunks(writes.len().div_ceil(2))),
            }
        }
        Ok(())
    }

    fn count(&mut self, written: &[Write]) {
        for Write { pair, outcome, .. } in written {
            if *outcome != Outcome::Deleted {
                self.report.objects.add(pair);
            }
            self.report.add(*outcome, &pair.key);
        }
    }

    /// Fails if the quota or a limit of bytes would refuse the puts, which the deletions before them cannot
    /// change. Members check the puts of a transaction even if its comparison can never hold.
    async fn check_limits(&self, writes: &[Write]) -> Result<(), Error> {
        let never = |write: &Write| {
            let pair = KeyValue { key: write.pair.key.clone(), ..KeyValue::default() };
            guarded(&Write { pair, revision: -1, outcome: write.outcome })
        };
        let (compare, success) = writes.iter().map(never).unzip();
        match self.client().txn(TxnRequest { compare, success, failure: Vec::new() }).await {
            Err(error) if is_out_of_space(&error) => Err(error),
            // The real writes report everything else.
            _ => Ok(()),
        }
    }

    /// Returns why nothing was written.
    async fn try_write(&self, writes: &[Write]) -> Result<Option<Outcome>, Error> {
        if self.is_rehearsal && self.is_exact && !writes.is_empty() {
            self.check_limits(writes).await?;
        }
        if !self.report.is_applied || writes.is_empty() {
            return Ok(None);
        }
        let (compare, success) = writes.iter().map(guarded).unzip();
        match self.client().txn(TxnRequest { compare, success, failure: Vec::new() }).await {
            Ok(response) => Ok((!response.succeeded).then_some(Outcome::ChangedMeanwhile)),
            Err(error) if error.is_lease_not_found() => Ok(Some(Outcome::LeaseEnded)),
            Err(error) if is_too_large(&error) => Ok(Some(Outcome::TooLarge)),
            Err(error) => Err(error),
        }
    }
}

fn is_out_of_space(error: &Error) -> bool {
    let text = error.to_string();
    text.contains(" bytes, with history") || text.contains("database space exceeded")
}

fn is_too_large(error: &Error) -> bool {
    let Error::Refused { code: Code::InvalidArgument | Code::ResourceExhausted, text } = error
    else {
        return false;
    };
    ["too many operations", "request is too large", "larger than max"]
        .iter()
        .any(|part| text.contains(part))
}

fn guarded(Write { pair, revision, outcome }: &Write) -> (Compare, RequestOp) {
    let KeyValue { key, value, lease, .. } = pair.clone();
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(*revision)),
        ..Compare::default()
    };
    let request = if *outcome == Outcome::Deleted {
        Request::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
    } else {
        Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })
    };
    (compare, RequestOp { request: Some(request) })
}
