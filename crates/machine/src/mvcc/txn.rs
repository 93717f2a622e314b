//! Transactions: compares, and the checks before execution.
//!
//! All compares, also those of nested transactions, and all checks see the state before the
//! transaction. The compares yield a *path*: whether the compares held, for each transaction to
//! execute, in order. The checks follow the path and refuse the whole transaction before anything
//! has changed, so execution, which follows it again, cannot be refused.

use std::cmp::Ordering;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;

use super::range::{Item, Keys, decode};
use super::record::KeyValue;
use super::shared::position;
use super::view::View;
use crate::changed_keys::KeyRanges;
use crate::fault::ReadError;
use crate::lease::Lessor;
use crate::outcome::{Reply, TxnReply};
use crate::slice::{DISK_READ_KEYS, Slice};
use crate::{Refusal, Revision};

/// The branch of each transaction to execute, and how far the compares that decide it were evaluated.
#[derive(Debug, Default)]
pub(crate) struct Path {
    /// In pre-order, whether the compares of a transaction hold.
    branches: Vec<bool>,
    /// The number of evaluated compares.
    compares: u64,
    /// How many compares of the next transaction hold.
    held: usize,
    /// The position in the range of the next compare, if it was begun.
    cursor: Option<CompareCursor>,
}

/// How far a range was compared.
#[derive(Debug)]
struct CompareCursor {
    /// The next key.
    from: Vec<u8>,
    is_empty: bool,
}

impl Path {
    /// Returns whether the compares of the outermost level hold.
    pub(crate) fn holds(&self) -> bool {
        self.branches[0]
    }

    /// Iterates over the branches, in pre-order.
    pub(crate) fn branches(&self) -> std::slice::Iter<'_, bool> {
        self.branches.iter()
    }

    /// Returns the number of evaluated compares.
    pub(crate) fn compares(&self) -> u64 {
        self.compares
    }

    /// Evaluates the compares of all transactions to execute; returns false if the slice is over before that. Then call it again
    /// with the same transaction and state.
    pub(crate) fn decide(
        &mut self,
        view: &mut View<'_>,
        txn: &pb::TxnRequest,
        slice: &mut Slice,
    ) -> Result<bool, ReadError> {
        self.extend(view, txn, &mut 0, slice)
    }

    fn extend(
        &mut self,
        view: &mut View<'_>,
        txn: &pb::TxnRequest,
        position: &mut usize,
        slice: &mut Slice,
    ) -> Result<bool, ReadError> {
        let holds = if let Some(known) = self.branches.get(*position) {
            *known
        } else {
            let Some(holds) = self.compare(view, txn, slice)? else { return Ok(false) };
            self.branches.push(holds);
            holds
        };
        *position += 1;
        for op in branch(txn, holds) {
            if let Some(Op::RequestTxn(nested)) = &op.request
                && !self.extend(view, nested, position, slice)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether all compares of one transaction hold; `None` if the slice is over before that is known.
    fn compare(
        &mut self,
        view: &mut View<'_>,
        txn: &pb::TxnRequest,
        slice: &mut Slice,
    ) -> Result<Option<bool>, ReadError> {
        let mut holds = true;
        while holds && let Some(compare) = txn.compare.get(self.held) {
            match holds_for_all(view, compare, &mut self.cursor, slice)? {
                Some(holds_here) => holds = holds_here,
                None => return Ok(None),
            }
            self.compares += 1;
            self.held += 1;
        }
        self.held = 0;
        Ok(Some(holds))
    }
}

/// Which ranges of a transaction are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RangeChecks {
    /// All: a refused range refuses the transaction, as since etcd 3.7.
    All,
    /// Those of nested transactions only, as in releases before 3.7. A cluster with such members
    /// must agree with them.
    NestedOnly,
}

/// Returns whether a transaction consists of ranges only, so that a reader can answer it.
pub fn is_read_only(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| matches!(op.request, Some(Op::RequestRange(_))))
}

/// Evaluates the compares of all transactions to execute at once.
pub(crate) fn decide(view: &mut View<'_>, txn: &pb::TxnRequest) -> Result<Path, ReadError> {
    let mut path = Path::default();
    path.decide(view, txn, &mut Slice::new(usize::MAX))?;
    Ok(path)
}

pub(crate) fn branch(txn: &pb::TxnRequest, holds: bool) -> &[pb::RequestOp] {
    if holds { &txn.success } else { &txn.failure }
}

/// Returns whether a compare holds for every selected key; if there is none, for a missing key. Returns `None`, and where to
/// continue in `cursor`, if the slice is over before that is known.
fn holds_for_all(
    view: &mut View<'_>,
    compare: &pb::Compare,
    cursor: &mut Option<CompareCursor>,
    slice: &mut Slice,
) -> Result<Option<bool>, ReadError> {
    let target = CompareTarget::try_from(compare.target).ok();
    let needs_record = target == Some(CompareTarget::Value);
    let keys = Keys::new(&compare.key, &compare.range_end);
    if let Keys::One(key) = keys {
        let item = if needs_record {
            view.lookup(key)?
        } else {
            view.find(key)?.map(|found| Item { found, record: None })
        };
        return Ok(Some(match item {
            None => holds_without_keys(compare, target),
            Some(item) => holds_for(view, compare, target, needs_record, item)?,
        }));
    }
    let begin = || CompareCursor { from: keys.start().to_vec(), is_empty: true };
    let CompareCursor { mut from, mut is_empty } = cursor.take().unwrap_or_else(begin);
    loop {
        let mut items = Vec::new();
        let next = view.scan_some(keys, &from, slice.keys(), &mut |_, found, record| {
            items.push(Item { found, record: record.cloned() });
        })?;
        slice.take(items.len().max(1));
        is_empty &= items.is_empty();
        for item in items {
            if needs_record && item.record.is_none() {
                slice.take(DISK_READ_KEYS);
            }
            if !holds_for(view, compare, target, needs_record, item)? {
                return Ok(Some(false));
            }
        }
        match next {
            None => return Ok(Some(!is_empty || holds_without_keys(compare, target))),
            Some(next) => from = next,
        }
        if slice.is_over() {
            *cursor = Some(CompareCursor { from, is_empty });
            return Ok(None);
        }
    }
}

/// A value never equals a missing one; for numbers, a missing key counts as 0.
fn holds_without_keys(compare: &pb::Compare, target: Option<CompareTarget>) -> bool {
    target != Some(CompareTarget::Value) && holds(compare, target, &KeyValue::default())
}

fn holds_for(
    view: &mut View<'_>,
    compare: &pb::Compare,
    target: Option<CompareTarget>,
    needs_record: bool,
    item: Item,
) -> Result<bool, ReadError> {
    let found = item.found;
    if needs_record {
        let record = view.record_of(item)?;
        return Ok(holds(compare, target, &decode(&record)?));
    }
    let known = KeyValue {
        create_revision: found.created,
        mod_revision: found.modified.main,
        version: found.version,
        lease: found.lease,
        ..KeyValue::default()
    };
    Ok(holds(compare, target, &known))
}

fn holds(compare: &pb::Compare, target: Option<CompareTarget>, stored: &KeyValue<'_>) -> bool {
    let given = compare.target_union.as_ref();
    // A value of another type than the target counts as 0 or empty.
    let order = match target {
        Some(CompareTarget::Version) => stored.version.cmp(&match given {
            Some(TargetUnion::Version(given)) => *given,
            _ => 0,
        }),
        Some(CompareTarget::Create) => stored.create_revision.cmp(&match given {
            Some(TargetUnion::CreateRevision(given)) => *given,
            _ => 0,
        }),
        Some(CompareTarget::Mod) => stored.mod_revision.cmp(&match given {
            Some(TargetUnion::ModRevision(given)) => *given,
            _ => 0,
        }),
        Some(CompareTarget::Lease) => stored.lease.cmp(&match given {
            Some(TargetUnion::Lease(given)) => *given,
            _ => 0,
        }),
        Some(CompareTarget::Value) => stored.value.cmp(match given {
            Some(TargetUnion::Value(given)) => given.as_ref(),
            _ => &[],
        }),
        None => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    }
}

/// The state before a transaction, for its checks.
#[derive(Debug)]
pub(crate) struct Checks<'a> {
    pub(crate) current: i64,
    pub(crate) compacted: i64,
    /// `None` for a reader, whose transactions have no puts.
    pub(crate) lessor: Option<&'a Lessor>,
    pub(crate) ranges: RangeChecks,
}

impl Checks<'_> {
    /// Refuses a transaction that cannot be executed.
    pub(crate) fn check(
        &self,
        view: &View<'_>,
        txn: &pb::TxnRequest,
        path: &Path,
    ) -> Result<(), Refusal> {
        let mut keeps_record = false;
        visit(txn, &mut path.branches(), true, &mut |op, is_outermost| match op {
            Op::RequestRange(_) if is_outermost && self.ranges == RangeChecks::NestedOnly => Ok(()),
            Op::RequestRange(range) => self.check_range(range),
            Op::RequestPut(put) => {
                keeps_record |= put.ignore_value || put.ignore_lease;
                check_put(view, self.lessor, put)
            }
            Op::RequestDeleteRange(_) | Op::RequestTxn(_) => Ok(()),
        })?;
        if keeps_record { check_kept_records(txn, path) } else { Ok(()) }
    }

    /// Refuses a transaction for its ranges alone.
    pub(crate) fn check_ranges(&self, txn: &pb::TxnRequest, path: &Path) -> Result<(), Refusal> {
        visit(txn, &mut path.branches(), true, &mut |op, _is_outermost| match op {
            Op::RequestRange(range) => self.check_range(range),
            Op::RequestPut(_) | Op::RequestDeleteRange(_) | Op::RequestTxn(_) => Ok(()),
        })
    }

    /// The revision is compared as it is: a negative one is below any compacted revision.
    fn check_range(&self, range: &pb::RangeRequest) -> Result<(), Refusal> {
        match range.revision {
            0 => Ok(()),
            revision if revision > self.current => Err(Refusal::FutureRevision),
            revision if revision < self.compacted => Err(Refusal::Compacted),
            _ => Ok(()),
        }
    }
}

/// Visits the operations to execute, in order, until `visitor` fails. The second argument of
/// `visitor` is whether the operation belongs to the outermost transaction.
pub(crate) fn visit<'a, E>(
    txn: &'a pb::TxnRequest,
    path: &mut std::slice::Iter<'_, bool>,
    is_outermost: bool,
    visitor: &mut dyn FnMut(&'a Op, bool) -> Result<(), E>,
) -> Result<(), E> {
    for op in branch(txn, next_branch(path)).iter().filter_map(|op| op.request.as_ref()) {
        visitor(op, is_outermost)?;
        if let Op::RequestTxn(nested) = op {
            visit(nested, path, false, visitor)?;
        }
    }
    Ok(())
}

/// Refuses a put that is to keep value or lease of a record that the transaction deletes before.
/// Only an etcd proposes one; its API accepts them, but it cannot apply them.
fn check_kept_records(txn: &pb::TxnRequest, path: &Path) -> Result<(), Refusal> {
    let mut deleted = KeyRanges::default();
    visit(txn, &mut path.branches(), true, &mut |op, _is_outermost| match op {
        Op::RequestDeleteRange(request) => {
            deleted.add(request);
            Ok(())
        }
        Op::RequestPut(put)
            if (put.ignore_value || put.ignore_lease) && deleted.contains(&put.key) =>
        {
            Err(Refusal::KeyNotFound)
        }
        Op::RequestPut(_) | Op::RequestRange(_) | Op::RequestTxn(_) => Ok(()),
    })
}

/// Refuses a put if its lease is missing, or the record from which it takes value or lease.
pub(crate) fn check_put(
    view: &View<'_>,
    lessor: Option<&Lessor>,
    put: &pb::PutRequest,
) -> Result<(), Refusal> {
    if put.lease != 0 && !lessor.is_some_and(|lessor| lessor.contains(put.lease)) {
        return Err(Refusal::LeaseNotFound);
    }
    if (put.ignore_value || put.ignore_lease) && view.lookup(&put.key)?.is_none() {
        return Err(Refusal::KeyNotFound);
    }
    Ok(())
}

/// Returns the oldest revision from which the reply to a transaction may take records, if it is
/// executed at `current` or later; `None` if the reply has no records.
pub(crate) fn oldest_read(txn: &pb::TxnRequest, current: i64) -> Option<i64> {
    let ops = txn.success.iter().chain(&txn.failure);
    let revisions = ops.filter_map(|op| match op.request.as_ref()? {
        Op::RequestRange(range) if range.revision > 0 => Some(range.revision.min(current)),
        Op::RequestRange(_) => Some(current),
        Op::RequestPut(put) => put.prev_kv.then_some(current),
        Op::RequestDeleteRange(delete) => delete.prev_kv.then_some(current),
        Op::RequestTxn(nested) => oldest_read(nested, current),
    });
    revisions.min()
}

/// Takes the next decision of [`Path::branches`].
pub(crate) fn next_branch(branches: &mut std::slice::Iter<'_, bool>) -> bool {
    *branches.next().expect("a path has an entry for each transaction on the way")
}

/// Returns the reply to a checked, read-only transaction at revision `current`, without records.
pub(crate) fn unread_reply(
    current: i64,
    txn: &pb::TxnRequest,
    succeeded: bool,
) -> Result<TxnReply, Refusal> {
    let mut responses = Vec::new();
    for op in branch(txn, succeeded) {
        let Some(Op::RequestRange(request)) = &op.request else {
            unreachable!("the caller has seen that the transaction is read-only");
        };
        let at = position(Revision::end_of(current), request.revision)?;
        responses.push((current, Reply::Unread { at, deleted: 0 }));
    }
    Ok(TxnReply { succeeded, responses })
}
