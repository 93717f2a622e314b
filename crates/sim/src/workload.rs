//! The requests of clients: random, but related to the content of the store, so that many have an
//! effect.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request as Op;
use proto::v3electionpb::LeaderRequest;

use crate::client::Request;
use crate::client::session::NAMES;
use crate::model::{Model, selects};
use crate::rng::Rng;

const PREFIXES: [&str; 3] = ["a/", "b/", "c/"];
const KEYS_PER_PREFIX: u64 = 5;

/// Generates requests.
#[derive(Debug)]
pub struct Workload {
    rng: Rng,
    /// Makes values and lease ids unique.
    serial: u64,
    /// Whether members serve the v2 API, too.
    has_v2: bool,
}

/// The whole key space.
pub fn everything() -> pb::RangeRequest {
    pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}

impl Workload {
    /// Makes a generator that draws from `rng`.
    pub fn new(rng: Rng, has_v2: bool) -> Self {
        Self { rng, serial: 0, has_v2 }
    }

    /// Draws the next request, given the content of the store.
    pub fn next(&mut self, model: &Model) -> Request {
        self.serial += 1;
        if let Some(member_id) = model.alarms().first().copied()
            && self.rng.chance(10)
        {
            let action = pb::alarm_request::AlarmAction::Deactivate.into();
            let alarm = pb::AlarmType::Nospace.into();
            return Request::Alarm(pb::AlarmRequest { action, member_id, alarm });
        }
        if self.has_v2 && self.rng.chance(4) {
            return self.change_reserved();
        }
        match self.rng.below(100) {
            0..36 => Request::Put(self.put(model)),
            36..46 => Request::Delete(self.delete()),
            46..57 => Request::Txn(self.txn(model, 2)),
            57..61 => Request::Txn(self.read_txn(model)),
            61..74 => {
                let serializable = self.rng.chance(45);
                let range = pb::RangeRequest { serializable, ..self.range(model) };
                let is_natural = range.sort_order == 0 && range.sort_target == 0;
                if is_natural && !has_filters(&range) && self.rng.chance(20) {
                    return Request::RangeStream(range);
                }
                Request::Range(range)
            }
            74..89 => self.lease_request(model),
            89..93 => {
                let revision = self.compaction(model);
                Request::Compact(pb::CompactionRequest { revision, physical: self.rng.chance(10) })
            }
            93..99 => Request::Hash(pb::HashKvRequest { revision: self.revision(model) }),
            _ if self.rng.chance(50) => {
                let name = self.rng.pick(&NAMES).into();
                Request::Leader(LeaderRequest { name })
            }
            _ => Request::Defragment(pb::DefragmentRequest::default()),
        }
    }

    /// Returns a request that would change nodes of the v2 API if these were not protected.
    fn change_reserved(&mut self) -> Request {
        if self.rng.chance(50) {
            let (key, value) = (Bytes::from_static(b"\0v2n\0a"), self.value());
            return Request::Put(pb::PutRequest { key, value, ..Default::default() });
        }
        // Up to the keys of sessions.
        let (key, range_end) = (Bytes::from_static(b"\0"), Bytes::from_static(b"L"));
        Request::Delete(pb::DeleteRangeRequest { key, range_end, prev_kv: true })
    }

    fn lease_request(&mut self, model: &Model) -> Request {
        match self.rng.below(15) {
            0..5 => {
                // Some clients reuse the id of a lease, which may or may not be revoked.
                let first = if self.rng.chance(20) { 1 } else { self.serial };
                let id = i64::try_from(self.rng.within(first..self.serial + 1)).unwrap_or(1);
                Request::Grant(pb::LeaseGrantRequest { id, ttl: self.ttl() })
            }
            5 | 6 => Request::Revoke(pb::LeaseRevokeRequest { id: self.lease(model) }),
            7 => {
                let id = self.lease(model);
                Request::TimeToLive(pb::LeaseTimeToLiveRequest { id, keys: true })
            }
            8 => Request::Leases(pb::LeaseLeasesRequest::default()),
            _ => Request::KeepAlive(pb::LeaseKeepAliveRequest { id: self.lease(model) }),
        }
    }

    /// Draws a key range: one key, the keys with a prefix, or all keys from one on.
    pub fn span(&mut self) -> (Bytes, Bytes) {
        match self.rng.below(4) {
            0 => {
                let prefix = self.rng.pick(&PREFIXES);
                let end = prefix.replace('/', "0");
                (prefix.into(), end.into())
            }
            1 => (self.key(), Bytes::from_static(b"\0")),
            _ => (self.key(), Bytes::new()),
        }
    }

    /// Draws a revision near the existing ones, including some that are refused.
    pub fn revision(&mut self, model: &Model) -> i64 {
        let stand = model.stand();
        let low = stand.compacted.max(1) - 1;
        let high = stand.revision + 2;
        match self.rng.below(4) {
            0 | 1 => 0,
            2 => stand.compacted.max(0),
            _ => low + i64::try_from(self.rng.below((high - low).cast_unsigned())).unwrap_or(0),
        }
    }

    fn key(&mut self) -> Bytes {
        let prefix = self.rng.pick(&PREFIXES);
        format!("{prefix}{}", self.rng.below(KEYS_PER_PREFIX)).into()
    }

    /// Returns a value that no other request has. It has no zeros, so that a lost sector is
    /// noticed.
    fn value(&mut self) -> Bytes {
        let len = match self.rng.below(20) {
            0 => self.rng.within(2000..6000),
            1..6 => self.rng.within(200..900),
            _ => self.rng.within(1..40),
        };
        let name = format!("{}.", self.serial);
        // The rest of long ones is the same in all, and has no short period, so that a dictionary pays off.
        let mut shared = Rng::new(0);
        let letters = std::iter::repeat_with(|| shared.pick(b"abcdefghijklmnop"));
        let bytes =
            name.bytes().chain(letters).take(usize::try_from(len).unwrap_or(1).max(name.len()));
        bytes.collect::<Vec<u8>>().into()
    }

    fn ttl(&mut self) -> i64 {
        self.rng.pick(&[1, 2, 2, 3, 5, 600])
    }

    fn lease(&mut self, model: &Model) -> i64 {
        let leases = model.leases().keys().copied();
        // Those with negative ids belong to nodes of the v2 API.
        let leases: Vec<i64> = leases.filter(|id| *id > 0).collect();
        if leases.is_empty() || self.rng.chance(10) {
            return 1_000_000;
        }
        self.rng.pick(&leases)
    }

    fn put(&mut self, model: &Model) -> pb::PutRequest {
        let key = self.key();
        let lease = if self.rng.chance(20) { self.lease(model) } else { 0 };
        self.put_to(key, lease)
    }

    fn put_to(&mut self, key: Bytes, lease: i64) -> pb::PutRequest {
        let ignore_value = self.rng.chance(5);
        let ignore_lease = self.rng.chance(5);
        pb::PutRequest {
            key,
            value: if ignore_value { Bytes::new() } else { self.value() },
            lease: if ignore_lease { 0 } else { lease },
            prev_kv: self.rng.chance(25),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete(&mut self) -> pb::DeleteRangeRequest {
        let (key, range_end) = match self.rng.below(20) {
            0..15 => (self.key(), Bytes::new()),
            // All keys but those of sessions: then there may be nothing but history.
            15 => (PREFIXES[0].into(), Bytes::from_static(b"\0")),
            _ => self.span(),
        };
        pb::DeleteRangeRequest { key, range_end, prev_kv: self.rng.chance(25) }
    }

    fn range(&mut self, model: &Model) -> pb::RangeRequest {
        let (key, range_end) = self.span();
        let mut request = pb::RangeRequest {
            key,
            range_end,
            limit: self.rng.pick(&[0, 0, 0, 1, 3]),
            revision: self.revision(model),
            count_only: self.rng.chance(10),
            keys_only: self.rng.chance(10),
            ..Default::default()
        };
        if self.rng.chance(25) {
            let orders = [SortOrder::None, SortOrder::Ascend, SortOrder::Descend];
            request.sort_order = self.rng.pick(&orders).into();
            let targets = [SortTarget::Key, SortTarget::Version, SortTarget::Create];
            let others = [SortTarget::Mod, SortTarget::Value];
            let targets = if self.rng.chance(60) { &targets[..] } else { &others[..] };
            request.sort_target = self.rng.pick(targets).into();
        }
        match self.rng.below(10) {
            0 => {
                request.min_mod_revision = self.revision(model);
                request.max_create_revision = self.revision(model);
            }
            1 => {
                request.max_mod_revision = self.revision(model);
                request.min_create_revision = self.revision(model);
            }
            _ => {}
        }
        request
    }

    /// Returns a transaction without writes. Some only compare.
    fn read_txn(&mut self, model: &Model) -> pb::TxnRequest {
        let compare = (0..self.rng.below(3)).map(|_| self.compare(model)).collect();
        let serializable = self.rng.chance(30);
        let mut branch = || {
            let ranges = (0..self.rng.pick(&[0, 0, 1, 2])).map(|_| {
                let range = pb::RangeRequest { serializable, ..self.range(model) };
                pb::RequestOp { request: Some(Op::RequestRange(range)) }
            });
            ranges.collect()
        };
        let success = branch();
        pb::TxnRequest { compare, success, failure: branch() }
    }

    /// Returns a transaction whose operations change different keys, as the API requires.
    fn txn(&mut self, model: &Model, depth: u32) -> pb::TxnRequest {
        let compare = (0..self.rng.below(3)).map(|_| self.compare(model)).collect();
        let mut branch = || {
            let mut keys: Vec<Bytes> = Vec::new();
            let mut ops = Vec::new();
            for _ in 0..self.rng.below(4) {
                let key = self.key();
                if keys.contains(&key) {
                    continue;
                }
                keys.push(key.clone());
                ops.push(self.op(model, key));
            }
            // A deleted range and the puts of the same transaction must not overlap.
            if self.rng.chance(25) {
                let (key, range_end) = self.span();
                if !keys.iter().any(|used| selects(&key, &range_end, used)) {
                    let prev_kv = self.rng.chance(25);
                    let delete = pb::DeleteRangeRequest { key, range_end, prev_kv };
                    let request = Some(Op::RequestDeleteRange(delete));
                    ops.insert(self.rng.index(ops.len() + 1), pb::RequestOp { request });
                }
            }
            // Ranges may overlap with anything. A nested transaction with ranges only keeps its
            // keys apart, too.
            if depth > 1 && self.rng.chance(15) {
                let mut nested = self.txn(model, depth - 1);
                for op in nested.success.iter_mut().chain(&mut nested.failure) {
                    op.request = Some(Op::RequestRange(self.range(model)));
                }
                ops.push(pb::RequestOp { request: Some(Op::RequestTxn(nested)) });
            }
            ops
        };
        let success = branch();
        let failure = branch();
        pb::TxnRequest { compare, success, failure }
    }

    fn op(&mut self, model: &Model, key: Bytes) -> pb::RequestOp {
        let request = match self.rng.below(6) {
            0..3 => {
                let lease = if self.rng.chance(10) { self.lease(model) } else { 0 };
                Op::RequestPut(self.put_to(key, lease))
            }
            3 | 4 => Op::RequestDeleteRange(pb::DeleteRangeRequest {
                key,
                range_end: Bytes::new(),
                prev_kv: self.rng.chance(25),
            }),
            _ => {
                let mut range = self.range(model);
                if self.rng.chance(80) {
                    range.revision = 0;
                }
                Op::RequestRange(range)
            }
        };
        pb::RequestOp { request: Some(request) }
    }

    fn compare(&mut self, model: &Model) -> pb::Compare {
        let (key, range_end) =
            if self.rng.chance(85) { (self.key(), Bytes::new()) } else { self.span() };
        let known = model.state(model.stand().revision).remove(&key).unwrap_or_default();
        let (target, union) = match self.rng.below(5) {
            0 => (CompareTarget::Version, TargetUnion::Version(known.version)),
            1 => (CompareTarget::Create, TargetUnion::CreateRevision(known.create_revision)),
            2 => (CompareTarget::Mod, TargetUnion::ModRevision(known.mod_revision)),
            3 => (CompareTarget::Value, TargetUnion::Value(known.value)),
            _ => (CompareTarget::Lease, TargetUnion::Lease(known.lease)),
        };
        let result = self.rng.pick(&[
            CompareResult::Equal,
            CompareResult::Equal,
            CompareResult::NotEqual,
            CompareResult::Greater,
            CompareResult::Less,
        ]);
        pb::Compare {
            result: result.into(),
            target: target.into(),
            key,
            range_end,
            target_union: Some(union),
        }
    }

    /// Draws a revision to compact to; often one with a deletion, which has special cases.
    fn compaction(&mut self, model: &Model) -> i64 {
        let stand = model.stand();
        let deletions: Vec<i64> = model
            .changes_from(stand.compacted + 1)
            .iter()
            .filter(|change| change.is_delete)
            .map(|change| change.main)
            .collect();
        if !deletions.is_empty() && self.rng.chance(50) {
            return self.rng.pick(&deletions);
        }
        // Not 0: the result of a hash at 0, the current revision, would be undocumented after that.
        let oldest = stand.compacted.max(1);
        let room = (stand.revision - oldest + 2).cast_unsigned();
        oldest + i64::try_from(self.rng.below(room)).unwrap_or(0)
    }
}

fn has_filters(range: &pb::RangeRequest) -> bool {
    range.min_mod_revision + range.max_mod_revision != 0
        || range.min_create_revision + range.max_create_revision != 0
}
