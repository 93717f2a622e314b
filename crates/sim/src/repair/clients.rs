//! Clients that put keys which are never put again, and the checks that hold all the time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use node::{Answer, Completion, Event, Proposal, Stop, Token};
use prost::Message as _;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RangeRequest, RequestHeader};
use proto::mvccpb::KeyValue;
use proto::raftpb::{self, MessageType};
use storage::datadir::DataDir;
use storage::{LogPosition, OpenMode, wal};

use crate::check::{Violation, check};
use crate::cluster::{Member, Process};
use crate::recovery::value_of;
use crate::rng::Rng;
use crate::rounds::Clients;

/// The tokens of the services are below, and that of a snapshot is above.
const FIRST_TOKEN: u64 = 1 << 63;

/// What a client waits for.
#[derive(Debug)]
enum Call {
    Put(Bytes),
    /// With the number of keys that were acknowledged before.
    Read(usize),
}

/// What an id has told others in its newest term.
#[derive(Debug, Default, Clone, Copy)]
struct Promises {
    term: u64,
    vote: u64,
    /// The last index that it has acknowledged to the leader of that term.
    acknowledged: u64,
}

/// What the clients know.
#[derive(Debug)]
pub(crate) struct Ledger {
    acknowledged: Vec<Bytes>,
    calls: BTreeMap<u64, Call>,
    tokens: u64,
    promises: BTreeMap<u64, Promises>,
    /// The members that have answered a read since this was cleared.
    pub(crate) served: BTreeSet<usize>,
    /// The members whose disks may be damaged.
    pub(super) harmed: BTreeSet<usize>,
    rng: Rng,
}

impl Ledger {
    pub(super) fn new(rng: Rng) -> Self {
        let (acknowledged, calls, promises) = Default::default();
        Self {
            acknowledged,
            calls,
            tokens: 0,
            promises,
            served: BTreeSet::new(),
            harmed: BTreeSet::new(),
            rng,
        }
    }

    pub(crate) fn acknowledged(&self) -> usize {
        self.acknowledged.len()
    }

    /// Forgets open calls, and all acknowledged writes but the first `count`.
    pub(crate) fn keep_only(&mut self, count: usize) {
        self.acknowledged.truncate(count);
        self.calls.clear();
    }

    /// Returns a put or a linearizable read for `process`.
    pub(crate) fn call(&mut self, process: &Process) -> Event {
        self.tokens += 1;
        let token = Token(FIRST_TOKEN + self.tokens);
        if self.rng.chance(30) {
            self.calls.insert(token.0, Call::Read(self.acknowledged.len()));
            return Event::Read(vec![token]);
        }
        let (id, key) =
            (process.node.request_ids().next(), Bytes::from(format!("k{}", self.tokens)));
        self.calls.insert(token.0, Call::Put(key.clone()));
        let request = InternalRaftRequest {
            header: Some(RequestHeader { id, ..Default::default() }),
            put: Some(PutRequest { value: value_of(&key), key, ..Default::default() }),
            ..Default::default()
        };
        Event::Propose(vec![Proposal { token, id, data: request.encode_to_vec().into() }])
    }

    /// Checks that the log with which a member has just started keeps all that its id has promised.
    fn check_promises(&self, member: &Member) -> Result<(), Violation> {
        let Some(promised) = self.promises.get(&member.id) else { return Ok(()) };
        let (disk, data_dir) =
            (member.disk.mount(), DataDir::locate(&member.config.data_dir, None));
        let read = wal::newest_snapshot_record(&*disk, data_dir.wal()).and_then(|record| {
            let start = LogPosition::from(&record.unwrap_or_default());
            let applied = wal::AppliedEntries { index: u64::MAX, bytes_max: 0 };
            let (_, log) = wal::inspect(&*disk, data_dir.wal(), start, applied, OpenMode::Read)?;
            Ok((log.hard_state.unwrap_or_default(), start.index + log.entries.len() as u64))
        });
        let (state, last) = read.map_err(|fault| Violation(fault.to_string()))?;
        let is_kept = state.term > promised.term
            || (state.term == promised.term
                && [0, state.vote].contains(&promised.vote)
                && last >= promised.acknowledged);
        check(is_kept, || {
            format!(
                "{:x} has promised {promised:x?}, but has {state:x?} and entries up to {last:#x}",
                member.id
            )
        })
    }

    fn check_read(
        &mut self,
        member: usize,
        process: &Process,
        acknowledged: usize,
    ) -> Result<(), Violation> {
        let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let records = match process.node.reader().range(&all) {
            Ok((_, reply)) => reply.kvs,
            Err(error) => {
                return check(self.is_harmed(member), || format!("{member} cannot read: {error}"));
            }
        };
        let mut found = BTreeSet::new();
        for record in records {
            let KeyValue { key, value, .. } =
                KeyValue::decode(record).map_err(|error| Violation(error.to_string()))?;
            check(value == value_of(&key), || format!("{member} serves a wrong value of {key:?}"))?;
            found.insert(key);
        }
        self.served.insert(member);
        let lost = self.acknowledged[..acknowledged].iter().find(|key| !found.contains(*key));
        check(lost.is_none(), || format!("{member} has lost {lost:?}"))
    }
}

impl Clients for Ledger {
    fn observe(
        &mut self,
        member: usize,
        process: &mut Process,
        completions: Vec<Completion>,
    ) -> Result<(), Violation> {
        for completion in completions {
            match (self.calls.remove(&completion.token.0), &completion.answer) {
                (Some(Call::Put(key)), Answer::Applied(outcome)) if outcome.result.is_ok() => {
                    self.acknowledged.push(key)
                }
                (Some(Call::Read(acknowledged)), Answer::ReadReady) => {
                    self.check_read(member, process, acknowledged)?
                }
                _ if completion.token.0 < FIRST_TOKEN => process.serving.complete(completion),
                _ => {}
            }
        }
        check(process.node.reader().alarms().is_empty(), || format!("{member} knows of an alarm"))
    }

    fn sent(&mut self, message: &raftpb::Message) -> Result<(), Violation> {
        let (vote, acknowledged) = match message.r#type() {
            MessageType::MsgVote => (message.from, 0),
            MessageType::MsgVoteResp if !message.reject => (message.to, 0),
            MessageType::MsgAppResp if !message.reject => (0, message.index),
            _ => return Ok(()),
        };
        let promised = self.promises.entry(message.from).or_default();
        if message.term > promised.term {
            *promised = Promises { term: message.term, ..Promises::default() };
        } else if message.term < promised.term {
            return Ok(());
        }
        check(vote == 0 || [0, vote].contains(&promised.vote), || {
            format!("{:x} votes twice in term {}", message.from, message.term)
        })?;
        (promised.vote, promised.acknowledged) =
            (promised.vote.max(vote), promised.acknowledged.max(acknowledged));
        Ok(())
    }

    fn allows_stop(
        &mut self,
        place: usize,
        member: &mut Member,
        stop: &Stop,
    ) -> Result<bool, Violation> {
        if self.is_harmed(place) {
            member.note_stop(stop)
        } else {
            Ok(matches!(stop, Stop::Promotion))
        }
    }

    fn started(&self, member: &Member) -> Result<(), Violation> {
        self.check_promises(member)
    }

    fn is_harmed(&self, member: usize) -> bool {
        self.harmed.contains(&member)
    }

    fn serve(
        &mut self,
        _member: usize,
        process: &mut Process,
        clock: Duration,
    ) -> Result<Vec<Event>, Violation> {
        let work = process.serving.run(clock, &mut self.rng);
        for job in work.jobs {
            job.run();
        }
        Ok(work.events.into_iter().map(|(_, event)| event).collect())
    }
}
