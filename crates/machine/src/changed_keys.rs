//! Finds transactions that change a key twice.
//!
//! etcd refuses them where a client sends them, and relies on that when it applies entries.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{DeleteRangeRequest, RequestOp, TxnRequest};

/// Returns whether a branch of a transaction puts a key twice, or puts and deletes it. The order of
/// the checks, and what they miss, are those of etcd, with one exception: a deletion from a key on
/// covers all later keys. etcd 3.7.1 overlooks that; it then loses the key at a compaction, or
/// panics at a put that is to keep the deleted value.
pub fn changes_a_key_twice(txn: &TxnRequest) -> bool {
    [&txn.success, &txn.failure].into_iter().any(|ops| !is_single(ops) && changes_of(ops).is_err())
}

/// Returns whether a branch has at most one operation, and no transaction. Most do.
fn is_single(ops: &[RequestOp]) -> bool {
    match ops {
        [] => true,
        [op] => !matches!(op.request, Some(Op::RequestTxn(_))),
        _ => false,
    }
}

/// A branch changes a key twice.
struct Twice;

/// The keys that a branch puts and deletes.
#[derive(Debug, Default)]
struct Changes {
    puts: BTreeSet<Bytes>,
    deletes: KeyRanges,
}

/// Disjoint intervals of keys: first key to end.
#[derive(Debug, Default)]
pub(crate) struct KeyRanges(BTreeMap<Bytes, End>);

/// The end of an interval.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    /// The first key that is not in it.
    Before(Bytes),
    /// There is none. Greater than all others.
    Unbounded,
}

impl End {
    /// Returns the end as a bound for a search among keys.
    fn bound(&self, closed: bool) -> Bound<&Bytes> {
        match self {
            Self::Before(key) if closed => Bound::Included(key),
            Self::Before(key) => Bound::Excluded(key),
            Self::Unbounded => Bound::Unbounded,
        }
    }
}

impl KeyRanges {
    /// Adds the keys of a deletion.
    pub(crate) fn add(&mut self, request: &DeleteRangeRequest) {
        let start = request.key.clone();
        let end = match &request.range_end[..] {
            [] => End::Before([&start[..], b"\0"].concat().into()),
            [0] => End::Unbounded,
            _ => End::Before(request.range_end.clone()),
        };
        self.insert(start, end);
    }

    fn insert(&mut self, mut start: Bytes, mut end: End) {
        let from = End::Before(start.clone());
        if from >= end {
            return;
        }
        if let Some((first, behind)) = self.0.range::<Bytes, _>(..=&start).next_back()
            && *behind >= from
        {
            if *behind >= end {
                return;
            }
            start = first.clone();
        }
        loop {
            let touched = (Bound::Included(&start), end.bound(true));
            let Some((first, behind)) = self.0.range::<Bytes, _>(touched).next() else { break };
            let first = first.clone();
            end = end.max(behind.clone());
            self.0.remove(&first);
        }
        self.0.insert(start, end);
    }

    pub(crate) fn contains(&self, key: &Bytes) -> bool {
        self.0.range::<Bytes, _>(..=key).next_back().is_some_and(|(_, end)| match end {
            End::Before(end) => key < end,
            End::Unbounded => true,
        })
    }

    fn contains_any(&self, keys: &BTreeSet<Bytes>) -> bool {
        if keys.len() <= self.0.len() {
            return keys.iter().any(|key| self.contains(key));
        }
        self.0.iter().any(|(first, end)| {
            keys.range::<Bytes, _>((Bound::Included(first), end.bound(false))).next().is_some()
        })
    }
}

impl Changes {
    /// Adds a put; fails if the branch already changes the key.
    fn put(&mut self, key: Bytes) -> Result<(), Twice> {
        if self.deletes.contains(&key) || !self.puts.insert(key) { Err(Twice) } else { Ok(()) }
    }

    /// Adds the puts of a nested transaction; fails if the branch already changes one of the keys.
    fn put_all(&mut self, puts: BTreeSet<Bytes>) -> Result<(), Twice> {
        if self.deletes.contains_any(&puts) || !self.puts.is_disjoint(&puts) {
            return Err(Twice);
        }
        join(&mut self.puts, puts);
        Ok(())
    }

    fn delete_all(&mut self, mut deletes: KeyRanges) {
        if deletes.0.len() > self.deletes.0.len() {
            std::mem::swap(&mut self.deletes, &mut deletes);
        }
        for (start, end) in deletes.0 {
            self.deletes.insert(start, end);
        }
    }
}

/// Moves the smaller set into the larger one: so each key moves only a few times, however many
/// levels there are.
fn join(keys: &mut BTreeSet<Bytes>, mut others: BTreeSet<Bytes>) {
    if others.len() > keys.len() {
        std::mem::swap(keys, &mut others);
    }
    keys.extend(others);
}

fn changes_of(ops: &[RequestOp]) -> Result<Changes, Twice> {
    let mut changes = Changes::default();
    for op in ops {
        if let Some(Op::RequestDeleteRange(request)) = &op.request {
            changes.deletes.add(request);
        }
    }
    for op in ops {
        if let Some(Op::RequestTxn(request)) = &op.request {
            // Only one branch is taken, so both may change the same key.
            let mut then = changes_of(&request.success)?;
            let otherwise = changes_of(&request.failure)?;
            join(&mut then.puts, otherwise.puts);
            changes.put_all(then.puts)?;
            changes.delete_all(then.deletes);
            changes.delete_all(otherwise.deletes);
        }
    }
    for op in ops {
        if let Some(Op::RequestPut(request)) = &op.request {
            changes.put(request.key.clone())?;
        }
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::PutRequest;

    use super::*;

    fn put_op(key: &'static str) -> RequestOp {
        let put = PutRequest { key: key.into(), ..PutRequest::default() };
        RequestOp { request: Some(Op::RequestPut(put)) }
    }

    fn delete(key: &'static str, range_end: &'static str) -> DeleteRangeRequest {
        DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false }
    }

    fn delete_op(key: &'static str, range_end: &'static str) -> RequestOp {
        RequestOp { request: Some(Op::RequestDeleteRange(delete(key, range_end))) }
    }

    fn txn_op(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
        let txn = TxnRequest { success, failure, ..TxnRequest::default() };
        RequestOp { request: Some(Op::RequestTxn(txn)) }
    }

    fn is_twice(success: Vec<RequestOp>) -> bool {
        changes_a_key_twice(&TxnRequest { success, ..TxnRequest::default() })
    }

    #[test]
    fn a_branch_changes_a_key_once() {
        assert!(!is_twice(vec![put_op("a"), put_op("b")]));
        assert!(is_twice(vec![put_op("a"), put_op("a")]));
        assert!(is_twice(vec![delete_op("a", "c"), put_op("b")]));
        assert!(!is_twice(vec![put_op("c"), delete_op("a", "c")]));
        assert!(!is_twice(vec![delete_op("a", ""), delete_op("a", "b")]));
    }

    #[test]
    fn branches_of_a_nested_txn_exclude_each_other() {
        let either = || txn_op(vec![put_op("a")], vec![put_op("a")]);
        assert!(!is_twice(vec![either()]));
        assert!(is_twice(vec![either(), put_op("a")]));
        assert!(is_twice(vec![either(), either()]));
        assert!(is_twice(vec![txn_op(vec![put_op("a"), put_op("a")], vec![])]));
    }

    #[test]
    fn a_deletion_from_a_key_on_covers_all_keys_from_there() {
        assert!(is_twice(vec![delete_op("b", "\0"), put_op("b")]));
        assert!(is_twice(vec![put_op("x"), delete_op("b", "\0")]));
        assert!(is_twice(vec![txn_op(vec![put_op("x")], vec![]), delete_op("\0", "\0")]));
        assert!(is_twice(vec![txn_op(vec![], vec![delete_op("b", "\0")]), put_op("x")]));
        assert!(!is_twice(vec![delete_op("b", "\0"), put_op("a")]));
        assert!(!is_twice(vec![delete_op("b", "\0"), delete_op("a", "\0"), delete_op("c", "d")]));
    }

    #[test]
    fn what_etcd_overlooks_without_harm_is_overlooked() {
        let deletes = || txn_op(vec![delete_op("a", "")], vec![]);
        let puts = || txn_op(vec![put_op("a")], vec![]);
        assert!(!is_twice(vec![puts(), deletes()]));
        assert!(is_twice(vec![deletes(), puts()]));
        assert!(!is_twice(vec![txn_op(vec![put_op("a")], vec![delete_op("a", "")])]));
    }

    #[test]
    fn intervals_join_where_they_touch_and_hold_what_was_added() {
        let mut ranges = KeyRanges::default();
        for (start, end) in [("b", "d"), ("f", "h"), ("x", "a"), ("d", "e"), ("a", "g"), ("q", "")]
        {
            ranges.add(&delete(start, end));
        }
        let held = |ranges: &KeyRanges| -> String {
            ('a'..='z').filter(|key| ranges.contains(&Bytes::from(key.to_string()))).collect()
        };
        assert_eq!(held(&ranges), "abcdefgq");
        assert!(!ranges.contains(&Bytes::from_static(b"q\0")));
        assert_eq!(ranges.0.len(), 2);
        let keys = |keys: &[&'static str]| keys.iter().map(|&key| Bytes::from(key)).collect();
        assert!(ranges.contains_any(&keys(&["i", "q"])));
        assert!(ranges.contains_any(&keys(&["aa", "i", "j"])));
        assert!(!ranges.contains_any(&keys(&["h", "i", "j", "qq"])));
        ranges.add(&delete("x", "\0"));
        assert!(ranges.contains_any(&keys(&["h", "i", "j", "xx"])));
        ranges.add(&delete("k", "\0"));
        assert_eq!(held(&ranges), "abcdefgklmnopqrstuvwxyz");
        ranges.add(&delete("y", "z"));
        assert_eq!(ranges.0.len(), 2);
    }

    #[test]
    fn the_check_of_a_large_transaction_takes_few_steps_per_operation() {
        // A comparison of all pairs would take ten billion steps.
        let inner = |prefix: &str| {
            let numbers = 0..1000;
            let put = |number| {
                let key = format!("{prefix}/p{number}").into();
                let put = PutRequest { key, ..PutRequest::default() };
                RequestOp { request: Some(Op::RequestPut(put)) }
            };
            let delete = |number| {
                let key = format!("{prefix}/d{number}").into();
                let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
                RequestOp { request: Some(Op::RequestDeleteRange(delete)) }
            };
            txn_op(numbers.clone().map(put).chain(numbers.map(delete)).collect(), vec![])
        };
        let ops = (0..100).map(|number| inner(&number.to_string())).collect();
        // Unlike the clock, the CPU time of this thread does not depend on other work.
        let user_seconds = || {
            let times = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
            let ticks: u64 =
                times.rsplit(") ").next().unwrap().split(' ').nth(11).unwrap().parse().unwrap();
            ticks / 100
        };
        let before = user_seconds();
        assert!(!is_twice(ops));
        assert!(user_seconds() - before < 20);
    }
}
