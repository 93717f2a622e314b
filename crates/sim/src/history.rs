//! Calls of clients, requests to nodes, and the trace of a run.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use node::{LeaseRequestKind, Token};
use prost::Message as _;
use proto::etcdserverpb::InternalRaftRequest;

use crate::client::request::{Request, has_put};
use crate::model::Expected;
use crate::runtime::TaskId;

/// A call of a client that is not answered yet.
#[derive(Debug)]
pub struct Call {
    /// The member that serves it.
    pub member: usize,
    /// The client, if it continues after the answer.
    pub client: Option<usize>,
    /// The request.
    pub request: Request,
    /// The member's task.
    pub task: TaskId,
    /// When it began, by the member's clock.
    pub began: Duration,
    /// The highest revision that any client had seen by then.
    pub floor: i64,
    /// The member's revision by then.
    pub revision: i64,
    /// The member's compacted revision by then.
    pub compacted: i64,
    /// The log entry that a repetition of the call would apply a second time.
    pub proposal: Option<Bytes>,
    /// The expected result of its log entry, once that is applied.
    pub expected: Option<Expected>,
}

/// A request to a node that is not answered yet.
#[derive(Debug)]
pub struct Open {
    /// The call that needs it, if there is one.
    pub call: Option<u64>,
    /// The request.
    pub request: NodeRequest,
    /// When it was sent.
    pub since: Duration,
    /// The highest revision that any client had seen by then.
    pub floor: i64,
    /// The highest index of an entry that any client had seen acknowledged by then.
    pub floor_index: u64,
}

/// What services ask of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeRequest {
    /// An entry of the log with this request id.
    Propose(u64),
    /// A read index.
    Read,
    /// A request that the primary answers from memory.
    Lease(LeaseRequestKind),
    /// A defragmentation.
    Defragment,
    /// A leadership transfer.
    MoveLeader,
}

/// Number of calls by result.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    /// Answered.
    pub answered: u64,
    /// Refused.
    pub refused: u64,
    /// Failed: the member reported that it could not answer.
    pub failed: u64,
    /// Unknown, because the member has died, or the client has not waited.
    pub unknown: u64,
    /// Those that repeat a failed or unknown one.
    pub repeated: u64,
}

/// All calls of a run.
#[derive(Debug, Default)]
pub struct History {
    calls_made: u64,
    calls: BTreeMap<u64, Call>,
    /// Requests to nodes, by the member's position.
    open: BTreeMap<(usize, Token), Open>,
    /// Number of calls by result.
    pub counts: Counts,
    /// The highest revision that any client has seen.
    pub revision_seen: i64,
}

impl History {
    /// Returns the number of the next call.
    pub fn next_call(&mut self) -> u64 {
        self.calls_made += 1;
        self.calls_made
    }

    /// Adds a call.
    pub fn begin(&mut self, number: u64, call: Call) {
        self.calls.insert(number, call);
    }

    /// Removes and returns a call; `None` if it is not open.
    pub fn end(&mut self, number: u64) -> Option<Call> {
        self.calls.remove(&number)
    }

    /// Returns whether a call is open.
    pub fn is_open(&self, number: u64) -> bool {
        self.calls.contains_key(&number)
    }

    /// Returns all open calls.
    pub fn calls(&self) -> impl Iterator<Item = &Call> {
        self.calls.values()
    }

    /// Returns the numbers of the open calls to `member`.
    pub fn calls_at(&self, member: usize) -> Vec<u64> {
        self.calls
            .iter()
            .filter(|(_, call)| call.member == member)
            .map(|(number, _)| *number)
            .collect()
    }

    /// Notes a log entry that a call needs. For a call that waits in a queue, only the entry that
    /// creates its key counts: the others clean up after a failure.
    pub fn propose(&mut self, number: Option<u64>, content: Bytes) {
        let writes_key = || {
            let txn = InternalRaftRequest::decode(content.clone()).ok().and_then(|it| it.txn);
            txn.as_ref().is_some_and(has_put)
        };
        if let Some(call) = number.and_then(|number| self.calls.get_mut(&number))
            && (!call.request.is_queued() || writes_key())
        {
            call.proposal = Some(content);
        }
    }

    /// Notes the expected result of the last log entry that a call has needed.
    pub fn expect(&mut self, number: u64, expected: Expected) {
        if let Some(call) = self.calls.get_mut(&number) {
            call.expected = Some(expected);
            // A call that fails while it waits in a queue removes its key.
            call.proposal.take_if(|_| call.request.is_queued());
        }
    }

    /// Adds a request to the node of `member`.
    pub fn open(&mut self, member: usize, token: Token, open: Open) {
        self.open.insert((member, token), open);
    }

    /// Removes and returns a request to the node of `member`; `None` if it is not open.
    pub fn answer(&mut self, member: usize, token: Token) -> Option<Open> {
        self.open.remove(&(member, token))
    }

    /// Returns whether there is an open request to renew a lease.
    pub fn is_renewed(&self, lease: i64) -> bool {
        let renewal = NodeRequest::Lease(LeaseRequestKind::KeepAlive { id: lease });
        self.open.values().any(|open| open.request == renewal)
    }

    /// Returns the open requests to the node of `member`.
    pub fn open_at(&self, member: usize) -> impl Iterator<Item = &Open> {
        let (first, last) = ((member, Token(0)), (member, Token(u64::MAX)));
        self.open.range(first..=last).map(|(_, open)| open)
    }

    /// Gives up all calls to `member`, whose process is gone, and returns them.
    pub fn leave_open(&mut self, member: usize) -> Vec<Call> {
        self.open.retain(|(asked, _), _| *asked != member);
        let lost = self.calls.extract_if(.., |_, call| call.member == member);
        let lost: Vec<Call> = lost.map(|(_, call)| call).collect();
        self.counts.unknown += lost.len() as u64;
        lost
    }
}

/// The events of a run, line by line. Two runs of a seed have the same trace.
#[derive(Debug, Default)]
pub struct Trace {
    is_kept: bool,
    text: String,
}

impl Trace {
    /// Makes a trace; without `is_kept` it stays empty and costs nothing.
    pub fn new(is_kept: bool) -> Self {
        Self { is_kept, text: String::new() }
    }

    /// Adds a line if the trace is kept.
    pub fn line(&mut self, now: Duration, what: impl FnOnce() -> String) {
        if self.is_kept {
            let written = writeln!(self.text, "{:>12.6} {}", now.as_secs_f64(), what());
            debug_assert!(written.is_ok(), "text in memory takes any line");
        }
    }

    /// Returns the whole trace.
    pub fn into_text(self) -> String {
        self.text
    }
}
