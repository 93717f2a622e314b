//! Numbered keys with values of one mean size, and the requests that workloads make for them. Each checks its response.

use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use bytes::Bytes;
use client::{RawConnection, prefix_end};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse,
};

use super::driver::OperationError;
use super::objects::{self, Kind, SIZE_PERCENTS};

const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";
/// Values are cut from so many random bytes, which is more than a compressor's window.
const NOISE_BYTES: usize = 16 << 20;
/// Bounds the time for making short objects.
const OBJECTS_MAX: usize = 20_000;
/// A prime above any number of keys, so that its multiples visit each key once before any is repeated.
const STRIDE: u128 = 2_654_435_761;
/// Keys and bytes of a transaction that fills the store: within etcd's default limits.
const BATCH_KEYS_MAX: usize = 100;
const BATCH_BYTES_MAX: usize = 500_000;
/// What a record takes beyond its prefix and value.
const RECORD_BYTES: usize = 64;

#[derive(Debug)]
pub(super) struct Keys {
    pub(super) prefix: String,
    pub(super) count: usize,
    /// The number of folders over which the keys are spread, or 0.
    tenants: usize,
    value_bytes: usize,
    values: Values,
    puts: AtomicUsize,
    /// The revision of each key's last change, for keys that were filled in.
    revisions: OnceLock<Vec<AtomicI64>>,
}

/// Made in advance, so that a request costs little CPU.
#[derive(Debug)]
enum Values {
    Noise(Bytes),
    /// Each element has one object of each size.
    Objects(Vec<[Bytes; SIZE_PERCENTS.len()]>),
}

/// Returns the random number with this index (splitmix64), the same in every run.
pub(super) fn random(index: usize) -> usize {
    let mut bits = (index as u64).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    usize::try_from(bits ^ (bits >> 31)).unwrap_or(index)
}

impl Keys {
    /// Without a `kind`, the values are random bytes.
    pub(super) fn new(
        prefix: String,
        count: usize,
        value_bytes: usize,
        kind: Option<Kind>,
    ) -> Self {
        let len = (count * value_bytes).min(NOISE_BYTES) + value_bytes + 8;
        let noise = (0..len.div_ceil(8)).flat_map(|index| random(index).to_le_bytes());
        let objects = |kind| {
            let firsts =
                (0..OBJECTS_MAX.min(len / value_bytes.max(1))).step_by(SIZE_PERCENTS.len());
            let object =
                |number| Bytes::copy_from_slice(&objects::object(kind, number, value_bytes));
            Values::Objects(
                firsts.map(|first| std::array::from_fn(|size| object(first + size))).collect(),
            )
        };
        let values = kind.map_or_else(|| Values::Noise(noise.collect()), objects);
        let (puts, revisions) = Default::default();
        Self { prefix, count, tenants: 0, value_bytes, values, puts, revisions }
    }

    pub(super) fn with_tenants(self, tenants: usize) -> Self {
        Self { tenants, ..self }
    }

    /// Returns how many puts were made.
    pub(super) fn puts(&self) -> usize {
        self.puts.load(Relaxed)
    }

    /// Returns about how much these puts take in the database.
    pub(super) fn bytes_written(&self) -> usize {
        self.puts() * (self.prefix.len() + self.value_bytes + RECORD_BYTES)
    }

    pub(super) fn key(&self, index: usize) -> Bytes {
        match self.tenants {
            0 => format!("{}{index:09}", self.prefix).into(),
            tenants => format!("{}{}/{index:09}", self.prefix, index % tenants).into(),
        }
    }

    /// Returns the key of the operation with this number. Operations are scattered, and cover all keys evenly.
    pub(super) fn scattered(&self, number: usize) -> usize {
        usize::try_from(number as u128 * STRIDE % self.count as u128).unwrap_or(0)
    }

    /// Returns a random key that no other one of `clients` gets.
    pub(super) fn own(&self, number: usize, client: usize, clients: usize) -> usize {
        random(number) % (self.count - client).div_ceil(clients) * clients + client
    }

    /// Returns a put. With an `epoch`, the value begins with the nanoseconds since then.
    pub(super) fn put_request(
        &self,
        index: usize,
        seed: usize,
        epoch: Option<Instant>,
    ) -> PutRequest {
        self.puts.fetch_add(1, Relaxed);
        let mut value = match &self.values {
            Values::Noise(noise) => {
                let begin = random(!seed) % (noise.len() - self.value_bytes);
                noise.slice(begin..begin + self.value_bytes)
            }
            Values::Objects(objects) => {
                objects[random(!seed) % objects.len()][index % SIZE_PERCENTS.len()].clone()
            }
        };
        if let Some(epoch) = epoch {
            let nanos = u64::try_from(epoch.elapsed().as_nanos()).unwrap_or(0);
            value = [&nanos.to_le_bytes(), &value[8..]].concat().into();
        }
        PutRequest { key: self.key(index), value, ..PutRequest::default() }
    }

    /// The first call allocates them, which takes a while for millions of keys.
    pub(super) fn revisions(&self) -> &[AtomicI64] {
        self.revisions.get_or_init(|| (0..self.count).map(|_| 0.into()).collect())
    }

    fn batch_len(&self) -> usize {
        (BATCH_BYTES_MAX / (self.prefix.len() + self.value_bytes)).clamp(1, BATCH_KEYS_MAX)
    }

    /// Returns how many calls of [`Self::fill`] create all keys.
    pub(super) fn batches(&self) -> usize {
        self.count.div_ceil(self.batch_len())
    }

    pub(super) async fn fill(
        &self,
        to: &RawConnection,
        batch: usize,
    ) -> Result<(), OperationError> {
        let keys: Range<usize> =
            batch * self.batch_len()..self.count.min((batch + 1) * self.batch_len());
        let puts =
            keys.clone().map(|index| Request::RequestPut(self.put_request(index, index, None)));
        let txn = TxnRequest { success: puts.map(operation).collect(), ..TxnRequest::default() };
        let response: TxnResponse = to.call(TXN, &txn).await?;
        let revision = response.header.unwrap_or_default().revision;
        keys.for_each(|index| self.revisions()[index].store(revision, Relaxed));
        Ok(())
    }

    /// Reads a key with the options of `shape`.
    pub(super) async fn get(
        &self,
        to: &RawConnection,
        index: usize,
        shape: RangeRequest,
    ) -> Result<(), OperationError> {
        let get = RangeRequest { key: self.key(index), ..shape };
        // Reused keys may have been written with or without `--objects`.
        let sizes = [self.value_bytes, Kind::Pod.bytes(index, self.value_bytes)];
        match &to.call::<RangeResponse>(RANGE, &get).await?.kvs[..] {
            [found] if found.key == get.key && sizes.contains(&found.value.len()) => Ok(()),
            _ => Err("a key is missing or has another value".into()),
        }
    }

    /// Reads all keys, in pages of `limit` at one revision.
    pub(super) async fn list(
        &self,
        to: &RawConnection,
        limit: usize,
        serializable: bool,
    ) -> Result<(), OperationError> {
        let (key, range_end) = (self.key(0), prefix_end(self.prefix.as_bytes()));
        let limit = limit.try_into()?;
        let mut list = RangeRequest { key, range_end, limit, serializable, ..Default::default() };
        let mut listed = 0;
        loop {
            let page: RangeResponse = to.call(RANGE, &list).await?;
            listed += page.kvs.len();
            if !page.more {
                let wrong = || format!("a list has {listed} of {} keys", self.count).into();
                return (listed == self.count).then_some(()).ok_or_else(wrong);
            }
            list.key = self.key(listed);
            if list.revision == 0 {
                list.revision = page.header.unwrap_or_default().revision;
            }
        }
    }

    /// Makes a put if the key has the revision of its last known change, and otherwise reads it, as Kubernetes does.
    pub(super) async fn update(
        &self,
        to: &RawConnection,
        index: usize,
        put: PutRequest,
    ) -> Result<(), OperationError> {
        let known = &self.revisions()[index];
        // The revision of a reused key is not known before its first update.
        let result =
            if known.load(Relaxed) == 0 { CompareResult::Greater } else { CompareResult::Equal };
        let mut txn = guarded(put.key.clone(), known.load(Relaxed), Request::RequestPut(put));
        txn.compare[0].set_result(result);
        let mut response: TxnResponse = to.call(TXN, &txn).await?;
        if let Some(Response::ResponseRange(read)) =
            response.responses.pop().and_then(|op| op.response)
        {
            known.store(read.kvs.first().map_or(0, |kv| kv.mod_revision), Relaxed);
            return Err("a key has another revision than that of its last acknowledged put".into());
        }
        known.store(response.header.unwrap_or_default().revision, Relaxed);
        Ok(())
    }
}

pub(super) async fn put(to: &RawConnection, put: &PutRequest) -> Result<(), OperationError> {
    to.call::<PutResponse>("/etcdserverpb.KV/Put", put).await?;
    Ok(())
}

/// Creates a key that must not exist, and returns its revision.
pub(super) async fn create(to: &RawConnection, put: PutRequest) -> Result<i64, OperationError> {
    let mut txn = guarded(put.key.clone(), 0, Request::RequestPut(put));
    txn.failure.clear();
    commit(to, &txn).await?.ok_or_else(|| "a new key exists already".into())
}

/// Deletes a key that must have `revision`.
pub(super) async fn delete(
    to: &RawConnection,
    key: Bytes,
    revision: i64,
) -> Result<(), OperationError> {
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    let txn = guarded(key, revision, Request::RequestDeleteRange(delete));
    commit(to, &txn).await?.map(drop).ok_or_else(|| "a created key has another revision".into())
}

/// Attempts an update from revision 1, which no key has.
pub(super) async fn conflict(to: &RawConnection, put: PutRequest) -> Result<(), OperationError> {
    let txn = guarded(put.key.clone(), 1, Request::RequestPut(put));
    commit(to, &txn).await?.map_or(Ok(()), |_| Err("a stale update has succeeded".into()))
}

/// Reads a key that does not exist, as Kubernetes does to learn the current revision.
pub(super) async fn probe(to: &RawConnection, key: Bytes) -> Result<i64, OperationError> {
    let request = RangeRequest { key, limit: 1, ..Default::default() };
    Ok(to.call::<RangeResponse>(RANGE, &request).await?.header.unwrap_or_default().revision)
}

/// Returns the revision, or `None` if the comparison has failed.
async fn commit(to: &RawConnection, txn: &TxnRequest) -> Result<Option<i64>, OperationError> {
    let response: TxnResponse = to.call(TXN, txn).await?;
    Ok(response.succeeded.then(|| response.header.unwrap_or_default().revision))
}

/// Returns a transaction that makes `change` if `key` has `revision`, and otherwise reads the key.
fn guarded(key: Bytes, revision: i64, change: Request) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        key: key.clone(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    let get = RangeRequest { key, ..RangeRequest::default() };
    TxnRequest {
        compare: vec![compare],
        success: vec![operation(change)],
        failure: vec![operation(Request::RequestRange(get))],
    }
}

fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn operations_cover_all_keys_and_clients_share_none() {
        let keys = Keys::new(String::new(), 10, 0, None);
        assert_eq!((0..10).map(|number| keys.scattered(number)).collect::<BTreeSet<_>>().len(), 10);
        let own =
            |client| (0..100).map(|number| keys.own(number, client, 4)).collect::<BTreeSet<_>>();
        assert_eq!((own(1), own(3)), ([1, 5, 9].into(), [3, 7].into()));
    }
}
