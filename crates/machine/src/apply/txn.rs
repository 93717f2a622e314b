//! Commands that read and change keys, alone or in a transaction.
//!
//! Each is checked before it changes anything (`mvcc/txn.rs`), so that executing it cannot fail except by a fault.

use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;

use super::{Applier, Executed, Step, Work};
use crate::Revision;
use crate::fault::Fault;
use crate::membership::Version;
use crate::mvcc::range::{Keys, decode};
use crate::mvcc::store::{Changes, DeletionCursor, Value, WriteTxn, checked};
use crate::mvcc::txn::{self, Checks, Path, RangeChecks};
use crate::mvcc::view::View;
use crate::nesting::DeepTxn;
use crate::outcome::{Refusal, Reply, TxnReply};
use crate::slice::{DISK_READ_KEYS, Slice};
use crate::stats::Operations;

/// From this cluster version on, all members check the ranges of all transactions.
const CHECKS_RANGES: Version = Version::new(3, 7, 0);

/// Reading so many bytes of a value takes about as long as changing a key.
const KEPT_BYTES_PER_KEY: usize = 1024;

pub(super) fn put(
    applier: &mut Applier,
    request: &pb::PutRequest,
    slice: &mut Slice,
) -> Result<Executed, Fault> {
    let view = current_view(applier);
    if let Err(refusal) = txn::check_put(&view, Some(&applier.lessor), request) {
        return Ok(applier.unchanged(Err(refusal)));
    }
    let mut writer = applier.store.write(&mut applier.lessor, None);
    let reply = execute_put(&mut writer, request, slice)?;
    Ok((writer.end(), Ok(reply)))
}

/// Answers a range from the log. No current release proposes one.
pub(super) fn range(applier: &Applier, request: &pb::RangeRequest) -> Result<Reply, Refusal> {
    let shared = &applier.store.shared;
    shared.counters.range();
    let at = shared.position_of(Revision::end_of(shared.current()), request.revision)?;
    Ok(Reply::Unread { at, deleted: 0 })
}

/// The deletion of a range outside of a transaction.
#[derive(Debug)]
pub(crate) struct RangeDeletion {
    request: pb::DeleteRangeRequest,
    progress: Option<(Changes, Deletion)>,
}

impl RangeDeletion {
    pub(super) fn new(request: pb::DeleteRangeRequest) -> Self {
        Self { request, progress: None }
    }

    pub(super) fn run(mut self, applier: &mut Applier, slice: &mut Slice) -> Result<Step, Fault> {
        let (changes, mut deletion) = self.progress.take().unzip();
        let mut writer = applier.store.write(&mut applier.lessor, changes);
        if let Some(reply) = execute_delete(&mut writer, &self.request, &mut deletion, slice)? {
            return Ok(Step::Done((writer.end(), Ok(reply))));
        }
        self.progress = Some(writer.changes).zip(deletion);
        Ok(Step::Unfinished(Work::DeleteRange(Box::new(self))))
    }
}

/// A transaction that is being applied.
#[derive(Debug)]
pub(crate) struct TxnExecution {
    request: pb::TxnRequest,
    path: Path,
    /// `None` until the compares are evaluated.
    changes: Option<Changes>,
    /// The replies to the executed operations, each with the revision of its header.
    replies: Vec<(i64, Reply)>,
    /// The range deletion that comes next, if it was begun.
    deletion: Option<Deletion>,
    /// The refusal of a range that [`RangeChecks::NestedOnly`] did not check. The changes are made all the same.
    refused: Option<Refusal>,
}

/// Why the execution of a transaction is interrupted.
enum Interruption {
    SliceIsOver,
    Fault(Fault),
}

impl TxnExecution {
    pub(super) fn new(request: pb::TxnRequest) -> Self {
        let (path, replies) = (Path::default(), Vec::new());
        Self { request, path, changes: None, replies, deletion: None, refused: None }
    }

    pub(super) fn run(mut self, applier: &mut Applier, slice: &mut Slice) -> Result<Step, Fault> {
        if self.changes.is_none() {
            let mut view = current_view(applier);
            if !self.path.decide(&mut view, &self.request, slice).map_err(checked)? {
                return Ok(Step::Unfinished(Work::Txn(Box::new(self))));
            }
            if let Err(refusal) = self.check(applier) {
                return Ok(Step::Done(applier.unchanged(Err(refusal))));
            }
        }
        let mut writer = applier.store.write(&mut applier.lessor, self.changes);
        match self.execute(&mut writer, slice) {
            Ok(()) => {}
            Err(Interruption::Fault(fault)) => return Err(fault),
            Err(Interruption::SliceIsOver) => {
                self.changes = Some(writer.changes);
                return Ok(Step::Unfinished(Work::Txn(Box::new(self))));
            }
        }
        let revision = writer.end();
        Ok(Step::Done((revision, self.finish())))
    }

    fn check(&self, applier: &Applier) -> Result<(), Refusal> {
        let shared = &applier.store.shared;
        // etcd compares in a transaction of its own, which it counts.
        let compared = Operations { ranges: self.path.compares(), ..Operations::default() };
        shared.counters.transaction(compared);
        let (current, compacted) = (shared.current(), shared.compacted());
        let ranges = range_checks(applier);
        let checks = Checks { current, compacted, lessor: Some(&applier.lessor), ranges };
        checks.check(&current_view(applier), &self.request, &self.path)
    }

    /// Executes the operations that have no reply yet.
    fn execute(
        &mut self,
        writer: &mut WriteTxn<'_>,
        slice: &mut Slice,
    ) -> Result<(), Interruption> {
        let Self { request, path, replies, deletion, refused, .. } = self;
        let (mut position, executed_before) = (0, replies.len());
        txn::visit(request, &mut path.branches(), true, &mut |op, _is_outermost| {
            if matches!(op, Op::RequestTxn(_)) {
                return Ok(());
            }
            position += 1;
            if position <= replies.len() {
                return Ok(());
            }
            let reply = match op {
                Op::RequestRange(request) => execute_range(writer, request, refused),
                Op::RequestPut(request) => {
                    if request.ignore_value && slice.is_over() && replies.len() > executed_before {
                        return Err(Interruption::SliceIsOver);
                    }
                    execute_put(writer, request, slice).map_err(Interruption::Fault)?
                }
                Op::RequestDeleteRange(request) => execute_delete(writer, request, deletion, slice)
                    .map_err(Interruption::Fault)?
                    .ok_or(Interruption::SliceIsOver)?,
                Op::RequestTxn(_) => unreachable!("its operations are visited one by one"),
            };
            replies.push((writer.revision(), reply));
            Ok(())
        })
    }

    fn finish(self) -> Result<Reply, Refusal> {
        let Self { request, path, replies, refused, .. } = self;
        if let Some(refusal) = refused {
            return Err(refusal);
        }
        let reply = nest(&request, &mut path.branches(), &mut replies.into_iter());
        Ok(Reply::Txn(reply))
    }
}

/// Arranges the replies to all operations like the transactions that they belong to.
fn nest(
    txn: &pb::TxnRequest,
    branches: &mut std::slice::Iter<'_, bool>,
    replies: &mut std::vec::IntoIter<(i64, Reply)>,
) -> TxnReply {
    let succeeded = txn::next_branch(branches);
    let ops = txn::branch(txn, succeeded).iter().filter_map(|op| op.request.as_ref());
    let responses = ops.map(|op| match op {
        // The header of a nested response is empty.
        Op::RequestTxn(nested) => (0, Reply::Txn(nest(nested, branches, replies))),
        _ => replies.next().expect("each executed operation has a reply"),
    });
    TxnReply { succeeded, responses: responses.collect() }
}

fn current_view(applier: &Applier) -> View<'_> {
    let shared = &applier.store.shared;
    View::new(shared, Revision::end_of(shared.current()))
}

fn range_checks(applier: &Applier) -> RangeChecks {
    let version = applier.membership.cluster_version;
    let is_old = version.is_some_and(|version| version < CHECKS_RANGES);
    if is_old { RangeChecks::NestedOnly } else { RangeChecks::All }
}

/// Applies a transaction as one without levels: the operations that its compares select. All compares see the state
/// before it, so the effect is the same. Only the reply differs, but no caller of this member proposes such an entry.
pub(super) fn deep_txn(
    applier: &mut Applier,
    request: DeepTxn,
    slice: &mut Slice,
) -> Result<Step, Fault> {
    let with_outer_ranges = range_checks(applier) == RangeChecks::All;
    let mut view = current_view(applier);
    let resolved = request.resolve(with_outer_ranges, |level| {
        txn::decide(&mut view, level).map(|path| path.holds()).map_err(checked)
    })?;
    // Ranges of a nested transaction are checked with any cluster version.
    let inner = pb::TxnRequest { success: resolved, ..pb::TxnRequest::default() };
    let request = Some(Op::RequestTxn(inner));
    let outer = pb::TxnRequest { success: vec![pb::RequestOp { request }], ..Default::default() };
    TxnExecution::new(outer).run(applier, slice)
}

fn execute_range(
    writer: &mut WriteTxn<'_>,
    request: &pb::RangeRequest,
    refused: &mut Option<Refusal>,
) -> Reply {
    writer.changes.done.ranges += 1;
    match writer.position_of(request.revision) {
        Ok(at) => Reply::Unread { at, deleted: 0 },
        Err(refusal) => {
            refused.get_or_insert(refusal);
            Reply::Empty
        }
    }
}

fn execute_put(
    writer: &mut WriteTxn<'_>,
    request: &pb::PutRequest,
    slice: &mut Slice,
) -> Result<Reply, Fault> {
    let keeps = request.ignore_value || request.ignore_lease;
    writer.changes.done.ranges += u64::from(request.prev_kv || keeps);
    let reply = if request.prev_kv {
        Reply::Unread { at: writer.position(), deleted: 0 }
    } else {
        Reply::Put { prev: None }
    };
    if !keeps {
        writer.put(&request.key, Value::Given(&request.value), request.lease);
        return Ok(reply);
    }
    let mut view = writer.view();
    let former = view.lookup(&request.key).map_err(checked)?;
    let former = former.expect("a put that keeps a missing record is refused before");
    let lease = if request.ignore_lease { former.found.lease } else { request.lease };
    if request.ignore_value {
        let record = view.record_of(former).map_err(checked)?;
        slice.take(DISK_READ_KEYS + record.len() / KEPT_BYTES_PER_KEY);
        writer.put(&request.key, Value::Kept(decode(&record)?.value), lease);
    } else {
        writer.put(&request.key, Value::Given(&request.value), lease);
    }
    Ok(reply)
}

/// A range deletion that was begun.
#[derive(Debug)]
struct Deletion {
    cursor: DeletionCursor,
    /// The position before it.
    at: Revision,
}

/// Returns the reply, or `None` if the slice is over before all keys are deleted.
fn execute_delete(
    writer: &mut WriteTxn<'_>,
    request: &pb::DeleteRangeRequest,
    deletion: &mut Option<Deletion>,
    slice: &mut Slice,
) -> Result<Option<Reply>, Fault> {
    let keys = Keys::new(&request.key, &request.range_end);
    let begun = deletion.get_or_insert_with(|| {
        writer.changes.done.deletes += 1;
        writer.changes.done.ranges += u64::from(request.prev_kv);
        let cursor = DeletionCursor { from: request.key.to_vec(), deleted: 0 };
        Deletion { cursor, at: writer.position() }
    });
    if !writer.delete_range(keys, &mut begun.cursor, slice).map_err(checked)? {
        return Ok(None);
    }
    let Deletion { cursor: DeletionCursor { deleted, .. }, at } = *begun;
    *deletion = None;
    Ok(Some(if request.prev_kv && deleted > 0 {
        Reply::Unread { at, deleted }
    } else {
        Reply::DeleteRange { deleted, prev: vec![] }
    }))
}
