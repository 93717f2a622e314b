//! Checks the v2 API.
//!
//! The log shows when each change takes effect, also if no client gets to know it. Then the same change of etcd 2's tree must be
//! possible, must have the result that the client gets, and must leave the nodes that the store has. What a client reads, and why
//! it is refused, must be right for the tree at the index in the answer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::etcdserverpb::InternalRaftRequest;
use service::v2::{Action, Error, Event, Node, Operation, Path};

use super::lease::{SHORT_TTL_MAX, shortest};
use super::log::Checker;
use super::{Violation, check, check_equal};
use crate::client::v2::{Answer, Request};
use crate::model::Change;
use crate::model::v2::{Effect, Tree};

/// All keys of the v2 API (`docs/decisions/0011-v2-nodes-as-keys.md`).
pub(super) const KEYS: &[u8] = b"\0v2";
/// Keys of nodes: a zero byte stands for each slash, and ends the key of a directory.
const NODES: &[u8] = b"\0v2n";
/// The record of the last deletion.
const DELETION: &[u8] = b"\0v2d";

/// The nodes of the v2 API at all indexes.
#[derive(Debug, Default)]
pub struct Nodes {
    /// The tree after each change.
    trees: Vec<(i64, Tree)>,
    /// What clients that wait learn, by index.
    effects: Vec<(i64, Effect)>,
    /// The changes that clients have asked for, by number of the call.
    changes: BTreeMap<u64, Asked>,
    /// The calls that have proposed requests, by request id.
    proposals: BTreeMap<u64, u64>,
    /// The last name that a node in order has got.
    last_name: String,
    /// The times of requests to members whose calendar was behind.
    misdated: BTreeSet<Duration>,
}

/// A change that a client has asked for.
#[derive(Debug)]
struct Asked {
    change: service::v2::Change,
    since: Duration,
    /// Its result, once it has taken effect.
    event: Option<Event>,
    is_refused: bool,
}

impl Nodes {
    /// Returns the tree at an index.
    pub fn tree(&self, index: i64) -> Tree {
        let end = self.trees.partition_point(|(changed, _)| *changed <= index);
        end.checked_sub(1).map_or_default(|last| self.trees[last].1.clone())
    }

    /// Returns whether all nodes are gone that expire within a run.
    pub fn have_expired(&self) -> bool {
        let tree = self.tree(i64::MAX);
        let mut ttls = tree.all().into_iter().filter_map(|node| tree.ttl(&node.path));
        ttls.all(|ttl| ttl.seconds > SHORT_TTL_MAX.unsigned_abs())
    }

    /// Carries out a client's change, whose entry has made `changes`.
    fn change(
        &mut self,
        call: u64,
        tree: &mut Tree,
        index: i64,
        changes: &[Change],
    ) -> Result<Effect, Violation> {
        let Some(asked) = self.changes.get_mut(&call) else {
            return Err(Violation(format!("call {call} has asked for no change")));
        };
        let Asked { change, since, .. } = asked;
        let mut name = String::new();
        if matches!(change.operation, Operation::Append(_)) {
            let written = changes.iter().filter_map(|change| node_of(&change.kv.key));
            let mut names = written.filter_map(|(path, _)| {
                let (directory, name) = path.as_str().rsplit_once('/')?;
                (directory == change.path.as_str()).then(|| name.to_owned())
            });
            name = names.next().unwrap_or_default();
            check(name.len() == 20 && name > self.last_name, || {
                format!("{name:?} is the name of a node after {:?}", self.last_name)
            })?;
            self.last_name.clone_from(&name);
        }
        let effect = tree.change(change, &name, index, *since).map_err(|refusal| {
            Violation(format!("{change:?} takes effect at {index}, expected {refusal:?}"))
        })?;
        check(asked.event.is_none() && !asked.is_refused, || {
            format!("{asked:?} takes effect at {index} nevertheless")
        })?;
        asked.event = Some(effect.event.clone());
        Ok(effect)
    }
}

/// Lets the node expire that the store has no longer, if there is one. The last entry was written at `at`.
fn expire(
    tree: &mut Tree,
    stored: &[(Path, bool)],
    index: i64,
    at: Duration,
    misdated: &BTreeSet<Duration>,
) -> Result<Option<Effect>, Violation> {
    let is_gone = |node: &Node| stored.iter().all(|(path, _)| *path != node.path);
    let Some(Node { path, .. }) = tree.all().into_iter().find(is_gone) else { return Ok(None) };
    let ttl = tree.ttl(&path);
    let is_due = ttl.is_some_and(|ttl| {
        // After an election, nodes with long TTLs end at the date that their writer has given them.
        let certain = if misdated.contains(&ttl.since) { SHORT_TTL_MAX } else { i64::MAX };
        at >= ttl.since + shortest(ttl.seconds.cast_signed().min(certain))
    });
    check(is_due, || format!("{path} with {ttl:?} is gone at {at:?}"))?;
    Ok(tree.delete(&path, Action::Expire, index).ok())
}

impl Checker {
    /// Returns the nodes of the v2 API.
    pub fn v2(&self) -> &Nodes {
        &self.v2
    }

    /// Notes that a client asks for a change, at a member whose calendar is behind if `is_misdated`.
    pub fn ask_v2(
        &mut self,
        call: u64,
        change: service::v2::Change,
        since: Duration,
        is_misdated: bool,
    ) {
        self.v2.misdated.extend(is_misdated.then_some(since));
        self.v2.changes.insert(call, Asked { change, since, event: None, is_refused: false });
    }

    /// Notes that a call, or the member itself, has proposed a request.
    pub fn propose_v2(&mut self, id: u64, call: Option<u64>) {
        if let Some(call) = call.filter(|call| self.v2.changes.contains_key(call)) {
            self.v2.proposals.insert(id, call);
        }
    }

    /// Checks what the last entry, which was written at `at`, has done with nodes. `index` is the revision of its changes, if it
    /// has made any.
    pub(super) fn commit_v2(
        &mut self,
        request: &InternalRaftRequest,
        index: i64,
        at: Duration,
    ) -> Result<(), Violation> {
        let changes = self.model.changes_from(index);
        if !changes.iter().any(|change| change.kv.key.starts_with(KEYS)) {
            return Ok(());
        }
        let stored: Vec<(Path, bool)> =
            self.model.live().keys().filter_map(|key| node_of(key)).collect();
        let mut tree = self.v2.tree(index);
        // Calls also grant and revoke leases.
        let id = request.header.as_ref().filter(|_| request.txn.is_some()).map(|header| header.id);
        let effect = match id.and_then(|id| self.v2.proposals.get(&id)).copied() {
            Some(call) => Some(self.v2.change(call, &mut tree, index, changes)?),
            None => expire(&mut tree, &stored, index, at, &self.v2.misdated)?,
        };
        let nodes = tree.all().into_iter().map(|node| (node.path, node.is_directory)).collect();
        check_equal(format_args!("the list of nodes at {index}"), &stored, &nodes)?;
        let is_recorded = changes.iter().any(|change| change.kv.key == DELETION);
        let effects = effect.map_or_else(Vec::new, |effect| {
            if is_recorded || effect.deleted.is_empty() {
                vec![effect]
            } else {
                effect.unrecorded()
            }
        });
        self.v2.effects.extend(effects.into_iter().map(|effect| (index, effect)));
        self.v2.trees.push((index, tree));
        Ok(())
    }

    /// Checks the answer to a client that does not wait for changes; `floor` was seen when it asked. Returns the index that it sees
    /// now.
    pub fn answer_v2(
        &mut self,
        call: u64,
        request: &Request,
        answer: Answer,
        floor: i64,
    ) -> Result<i64, Violation> {
        match (request, answer) {
            (Request::Get { path, is_recursive, is_linearizable }, Answer::Got(nodes, index)) => {
                self.is_current(index, if *is_linearizable { floor } else { 0 })?;
                self.got_v2(path, *is_recursive, nodes, index)?;
                Ok(index)
            }
            (Request::Change(_), Answer::Changed(event)) => {
                let event = without_times(event);
                let index = event.node.modified_index;
                let expected = self.v2.changes.get(&call).and_then(|asked| asked.event.clone());
                check_equal(format_args!("the answer to {request:?}"), &Some(event), &expected)?;
                Ok(index)
            }
            (_, Answer::Refused(error)) => self.refuse_v2(call, request, error, floor),
            (request, answer) => Err(Violation(format!("{request:?} is answered by {answer:?}"))),
        }
    }

    /// Checks what was read as of an index.
    pub(super) fn got_v2(
        &self,
        path: &Path,
        is_recursive: bool,
        nodes: Vec<Node>,
        index: i64,
    ) -> Result<(), Violation> {
        let nodes = nodes.into_iter().map(without_time).collect();
        let expected = self.v2.tree(index).get(path, is_recursive);
        check_equal(format_args!("what {path} contains at {index}"), &Ok(nodes), &expected)
    }

    fn refuse_v2(
        &mut self,
        call: u64,
        request: &Request,
        error: Error,
        floor: i64,
    ) -> Result<i64, Violation> {
        let Error { code, cause, index } = error;
        let mut tree = self.v2.tree(index);
        let (is_linearizable, expected) = match request {
            Request::Get { path, is_recursive, is_linearizable } => {
                (*is_linearizable, tree.get(path, *is_recursive).err())
            }
            Request::Change(change) => {
                if let Some(asked) = self.v2.changes.get_mut(&call) {
                    asked.is_refused = true;
                    check(asked.event.is_none(), || format!("{asked:?} is refused: {cause}"))?;
                }
                (true, tree.change(change, "next", index, Duration::ZERO).err())
            }
            Request::Wait { .. } => (false, None),
        };
        self.is_current(index, if is_linearizable { floor } else { 0 })?;
        check_equal(
            format!("the refusal at {index} of {request:?}"),
            &Some((code, cause)),
            &expected,
        )?;
        Ok(index)
    }
}

/// A client that waits for changes, as the client knows it: it sends one request after the other, maybe to different members.
#[derive(Debug, Clone)]
pub struct Wait {
    /// The node.
    pub path: Path,
    /// Whether it waits for all below the node, too.
    pub is_recursive: bool,
    /// The first index of interest; 0 for the next one, until the member reports the store's index.
    pub from: i64,
    /// The index of the last event that it has received.
    last: i64,
    /// Number of effects up to that.
    passed: usize,
}

impl Wait {
    /// Makes a wait for the changes of a node from an index on; 0 stands for the next one.
    pub fn new(path: Path, is_recursive: bool, from: i64) -> Self {
        Self { path, is_recursive, from, last: 0, passed: 0 }
    }

    /// Continues with another request after the last event.
    pub fn resume(&mut self) {
        self.from = if self.last == 0 { self.from } else { self.from.max(self.last + 1) };
    }

    /// Notes the store's index at the beginning of a request.
    pub fn begin(&mut self, index: i64) {
        if self.from == 0 {
            self.from = index + 1;
        }
    }

    /// Checks an event: it must be the next one of interest. The node before may be missing if it is `compacted`.
    pub fn receive(
        &mut self,
        event: Event,
        nodes: &Nodes,
        compacted: i64,
    ) -> Result<i64, Violation> {
        let mut event = without_times(event);
        let Some((place, index, expected)) = self.next(nodes) else {
            return Err(Violation(format!("{self:?} ends with {event:?}")));
        };
        if event.previous.is_none() && index - 1 < compacted {
            event.previous.clone_from(&expected.event.previous);
        }
        check_equal(format_args!("the next event of {self:?}"), &event, &expected.event)?;
        (self.passed, self.last) = (place + 1, index);
        Ok(index)
    }

    /// Returns the next event of interest, which its client has not received.
    pub fn missed<'a>(&self, nodes: &'a Nodes) -> Option<&'a Event> {
        self.next(nodes).map(|(_, _, effect)| &effect.event)
    }

    fn next<'a>(&self, nodes: &'a Nodes) -> Option<(usize, i64, &'a Effect)> {
        let effects = nodes.effects.iter().enumerate().skip(self.passed);
        let mut effects = effects.map(|(place, (index, effect))| (place, *index, effect));
        effects.find(|(_, index, effect)| {
            *index >= self.from && effect.concerns(&self.path, self.is_recursive)
        })
    }
}

/// Returns the path of a node's key, and whether it is a directory.
fn node_of(key: &[u8]) -> Option<(Path, bool)> {
    let text = std::str::from_utf8(key.strip_prefix(NODES)?).ok()?;
    Some((Path::new(&text.replace('\0', "/")).ok()?, text.ends_with('\0')))
}

/// Members have wrong calendars: only whether a node expires is compared.
fn without_time(node: Node) -> Node {
    Node { expiration: node.expiration.map(|_| Duration::ZERO), ..node }
}

fn without_times(event: Event) -> Event {
    let Event { node, previous, .. } = event;
    Event { node: without_time(node), previous: previous.map(without_time), time: None, ..event }
}
