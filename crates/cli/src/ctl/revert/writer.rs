//! Compares old versions of keys with the cluster, and writes them back in small transactions.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use client::{Client, Code, Error};
use futures_util::future::try_join_all;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use proto::mvccpb::KeyValue;
use tools::command::Values;
use tools::inspect::kubernetes::Lifecycle;

use super::kubernetes::is_of_namespace;
use super::report::{Outcome, Report};
use super::{APPLY, NAMESPACE, OVERWRITE};

/// Below the defaults of `--max-txn-ops` and `--max-request-bytes`.
const TXN_KEYS_MAX: usize = 100;
const TXN_BYTES_MAX: usize = 1 << 20;

pub(super) struct Writer<'a> {
    client: &'a Client,
    /// For each call: the whole command may take long.
    timeout: Duration,
    overwrites: bool,
    namespace: Option<&'a str>,
    /// For the pass before the writes, which only looks for what Kubernetes would undo.
    is_for_kubernetes: bool,
    pub(super) report: &'a mut Report,
    pub(super) done: &'a Cell<u64>,
    batch: Vec<KeyValue>,
    batch_bytes: usize,
}

/// An old version, and the revision that its key has now; 0 if it is missing.
type Write = (KeyValue, i64);

impl<'a> Writer<'a> {
    pub(super) fn new(
        (client, timeout): (&'a Client, Duration),
        values: &'a Values,
        report: &'a mut Report,
        done: &'a Cell<u64>,
    ) -> Self {
        let (overwrites, namespace) = (values.bool(&OVERWRITE), values.given(NAMESPACE.name));
        let is_for_kubernetes = values.bool(&APPLY) && !report.is_applied;
        Self {
            client,
            timeout,
            overwrites,
            namespace,
            is_for_kubernetes,
            report,
            done,
            batch: Vec::new(),
            batch_bytes: 0,
        }
    }

    pub(super) fn client(&self) -> Client {
        self.client.with_timeout(self.timeout)
    }

    pub(super) async fn add(&mut self, old: KeyValue) -> Result<(), Error> {
        if self.namespace.is_some_and(|namespace| !is_of_namespace(&old, namespace))
            || self.is_for_kubernetes && Lifecycle::of(&old.key, &old.value).is_none()
        {
            return Ok(());
        }
        // A node of v2 is several keys, and only that API keeps them consistent.
        if old.key.starts_with(rpc::api::V2_PREFIX) {
            self.report.add(Outcome::V2, &old.key);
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
        let (batch, client) = (std::mem::take(&mut self.batch), self.client());
        self.batch_bytes = 0;
        let get = |old: &KeyValue| {
            client.range(RangeRequest { key: old.key.clone(), ..RangeRequest::default() })
        };
        let present = try_join_all(batch.iter().map(get)).await?;
        self.done.update(|done| done + batch.len() as u64);
        let (mut writes, mut leases) = (Vec::new(), BTreeMap::from([(0, true)]));
        for (old, mut found) in batch.into_iter().zip(present) {
            match found.kvs.pop() {
                Some(now) if (&now.value, now.lease) == (&old.value, old.lease) => {
                    self.report.objects.keep(&now);
                    self.report.add(Outcome::Unchanged, &old.key)
                }
                Some(now) if !self.overwrites => {
                    self.report.objects.keep(&now);
                    self.report.add(Outcome::Differs, &old.key)
                }
                _ if !self.lease_exists(old.lease, &mut leases).await? => {
                    self.report.add(Outcome::LeaseEnded, &old.key)
                }
                now => writes.push((old, now.map_or(0, |now| now.mod_revision))),
            }
        }
        self.write(&writes).await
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
    async fn write(&mut self, writes: &[Write]) -> Result<(), Error> {
        let mut left = vec![writes];
        while let Some(writes) = left.pop() {
            match (self.try_write(writes).await?, writes) {
                (None, _) => self.count(writes),
                (Some(outcome), [(old, _)]) => self.report.add(outcome, &old.key),
                (Some(_), _) => left.extend(writes.rchunks(writes.len().div_ceil(2))),
            }
        }
        Ok(())
    }

    fn count(&mut self, written: &[Write]) {
        for (old, now) in written {
            self.report.objects.add(old);
            self.report.add(if *now == 0 { Outcome::Created } else { Outcome::Reset }, &old.key);
        }
    }

    /// Returns why nothing was written.
    async fn try_write(&self, writes: &[Write]) -> Result<Option<Outcome>, Error> {
        if !self.report.is_applied || writes.is_empty() {
            return Ok(None);
        }
        let (compare, success) = writes.iter().map(guarded_put).unzip();
        match self.client().txn(TxnRequest { compare, success, failure: Vec::new() }).await {
            Ok(response) => Ok((!response.succeeded).then_some(Outcome::ChangedMeanwhile)),
            Err(error) if error.is_lease_not_found() => Ok(Some(Outcome::LeaseEnded)),
            Err(error) if is_too_large(&error) => Ok(Some(Outcome::TooLarge)),
            Err(error) => Err(error),
        }
    }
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

fn guarded_put((old, now): &Write) -> (Compare, RequestOp) {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: old.key.clone(),
        target_union: Some(TargetUnion::ModRevision(*now)),
        ..Compare::default()
    };
    let put = PutRequest {
        key: old.key.clone(),
        value: old.value.clone(),
        lease: old.lease,
        ..PutRequest::default()
    };
    (compare, RequestOp { request: Some(Request::RequestPut(put)) })
}
