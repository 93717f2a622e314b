//! The read side of the machine, shared by all threads.
//!
//! Every read sees the store at one revision. A read that may take long pins that revision, so a
//! compaction refuses only the reads that begin after it.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use arc_swap::Guard;
use bytes::Bytes;
use proto::etcdserverpb::{
    AlarmMember, AlarmType, DeleteRangeRequest, InternalRaftRequest, RangeRequest, TxnRequest,
    request_op,
};

use proto::quoratepb::PrefixesResponse;

use crate::auth::Auth;
use crate::fault::ReadError;
use crate::membership::Membership;
use crate::mvcc::hash::{BackendHashing, KeyValueHash, KeyValueHashing};
use crate::mvcc::ledger::{self, FullPrefix};
use crate::mvcc::pager::{Place, RangePager};
use crate::mvcc::range::{self, Keys, Query, Room};
use crate::mvcc::shared::{CHUNK_KEYS, CurrentStore, SharedStore, position};
use crate::mvcc::txn::{self, Checks, RangeChecks};
use crate::mvcc::usage::UsageWalk;
use crate::mvcc::view::{Chunk, Hidden, View, index_record, item};
use crate::outcome::{RangeReply, Reply, TxnReply};
use crate::quota::Quota;
use crate::rules::{self, Pattern};
use crate::snapshot::Snapshot;
use crate::stats::{Operations, Stats};
use crate::unread_reply::UnreadReply;
use crate::{Pin, Record, Refusal, Revision};

/// The read side. Clones see the same state, also after a leader's snapshot has replaced it.
#[derive(Debug, Clone)]
pub struct Reader {
    pub(crate) current: Arc<CurrentStore>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) quota: Quota,
    pub(crate) hidden: Hidden,
    pub(crate) is_continuing: bool,
    pub(crate) ttl_min: i64,
}

/// Sizes of the store.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    /// Size of the backend's file.
    pub physical: u64,
    /// Its records without compression, and the space that a defragmentation returns. Clients get this one.
    pub total: u64,
    /// The used part of that.
    pub in_use: u64,
    /// Size of the records that no compaction has removed; the quota counts it.
    pub live: u64,
}

impl Reader {
    /// Returns the current state.
    pub(crate) fn shared(&self) -> Guard<Arc<SharedStore>> {
        self.current.load()
    }

    /// Returns a reader whose ranges and transactions leave out `keys`, as if they did not exist.
    pub fn hiding(&self, keys: &'static [Range<&'static [u8]>]) -> Self {
        assert!(keys.is_sorted_by_key(|range| range.start), "a scan passes them in order");
        Self { hidden: keys, ..self.clone() }
    }

    /// Returns a reader for the parts of one read, whose caller holds a [`Pin`]. Its ranges may be
    /// at compacted revisions that are still retained.
    pub fn continuing(&self) -> Self {
        Self { is_continuing: true, ..self.clone() }
    }

    /// Pins `revision`. 0 pins any [`Reader::revision`] that is read afterwards.
    pub fn pin(&self, revision: i64) -> Pin {
        self.shared().pin(revision)
    }

    /// Pins what [`Reader::unread_reply`] may need for a request that is about to be proposed.
    pub fn pin_for_reply(&self, request: &InternalRaftRequest) -> Option<Pin> {
        if let Some(txn) = &request.txn {
            return txn::oldest_read(txn, self.revision()).map(|oldest| self.pin(oldest));
        }
        let has_records = request.put.as_ref().is_some_and(|put| put.prev_kv)
            || request.delete_range.as_ref().is_some_and(|delete| delete.prev_kv);
        has_records.then(|| self.pin(0))
    }

    /// Returns the shortest TTL that this member grants, in seconds.
    pub fn ttl_min(&self) -> i64 {
        self.ttl_min
    }

    /// Returns the current revision.
    pub fn revision(&self) -> i64 {
        self.shared().current()
    }

    /// Returns the lowest readable revision, or −1.
    pub fn compact_revision(&self) -> i64 {
        self.shared().compacted()
    }

    /// Returns the newest compaction that is finished and durable here, or −1.
    pub fn finished_compaction(&self) -> i64 {
        self.shared().finished_compaction()
    }

    /// Returns the index of the last durable entry. A [`Reader::snapshot`] includes it.
    pub fn durable_index(&self) -> u64 {
        self.shared().durable_index()
    }

    /// Returns whether the entry at `index` is durable. If not, its commit will not be put off.
    pub fn poll_durable(&self, index: u64) -> bool {
        let shared = self.shared();
        let is_durable = shared.durable_index() >= index;
        if !is_durable {
            shared.is_commit_awaited.store(true, std::sync::atomic::Ordering::Relaxed);
        }
        is_durable
    }

    /// Returns the membership as of the last applied entry.
    pub fn membership(&self) -> Arc<Membership> {
        self.shared().membership()
    }

    /// Returns users and roles, and what they may do.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Returns all alarms.
    pub fn alarms(&self) -> Arc<[AlarmMember]> {
        self.shared().alarms.read().of_kind(AlarmType::None.into()).into()
    }

    /// Returns whether any member has an alarm of a kind. Takes the same time for any number of
    /// alarms.
    pub fn has_alarm(&self, kind: AlarmType) -> bool {
        self.shared().alarms.read().has(kind)
    }

    /// Returns the bytes that count towards the quota.
    pub fn live_bytes(&self) -> u64 {
        self.shared().live_bytes()
    }

    /// Returns what the quota counts beside keys, as of the last commit.
    pub fn beside_keys(&self) -> crate::quota::BesideKeys {
        crate::quota::BesideKeys::of(&self.shared().backend)
    }

    /// Returns whether a request of `cost` ([`crate::quota`]) fits into this member's store.
    pub fn has_room(&self, cost: u64) -> bool {
        self.quota.has_room(self.live_bytes(), cost)
    }

    /// Returns a number that changes with the [`rules`], and is 0 if there are none.
    pub fn rules_version(&self) -> i64 {
        self.shared().rules_version()
    }

    /// Returns whether a rule suspends `user`.
    pub fn is_suspended(&self, user: &[u8]) -> bool {
        let shared = self.shared();
        shared.rules_version() != 0 && shared.state.read().ledger.suspended.contains(user)
    }

    /// Returns whether a rule suspends any user.
    pub fn has_suspended(&self) -> bool {
        let shared = self.shared();
        shared.rules_version() != 0 && !shared.state.read().ledger.suspended.is_empty()
    }

    /// Returns whether `pattern` has a rule, or one more rule is allowed.
    pub fn has_room_for_rule(&self, pattern: &Pattern) -> bool {
        let table = Arc::clone(&self.shared().state.read().ledger.table);
        table.rules().len() < rules::RULES_MAX
            || table.rules().iter().any(|rule| rule.pattern == *pattern)
    }

    /// Returns a prefix that refuses a put of `key` now.
    pub fn full_prefix(&self, key: &[u8]) -> Option<FullPrefix> {
        let shared = self.shared();
        let state = shared.state.read();
        state.ledger.full_prefix(key, &state.index)
    }

    /// Counts a request that was refused because of `full`.
    pub fn count_refusal(&self, full: &FullPrefix) {
        self.shared().state.read().ledger.count_refusal(&full.prefix);
    }

    /// Returns the usage of the prefixes that rules cover, the fullest first.
    pub fn prefixes(&self) -> PrefixesResponse {
        let shared = self.shared();
        let state = shared.state.read();
        let (counters, table) = (state.ledger.copy_counters(), Arc::clone(&state.ledger.table));
        let is_counting = state.ledger.scan_start().is_some();
        let suspended = state.ledger.suspended.iter().cloned().collect();
        drop(state);
        let mut prefixes = ledger::merged(counters, &table);
        rules::sort_fullest_first(&mut prefixes);
        let (rules, count) = (table.rules().len() as u64, prefixes.len() as u64);
        PrefixesResponse { rules, count, prefixes, is_counting, suspended }
    }

    /// Answers a range; the first part of the result is `header.revision`. May read the disk, and
    /// holds the whole answer in memory: use [`Reader::pager`] for ranges that may be large.
    pub fn range(&self, request: &RangeRequest) -> Result<(i64, RangeReply), ReadError> {
        let shared = self.shared();
        shared.counters.range();
        let _pin = shared.pin(request.revision);
        self.admit(&shared, request)?;
        let current = shared.current();
        let mut view = View::of_request(&shared, current, request.revision)?.hiding(self.hidden);
        Ok((current, range::range(&mut view, request, &mut range::unbounded)?))
    }

    /// Refuses a new read at a compacted revision.
    fn admit(&self, shared: &SharedStore, request: &RangeRequest) -> Result<(), Refusal> {
        let is_compacted = request.revision > 0 && request.revision < shared.compacted();
        if is_compacted && !self.is_continuing { Err(Refusal::Compacted) } else { Ok(()) }
    }

    /// Answers a small range from memory; `None` if that needs the disk, an explicit order, or more
    /// than one chunk of keys.
    pub fn range_resident(
        &self,
        request: &RangeRequest,
    ) -> Option<Result<(i64, RangeReply), Refusal>> {
        let shared = self.shared();
        self.resident(&shared, request).inspect(|_| shared.counters.range())
    }

    /// Like [`Reader::range_resident`], for the member's own periodic checks, which the metrics do not count.
    pub fn peek(&self, request: &RangeRequest) -> Option<RangeReply> {
        Some(self.resident(&self.shared(), request)?.ok()?.1)
    }

    fn resident(
        &self,
        shared: &SharedStore,
        request: &RangeRequest,
    ) -> Option<Result<(i64, RangeReply), Refusal>> {
        if let Err(refusal) = self.admit(shared, request) {
            return Some(Err(refusal));
        }
        let current = shared.current();
        let view = match position(Revision::end_of(current), request.revision) {
            Ok(at) => View::new(shared, at).hiding(self.hidden),
            Err(refusal) => return Some(Err(refusal)),
        };
        let query = Query::new(request);
        let reply = match query.keys {
            _ if !query.is_natural() => Ok(None),
            Keys::One(key) if !query.has_filters() => get_resident(shared, &view, &query, key),
            _ => list_resident(shared, &view, &query),
        };
        match reply.transpose()? {
            // This read is too short to pay for a pin: the caller repeats it with one.
            Err(Refusal::Compacted) if request.revision <= 0 => None,
            reply => Some(reply.map(|reply| (current, reply))),
        }
    }

    /// Opens a pager, which answers a range in pieces at one revision.
    pub fn pager(&self, request: &RangeRequest) -> Result<RangePager, Refusal> {
        let shared = self.shared();
        shared.counters.range();
        self.admit(&shared, request)?;
        let pin = shared.pin(request.revision);
        let current = shared.current();
        let at = View::of_request(&shared, current, request.revision)?.position();
        let place = Place { store: Arc::clone(&self.current), at, hidden: self.hidden };
        Ok(RangePager::new(place, pin, request.clone(), current))
    }

    /// Evaluates the compares of a transaction that consists of ranges only
    /// ([`crate::mvcc::txn::is_read_only`]); the first part of the result is `header.revision`.
    pub fn begin_txn(&self, request: &TxnRequest) -> Result<(i64, UnreadReply), ReadError> {
        assert!(txn::is_read_only(request), "transactions that write go through the log");
        let shared = self.shared();
        let pin = shared.pin(txn::oldest_read(request, shared.current()).unwrap_or(0));
        let current = shared.current();
        let mut view = View::new(&shared, Revision::end_of(current)).hiding(self.hidden);
        let path = txn::decide(&mut view, request)?;
        let compacted = shared.compacted();
        let checks = Checks { current, compacted, lessor: None, ranges: RangeChecks::All };
        checks.check(&view, request, &path)?;
        let reply = txn::unread_reply(current, request, path.holds())?;
        let ranges = path.compares() + reply.responses.len() as u64;
        shared.counters.transaction(Operations { ranges, ..Operations::default() });
        let store = Arc::clone(&self.current);
        Ok((current, UnreadReply::of_txn(store, request.clone(), reply, self.hidden, pin)))
    }

    /// Like [`Reader::begin_txn`], and reads the whole reply; asks `room` for its memory.
    pub fn txn(
        &self,
        request: &TxnRequest,
        room: &mut Room<'_>,
    ) -> Result<(i64, TxnReply), ReadError> {
        let (current, unread) = self.begin_txn(request)?;
        let Reply::Txn(reply) = unread.read(room)? else {
            unreachable!("a transaction is answered by one")
        };
        Ok((current, reply))
    }

    /// Refuses a transaction that would execute a range at a revision which the store lacks now.
    pub fn check_ranges(&self, request: &TxnRequest) -> Result<(), ReadError> {
        let shared = self.shared();
        let _pin = shared.pin(0);
        let (current, compacted) = (shared.current(), shared.compacted());
        let path = txn::decide(&mut View::new(&shared, Revision::end_of(current)), request)?;
        let checks = Checks { current, compacted, lessor: None, ranges: RangeChecks::All };
        Ok(checks.check_ranges(request, &path)?)
    }

    /// Prepares to read the records that the reply to an applied entry lacks.
    pub fn unread_reply(&self, entry: &Bytes, reply: Reply) -> UnreadReply {
        UnreadReply::of_entry(Arc::clone(&self.current), entry, reply, self.hidden)
    }

    /// Like [`Self::unread_reply`], for a deletion that was applied as a transaction of its parts.
    pub fn unread_deletion(&self, whole: DeleteRangeRequest, reply: Reply) -> UnreadReply {
        let request = request_op::Request::RequestDeleteRange(whole);
        UnreadReply::of_write(Arc::clone(&self.current), request, reply, self.hidden)
    }

    /// Returns the hash of the records up to `revision` (0: the current one), and the current
    /// revision.
    pub fn hash_kv(&self, revision: i64) -> Result<(KeyValueHash, i64), ReadError> {
        let mut hashing = self.begin_hash_kv(revision);
        loop {
            if let Some(hash) = hashing.step()? {
                return Ok(hash);
            }
        }
    }

    /// Like [`Reader::hash_kv`], in steps.
    pub fn begin_hash_kv(&self, revision: i64) -> KeyValueHashing {
        KeyValueHashing::new(Arc::clone(&self.shared()), revision)
    }

    /// Begins to measure the keys with `prefix`, hidden ones included.
    pub fn begin_usage(&self, prefix: &[u8]) -> UsageWalk {
        UsageWalk::new(Arc::clone(&self.shared()), prefix)
    }

    /// Returns the stored hashes of past compactions, by ascending revision.
    pub fn stored_hashes(&self) -> Vec<KeyValueHash> {
        self.shared().hashes.lock().all().to_vec()
    }

    /// Begins a hash of everything durable, which is computed in steps.
    pub fn begin_hash(&self) -> Result<BackendHashing, ReadError> {
        BackendHashing::new(&self.shared())
    }

    /// Opens a snapshot of everything durable, which is the state after the entry
    /// [`Snapshot::index`]. To get one that includes a certain entry, wait for
    /// [`Reader::poll_durable`] first.
    pub fn snapshot(&self) -> Result<Snapshot, ReadError> {
        Snapshot::open(&self.shared().backend)
    }

    /// Fails if the database was removed or replaced by another program.
    pub fn check_present(&self) -> Result<(), storage::Fault> {
        let backend = self.shared().backend.clone();
        let checked = backend.check_present();
        // A leader's snapshot may have taken its place meanwhile.
        if self.shared().backend.is(&backend) { checked } else { Ok(()) }
    }

    /// Returns the sizes of the store.
    pub fn sizes(&self) -> Sizes {
        let shared = self.shared();
        let size = shared.backend.size();
        Sizes {
            physical: size.physical,
            total: size.total,
            in_use: size.in_use,
            live: shared.live_bytes(),
        }
    }

    /// Returns the statistics since the start.
    pub fn stats(&self) -> Stats {
        let shared = self.shared();
        let mut stats = shared.counters.snapshot();
        stats.cache_bytes = shared.cache.bytes();
        stats.open_views = shared.backend.open_views() as u64;
        stats.current_revision = shared.current();
        stats.compact_revision = shared.compacted();
        let state = shared.state.read();
        stats.keys = state.index.live_keys() as u64;
        stats.index_keys = state.index.keys() as u64;
        stats.tail_records = state.tail.len() as u64;
        stats.tail_bytes = state.tail.bytes() as u64;
        stats
    }
}

/// Answers a range of one key; `None` if its record is not in memory.
fn get_resident(
    shared: &SharedStore,
    view: &View<'_>,
    query: &Query<'_>,
    key: &[u8],
) -> Result<Option<RangeReply>, Refusal> {
    let Some(item) = view.lookup(key)? else { return Ok(Some(RangeReply::default())) };
    if query.is_count_only() {
        return Ok(Some(RangeReply { count: 1, ..RangeReply::default() }));
    }
    let record = if query.is_index_only() {
        Some(index_record(key, &item.found))
    } else {
        resident(shared, &item).or_else(|| {
            let record = shared.in_page_cache(item.found.modified)?;
            shared.cache.insert(item.found.modified, record.clone());
            Some(record)
        })
    };
    Ok(record.map(|record| RangeReply { kvs: vec![record], more: false, count: 1 }))
}

fn list_resident(
    shared: &SharedStore,
    view: &View<'_>,
    query: &Query<'_>,
) -> Result<Option<RangeReply>, Refusal> {
    let limit = query.limit();
    let mut items = Vec::new();
    let mut more = false;
    if query.is_count_only() {
        let count = count_resident(view, query)?;
        return Ok(count.map(|count| RangeReply { count, ..RangeReply::default() }));
    }
    let is_index_only = query.is_index_only();
    let mut visited = 0;
    let chunk = view.scan_chunk(query.keys, query.keys.start(), &mut |key, found, record| {
        visited += 1;
        if !query.admits(&found) {
            return ControlFlow::Continue(());
        }
        if items.len() == limit {
            more = true;
            return ControlFlow::Break(());
        }
        items.push(item(key, found, record, is_index_only));
        if items.len() == CHUNK_KEYS { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    let count = match chunk {
        Chunk::Done => Some(visited),
        Chunk::Stopped | Chunk::Next(_) if more => count_resident(view, query)?,
        Chunk::Stopped | Chunk::Next(_) => None,
    };
    let Some(count) = count else { return Ok(None) };
    let kvs = items.iter().map(|item| resident(shared, item)).collect::<Option<Vec<_>>>();
    Ok(kvs.map(|kvs| RangeReply { kvs, more, count }))
}

/// Returns the record to answer for a key; `None` if it is not in memory.
fn resident(shared: &SharedStore, item: &range::Item) -> Option<Record> {
    item.record.clone().or_else(|| shared.cache.get(item.found.modified))
}

/// Counts keys; `None` if that takes more than one chunk, which happens at older revisions.
fn count_resident(view: &View<'_>, query: &Query<'_>) -> Result<Option<i64>, Refusal> {
    let (count, next) = view.count_chunk(query.keys, query.keys.start())?;
    Ok(next.is_none().then_some(count))
}
