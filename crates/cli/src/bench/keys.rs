//! Numbered keys with values of one size, and the requests that workloads make for them. Each checks its response.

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
    Compare, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    TxnResponse,
};

use super::driver::OperationError;
use super::objects;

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
    prefix: String,
    pub(super) count: usize,
    value_bytes: usize,
    noise: Bytes,
    /// A value begins at a multiple of this in `noise`.
    alignment: usize,
    puts: AtomicUsize,
    /// The revision of each key's last change, for keys that were filled in.
    revisions: OnceLock<Vec<AtomicI64>>,
}

/// Returns the random number with this index (splitmix64), the same in every run.
pub(super) fn random(index: usize) -> usize {
    let mut bits = (index as u64).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    usize::try_from(bits ^ (bits >> 31)).unwrap_or(index)
}

impl Keys {
    pub(super) fn new(prefix: String, count: usize, value_bytes: usize) -> Self {
        let len = (count * value_bytes).min(NOISE_BYTES) + value_bytes + 8;
        let noise = (0..len.div_ceil(8)).flat_map(|index| random(index).to_le_bytes()).collect();
        Self {
            prefix,
            count,
            value_bytes,
            noise,
            alignment: 1,
            puts: 0.into(),
            revisions: OnceLock::new(),
        }
    }

    /// Replaces the random bytes by objects.
    pub(super) fn with_objects(self) -> Self {
        let alignment = self.value_bytes.max(1);
        let objects = (0..=self.noise.len() / alignment).take(OBJECTS_MAX);
        let noise = objects.flat_map(|number| objects::pod(number, alignment)).collect();
        Self { noise, alignment, ..self }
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
        format!("{}{index:09}", self.prefix).into()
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
        let begin = random(!seed) % (self.noise.len() - self.value_bytes);
        let begin = begin - begin % self.alignment;
        let mut value = self.noise.slice(begin..begin + self.value_bytes);
        if let Some(epoch) = epoch {
            let nanos = u64::try_from(epoch.elapsed().as_nanos()).unwrap_or(0);
            value = [&nanos.to_le_bytes(), &value[8..]].concat().into();
        }
        PutRequest { key: self.key(index), value, ..PutRequest::default() }
    }

    fn revision(&self, index: usize) -> &AtomicI64 {
        &self.revisions.get_or_init(|| (0..self.count).map(|_| 0.into()).collect())[index]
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
        keys.for_each(|index| self.revision(index).store(revision, Relaxed));
        Ok(())
    }

    pub(super) async fn get(
        &self,
        to: &RawConnection,
        index: usize,
        serializable: bool,
    ) -> Result<(), OperationError> {
        let get = RangeRequest { key: self.key(index), serializable, ..RangeRequest::default() };
        match &to.call::<RangeResponse>(RANGE, &get).await?.kvs[..] {
            [found] if found.key == get.key && found.value.len() == self.value_bytes => Ok(()),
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
        let known = self.revision(index);
        // The revision of a reused key is not known before its first update.
        let result =
            if known.load(Relaxed) == 0 { CompareResult::Greater } else { CompareResult::Equal };
        let compare = Compare {
            result: result.into(),
            key: put.key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(known.load(Relaxed))),
            ..Compare::default()
        };
        let get = RangeRequest { key: put.key.clone(), ..RangeRequest::default() };
        let txn = TxnRequest {
            compare: vec![compare],
            success: vec![operation(Request::RequestPut(put))],
            failure: vec![operation(Request::RequestRange(get))],
        };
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

fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn operations_cover_all_keys_and_clients_share_none() {
        let keys = Keys::new(String::new(), 10, 0);
        assert_eq!((0..10).map(|number| keys.scattered(number)).collect::<BTreeSet<_>>().len(), 10);
        let own =
            |client| (0..100).map(|number| keys.own(number, client, 4)).collect::<BTreeSet<_>>();
        assert_eq!((own(1), own(3)), ([1, 5, 9].into(), [3, 7].into()));
    }
}
