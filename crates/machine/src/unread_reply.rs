//! Reads the records that replies ask for, after their entries were applied.
//!
//! Every member applies an entry, but only the one with the waiting caller needs the reply's records. They may be many, and
//! on the disk. So applying only notes where in the store's history they are, and a thread that serves the caller reads them.
//! The caller holds a [`crate::Pin`] from before the proposal until then.

use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;

use crate::command::{self, Command};
use crate::fault::ReadError;
use crate::mvcc::range::{self, Room};
use crate::mvcc::shared::SharedStore;
use crate::mvcc::txn::branch;
use crate::mvcc::view::{Hidden, View};
use crate::outcome::{Reply, TxnReply};

/// A reply that lacks records, with its request.
#[derive(Debug)]
pub struct UnreadReply {
    shared: Arc<SharedStore>,
    request: Op,
    reply: Reply,
    hidden: Hidden,
}

impl UnreadReply {
    pub(crate) fn new(
        shared: Arc<SharedStore>,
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
        Self { shared, request, reply, hidden }
    }

    /// Returns whether [`Self::read`] will read a few records from memory.
    pub fn is_resident(&self) -> bool {
        is_resident(&self.shared, &self.request, &self.reply)
    }

    /// Returns the complete reply; asks `room` before it uses memory for it. May read the disk.
    pub fn read(self, room: &mut Room<'_>) -> Result<Reply, ReadError> {
        complete(&self.shared, &self.request, self.reply, self.hidden, room)
    }
}

fn is_resident(shared: &Arc<SharedStore>, request: &Op, reply: &Reply) -> bool {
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
        Op::RequestDeleteRange(request) => {
            let range = pb::RangeRequest {
                key: request.key.clone(),
                range_end: request.range_end.clone(),
                ..pb::RangeRequest::default()
            };
            Reply::DeleteRange { deleted, prev: range::range(&mut view, &range, room)?.kvs }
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
