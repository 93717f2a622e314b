//! Checks the log: all members apply the same entries, each of them only after a majority has it on
//! disk. Nothing acknowledged is lost, and nothing takes effect partly, twice, or without a
//! request.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use machine::watch::Omitted;
use machine::{EventBatch, Outcome, Reader, Record, Refusal};
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;
use proto::raftpb;

use super::durability::Durability;
use super::lease::LeaseClock;
use super::queues::Queues;
use super::v2::Nodes;
use super::{Violation, check, check_equal};
use crate::model::{Expected, Group, Model, Reply};

/// An entry that a member has applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedEntry {
    /// Its index.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// Its content.
    pub content: Bytes,
    /// What came of it, unless it is a membership change.
    pub outcome: Option<Outcome>,
}

/// An entry that a member has written to its disk.
#[derive(Debug)]
struct Written {
    content: Bytes,
    is_change: bool,
    /// When that happened for the first time.
    at: Duration,
    /// The member that wrote it first, if no other one has.
    sole: Option<u64>,
}

/// What services have proposed under one request id.
#[derive(Debug, Default)]
struct Proposed {
    /// Number of proposals. A service repeats one until it knows the outcome.
    count: usize,
    /// Those that are not in the log.
    missing: Vec<Bytes>,
    /// Expected results of those that are applied, with their index.
    expected: Vec<(u64, Expected)>,
}

/// Checks the members of one cluster.
#[derive(Debug)]
pub struct Checker {
    pub(super) model: Model,
    /// The applied entries of the cluster, term and content; the first entry has index 1.
    log: Vec<(u64, Bytes)>,
    /// Entries that members have written to their disks, by index and term.
    written: BTreeMap<(u64, u64), Written>,
    durability: Durability,
    /// By member the last index applied by its current process.
    applied: BTreeMap<u64, u64>,
    /// Entries that a first start writes by itself: one for each initial member.
    first_entries: u64,
    /// Requests that nodes have put into the log by themselves, by id.
    places: BTreeMap<u64, u64>,
    /// Proposals of services by request id.
    proposed: BTreeMap<u64, Proposed>,
    /// Requests that failed before they were proposed, as reported to the service.
    refused: BTreeSet<u64>,
    /// Proposals whose callers were told to try again, before the request timeout.
    given_up: BTreeSet<Bytes>,
    /// The highest index of an entry that was acknowledged to a client.
    acknowledged: u64,
    pub(super) leases: LeaseClock,
    pub(super) queues: Queues,
    pub(super) v2: Nodes,
}

impl Checker {
    /// Makes the checker of an empty cluster of `members`, which raises shorter TTLs to `ttl_min`.
    pub fn new(members: &[u64], ttl_min: i64) -> Self {
        let group = Group::new(members.iter().copied());
        Self {
            durability: Durability::new(&group),
            model: Model::new(group, ttl_min),
            log: Vec::new(),
            written: BTreeMap::new(),
            applied: BTreeMap::new(),
            first_entries: members.len() as u64,
            places: BTreeMap::new(),
            proposed: BTreeMap::new(),
            refused: BTreeSet::new(),
            given_up: BTreeSet::new(),
            acknowledged: 0,
            leases: LeaseClock::default(),
            queues: Queues::default(),
            v2: Nodes::default(),
        }
    }

    /// Returns the expected state.
    pub fn model(&self) -> &Model {
        &self.model
    }

    /// Returns the index of the last entry that any member has applied.
    pub fn last_index(&self) -> u64 {
        self.log.len() as u64
    }

    /// Returns the highest index of an entry that was acknowledged to a client.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Notes a service's proposal.
    pub fn propose(&mut self, id: u64, data: Bytes) {
        self.refused.remove(&id);
        let proposed = self.proposed.entry(id).or_default();
        proposed.count += 1;
        proposed.missing.push(data);
    }

    /// Notes that a proposal was reported as not made.
    pub fn refuse(&mut self, id: u64) -> Result<(), Violation> {
        let proposed = self.proposed.get(&id);
        if proposed.is_some_and(|proposed| proposed.count > 1) {
            return Ok(());
        }
        self.refused.insert(id);
        check(proposed.is_none_or(|proposed| proposed.expected.is_empty()), || {
            format!("request {id:x} was not taken, but is in the log")
        })
    }

    /// Notes that a proposal must never be applied, because its caller may repeat it.
    pub fn give_up(&mut self, proposal: Bytes) -> Result<(), Violation> {
        let index = self.log.iter().position(|(_, content)| *content == proposal);
        self.given_up.insert(proposal);
        check(index.is_none(), || format!("a write fails early, but is in the log at {index:?}"))
    }

    /// Notes that a process of `member` starts.
    pub fn start(&mut self, member: u64) {
        self.applied.remove(&member);
        self.leases.start(member);
        self.durability.start(member);
    }

    /// Checks entries on their way to the disk of `member`.
    pub fn write(
        &mut self,
        member: u64,
        entries: &[raftpb::Entry],
        now: Duration,
    ) -> Result<(), Violation> {
        let applied = self.applied.get(&member).copied().unwrap_or_default();
        for entry in entries {
            let index = entry.index;
            check(index > applied, || {
                format!("{member:x} writes entry {index} anew, but has applied {applied}")
            })?;
            let is_change = entry.r#type() != raftpb::EntryType::EntryNormal;
            let key = (index, entry.term);
            let content = entry.data.clone();
            let first = self.written.entry(key).or_insert_with(|| Written {
                content: content.clone(),
                is_change,
                at: now,
                sole: Some(member),
            });
            if first.sole != Some(member) {
                first.sole = None;
            } else if first.content != content || first.is_change != is_change {
                // A sole voter may begin a term again if it has lost that term's entries, as long
                // as no other member has seen them. It decides whether it is the sole voter by what
                // it has applied itself, which may be less than the model.
                *first = Written { content, is_change, at: now, sole: Some(member) };
            }
            check(first.content == entry.data && first.is_change == is_change, || {
                format!("there are two entries {index} of term {}", entry.term)
            })?;
        }
        Ok(())
    }

    /// Returns what is durable on each member.
    pub fn durability(&mut self) -> &mut Durability {
        &mut self.durability
    }

    /// Checks the entries that `member` has applied, in order. With `is_installed`, a snapshot may
    /// have been installed between or after them; `applied` is the member's applied index.
    pub fn apply(
        &mut self,
        member: u64,
        entries: &[ObservedEntry],
        applied: u64,
        is_installed: bool,
        now: Duration,
    ) -> Result<(), Violation> {
        self.leases.now = now;
        for entry in entries {
            let index = entry.index;
            let before = self.applied.insert(member, index);
            check(is_installed || before.is_none_or(|before| index == before + 1), || {
                format!("{member:x} applies entry {index} after {before:?}")
            })?;
            self.take(member, entry)?;
        }
        let last = self.applied.insert(member, applied);
        check(is_installed || last.is_none_or(|last| last == applied), || {
            format!("{member:x} stands at {applied}, but has applied {last:?}")
        })?;
        check(applied <= self.last_index(), || {
            format!("{member:x} stands at {applied}, which nobody has applied")
        })
    }

    fn take(&mut self, member: u64, entry: &ObservedEntry) -> Result<(), Violation> {
        let ObservedEntry { index, term, content, .. } = entry;
        let place = usize::try_from(*index).unwrap_or(usize::MAX).wrapping_sub(1);
        if let Some(known) = self.log.get(place) {
            return check((known.0, &known.1) == (*term, content), || {
                format!(
                    "{member:x} applies another entry {index}, of term {term}: {content:?}, not {known:?}"
                )
            });
        }
        check(*index == self.last_index() + 1, || {
            format!("{member:x} applies entry {index} after {}", self.last_index())
        })?;
        self.commit(entry)
    }

    /// Adds an entry that is applied for the first time.
    fn commit(&mut self, entry: &ObservedEntry) -> Result<(), Violation> {
        let ObservedEntry { index, term, content, .. } = entry;
        let (index, term) = (*index, *term);
        self.log.push((term, content.clone()));
        if index <= self.first_entries {
            self.model.apply_nothing();
            return Ok(());
        }
        let Some(written) = self.written.get(&(index, term)) else {
            return Err(Violation(format!("entry {index} is applied, but was never written")));
        };
        check(written.content == *content, || format!("entry {index} is not what was written"))?;
        self.durability.check(index, term)?;
        if written.is_change {
            let change = raftpb::ConfChange::decode(content.clone())
                .map_err(|error| Violation(format!("entry {index} does not decode: {error}")))?;
            let expected = self.model.apply_change(&change);
            self.durability.reconfigure(self.model.group());
            return self.expect(change.id, index, content, expected).map(|_is_asked| ());
        }
        if content.is_empty() {
            self.model.apply_nothing();
            return Ok(());
        }
        let at = written.at;
        let request = pb::InternalRaftRequest::decode(content.clone())
            .map_err(|error| Violation(format!("entry {index} does not decode: {error}")))?;
        let id = request.header.as_ref().map_or(0, |header| header.id);
        let is_asked = self.proposed.contains_key(&id);
        if let (false, Some(revoke)) = (is_asked, &request.lease_revoke) {
            self.leases.revoke(revoke.id, at, term, &self.model)?;
        }
        check(!is_corruption_alarm(&request), || {
            format!("entry {index} says that the data of equal members differs")
        })?;
        let next = self.model.stand().revision + 1;
        let expected = self.model.apply(&request);
        self.holders(&request, next)?;
        self.commit_v2(&request, next, at)?;
        if let Ok(Reply::Grant(id, _)) = expected.result {
            self.leases.grant(id);
        }
        self.expect(id, index, content, expected)
    }

    fn expect(
        &mut self,
        id: u64,
        index: u64,
        content: &Bytes,
        expected: Expected,
    ) -> Result<(), Violation> {
        check(!self.refused.contains(&id), || {
            format!("request {id:x} was not taken, but is entry {index}")
        })?;
        check(!self.given_up.contains(content), || {
            format!(
                "request {id:x} has failed early, but is entry {index}: a repeat applies it twice"
            )
        })?;
        if let Some(proposed) = self.proposed.get_mut(&id) {
            let place = proposed.missing.iter().position(|asked| asked == content);
            let Some(place) = place else {
                let earlier: Vec<_> = proposed.expected.iter().map(|(index, _)| index).collect();
                return Err(Violation(format!(
                    "entry {index} of request {id:x} is not what was asked for, or comes twice \
                     (before at {earlier:?}): {:?}",
                    pb::InternalRaftRequest::decode(content.clone())
                )));
            };
            proposed.missing.swap_remove(place);
            proposed.expected.push((index, expected));
            return Ok(());
        }
        let before = self.places.insert(id, index);
        check(before.is_none(), || {
            format!("request {id:x} is in the log twice: {before:?} and {index}")
        })
    }

    /// Checks the outcome of a proposal that was made when `floor` was acknowledged. Returns the
    /// expected one.
    pub fn outcome(
        &mut self,
        id: u64,
        floor: u64,
        outcome: &Outcome,
    ) -> Result<Expected, Violation> {
        let refusal = outcome.result.as_ref().err();
        let is_it = |expected: &Expected| {
            // A member whose quota is exceeded reports that, although the request takes effect.
            let is_full = refusal == Some(&Refusal::NoSpace)
                && matches!(expected.result, Ok(Reply::Put(_) | Reply::Txn(..) | Reply::Grant(..)));
            outcome.revision == expected.revision
                && (refusal == expected.result.as_ref().err() || is_full)
        };
        let proposed = self.proposed.get(&id);
        let applied = proposed.map_or(&[][..], |proposed| &proposed.expected);
        let Some((index, expected)) = applied.iter().find(|(_, expected)| is_it(expected)) else {
            return Err(Violation(format!(
                "request {id:x} has the outcome {outcome:?}, expected {applied:?}"
            )));
        };
        // A repeated proposal may have the outcome of an earlier one.
        let is_repeated = proposed.is_some_and(|proposed| proposed.count > 1);
        check(*index > floor || is_repeated, || {
            format!("request {id:x} was asked for after entry {floor} was told, but is {index}")
        })?;
        self.acknowledged = self.acknowledged.max(*index);
        Ok(Expected {
            revision: outcome.revision,
            result: refusal.map_or_else(|| expected.result.clone(), |refusal| Err(*refusal)),
        })
    }

    /// Checks the state of a member's store after entry `applied`.
    pub fn stand(&self, reader: &Reader, applied: u64) -> Result<(), Violation> {
        let Some(stand) = self.model.stand_at(applied) else {
            return Err(Violation(format!("entry {applied} is applied, but was never written")));
        };
        let found = (reader.revision(), reader.compact_revision());
        let expected = (stand.revision, stand.compacted);
        check_equal(
            format_args!("revision and compacted one at entry {applied}"),
            &found,
            &expected,
        )
    }

    /// Checks the membership of a member that has applied all entries.
    pub fn group(&self, reader: &Reader) -> Result<(), Violation> {
        let membership = reader.membership();
        let found: BTreeMap<u64, bool> =
            membership.members().map(|member| (member.id, member.is_learner)).collect();
        check_equal("the membership", &found, self.model.group().members())
    }

    /// Checks the events of applied entries.
    pub fn events(&self, batch: &EventBatch) -> Result<(), Violation> {
        let changes = self.model.changes_from(batch.first());
        let covered = changes.iter().take_while(|change| change.main <= batch.last());
        let mut events = batch.events().iter();
        for change in covered {
            let revision = machine::Revision::new(change.main, change.sub);
            let is_of = |it: &&Omitted| it.from.main == change.main && it.from <= revision;
            if let Some(Omitted { first_key, last_key, .. }) = batch.omitted().iter().find(is_of) {
                let is_announced = (&first_key[..]..=&last_key[..]).contains(&&change.kv.key[..]);
                check(is_announced, || format!("{change:?} is omitted without notice"))?;
                continue;
            }
            let Some(event) = events.next() else {
                return Err(Violation(format!("the event of {change:?} is missing")));
            };
            let place = (event.revision.main, event.revision.sub);
            check_equal("an event's revision", &place, &(change.main, change.sub))?;
            check_equal("an event's key", &event.key, &change.kv.key)?;
            let is_delete = event.kind == machine::watch::EventKind::Delete;
            check_equal("whether an event deletes", &is_delete, &change.is_delete)?;
            if !is_delete {
                check_equal("an event's record", &record(&event.record)?, &change.kv)?;
            }
        }
        check(events.next().is_none(), || {
            format!("there are more events up to {} than changes", batch.last())
        })
    }
}

fn is_corruption_alarm(request: &pb::InternalRaftRequest) -> bool {
    let alarm = request.alarm.as_ref().filter(|alarm| alarm.alarm() == pb::AlarmType::Corrupt);
    alarm.is_some_and(|alarm| alarm.action() == pb::alarm_request::AlarmAction::Activate)
}

fn record(record: &Record) -> Result<KeyValue, Violation> {
    KeyValue::decode(record.clone())
        .map_err(|error| Violation(format!("a record does not decode: {error}")))
}
