//! Reads the records that replies ask for, after their entries were applied.
//!
//! Every member applies an entry, but only the one with the waiting caller needs the reply's records. They may be many, and
//! on the disk. So applying only notes where in the store's history they are, and a thread that serves the caller reads them.
//! The caller holds a [`crate::Pin`] from before the proposal until then.
//!
//! A read-only transaction gets the same kind of reply, so both are read in the same two ways: whole
//! if the records are few, and otherwise by pagers.

use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;

use crate::command::{self, Command};
use crate::fault::ReadError;
use crate::mvcc::pager::{Place, RangePager};
use crate::mvcc::range::{self, Room};
use crate::mvcc::shared::{CurrentStore, SharedStore};
use crate::mvcc::txn::branch;
use crate::mvcc::view::{Hidden, View};
use crate::outcome::{Reply, TxnReply};
use crate::{Pin, Revision};

/// A reply that lacks records, with its request.
#[derive(Debug)]
pub struct UnreadReply {
    store: Arc<CurrentStore>,
    request: Op,
    reply: Reply,
    hidden: Hidden,
    /// That of a read-only transaction.
    _pin: Option<Pin>,
}

/// The operation that asks for records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadFor {
    /// A range.
    Range,
    /// A put with `prev_kv`.
    Put,
    /// A deletion with `prev_kv`.
    DeleteRange,
}

impl UnreadReply {
    pub(crate) fn of_entry(
        store: Arc<CurrentStore>,
        entry: &Bytes,
        reply: Reply,
        hidden: Hidden,
    ) -> Self {
        let request = match command::decode(entry).map(|request| request.command) {
            Ok(Command::Put(request)) => Op::RequestPut(request),
            Ok(Command::DeleteRange(request)) => Op::RequestDeleteRange(request),
            Ok(Command::Range(request)) => Op::RequestRange(request),
            Ok(Command::Txn(request)) => Op::RequestTxn(request),
            other => unreachable!("{other:?} asks for no records"),
        };
        Self::of_write(store, request, reply, hidden)
    }

    pub(crate) fn of_write(
        store: Arc<CurrentStore>,
        request: Op,
        reply: Reply,
        hidden: Hidden,
    ) -> Self {
        Self { store, request, reply, hidden, _pin: None }
    }

    pub(crate) fn of_txn(
        store: Arc<CurrentStore>,
        request: pb::TxnRequest,
        reply: TxnReply,
        hidden: Hidden,
        pin: Pin,
    ) -> Self {
        let (request, reply) = (Op::RequestTxn(request), Reply::Txn(reply));
        Self { store, request, reply, hidden, _pin: Some(pin) }
    }

    /// Returns the reply, in which [`Reply::Unread`] stands for each operation with records.
    pub fn reply(&self) -> &Reply {
        &self.reply
    }

    /// Returns whether [`Self::read`] will read a few records from memory.
    pub fn is_resident(&self) -> bool {
        is_resident(&self.store.load(), &self.request, &self.reply)
    }

    /// Returns the complete reply; asks `room` before it uses memory for it. May read the disk.
    pub fn read(&self, room: &mut Room<'_>) -> Result<Reply, ReadError> {
        complete(&self.store.load(), &self.request, self.reply.clone(), self.hidden, room)
    }

    /// Returns a pager for each [`Reply::Unread`], in their order.
    pub fn pagers(&self) -> Vec<(ReadFor, RangePager)> {
        let mut pagers = Vec::new();
        self.add_pagers(&self.request, &self.reply, &mut pagers);
        pagers
    }

    fn add_pagers(&self, request: &Op, reply: &Reply, pagers: &mut Vec<(ReadFor, RangePager)>) {
        match (request, reply) {
            (Op::RequestTxn(request), Reply::Txn(reply)) => {
                for (request, (_, reply)) in operations(request, reply).zip(&reply.responses) {
                    self.add_pagers(request, reply, pagers);
                }
            }
            (_, &Reply::Unread { at, .. }) => {
                // Within a revision, the state before it is needed, too.
                let oldest = at.main - i64::from(at < Revision::end_of(at.main));
                let pin = self.store.load().retention.pin(oldest);
                let place = Place { store: Arc::clone(&self.store), at, hidden: self.hidden };
                let (read_for, range) = range_of(request);
                pagers.push((read_for, RangePager::new(place, pin, range, at.main)));
            }
            _ => {}
        }
    }
}

/// Returns the range that has the records of an operation.
fn range_of(request: &Op) -> (ReadFor, pb::RangeRequest) {
    let range = |key: &Bytes, range_end: &Bytes| pb::RangeRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        ..pb::RangeRequest::default()
    };
    match request {
        Op::RequestRange(request) => (ReadFor::Range, request.clone()),
        Op::RequestPut(put) => (ReadFor::Put, range(&put.key, &Bytes::new())),
        Op::RequestDeleteRange(it) => (ReadFor::DeleteRange, range(&it.key, &it.range_end)),
        Op::RequestTxn(_) => unreachable!("a transaction itself reads no records"),
    }
}

fn is_resident(shared: &SharedStore, request: &Op, reply: &Reply) -> bool {
    let (at, key, range_end) = match (request, reply) {
        (Op::RequestTxn(request), Reply::Txn(reply)) => {
            return operations(request, reply)
                .zip(&reply.responses)
                .all(|(request, (_, reply))| is_resident(shared, request, reply));
        }
        (Op::RequestRange(range), Reply::Unread { at, .. }) => (at, &range.key, &range.range_end),
        (Op::RequestPut(put), Reply::Unread { at, .. }) => (at, &put.key, &Bytes::new()),
        (Op::RequestDeleteRange(delete), Reply::Unread { at, .. }) => {
            (at, &delete.key, &delete.range_end)
        }
        _ => return true,
    };
    let is_in_memory =
        |item: range::Item| item.record.is_some() || shared.cache.contains(item.found.modified);
    let found = View::new(shared, *at).lookup(key);
    range_end.is_empty() && found.is_ok_and(|item| item.is_none_or(is_in_memory))
}

fn complete(
    shared: &SharedStore,
    request: &Op,
    reply: Reply,
    hidden: Hidden,
    room: &mut Room<'_>,
) -> Result<Reply, ReadError> {
    let (at, deleted) = match reply {
        Reply::Unread { at, deleted } => (at, deleted),
        Reply::Txn(mut reply) => {
            let Op::RequestTxn(request) = request else {
                unreachable!("only a transaction is answered by one");
            };
            for (request, (_, response)) in operations(request, &reply).zip(&mut reply.responses) {
                let unread = std::mem::replace(response, Reply::Empty);
                *response = complete(shared, request, unread, hidden, room)?;
            }
            return Ok(Reply::Txn(reply));
        }
        reply => return Ok(reply),
    };
    let mut view = View::new(shared, at).hiding(hidden);
    Ok(match request {
        Op::RequestRange(request) => Reply::Range(range::range(&mut view, request, room)?),
        Op::RequestPut(request) => Reply::Put { prev: range::get(&mut view, &request.key, room)? },
        Op::RequestDeleteRange(_) => {
            let prev = range::range(&mut view, &range_of(request).1, room)?.kvs;
            Reply::DeleteRange { deleted, prev }
        }
        Op::RequestTxn(_) => unreachable!("a transaction itself reads no records"),
    })
}

/// Returns the operations that a transaction has executed.
fn operations<'a>(
    request: &'a pb::TxnRequest,
    reply: &TxnReply,
) -> impl Iterator<Item = &'a Op> + use<'a> {
    branch(request, reply.succeeded).iter().filter_map(|op| op.request.as_ref())
}
