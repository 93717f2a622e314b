//! A cluster with clients that put keys which are never put again.
//!
//! Checked all the time: a member votes only within its history, and a read returns all keys that were
//! acknowledged in the member's history and no key of another one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use node::{Answer, Completion, Event, Proposal, Token};
use prost::Message as _;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RangeRequest, RequestHeader};
use proto::mvccpb::KeyValue;

use crate::check::{Violation, check};
use crate::cluster::{Member, Process};
use crate::disk::SimDisk;
use crate::rng::Rng;
use crate::rounds::{Clients, Rounds};

/// Ticks for which clients go on after all members have served them: longer than a commit interval.
const SERVING_TICKS: u32 = 25;

/// Ticks in which members have to serve.
const TICKS_MAX: u32 = 600;

pub(super) type Keys = BTreeSet<Bytes>;

/// The keys of one cluster, from its beginning or its restore on.
#[derive(Debug, Default)]
struct History {
    proposed: Keys,
    acknowledged: Keys,
}

/// What a client waits for.
#[derive(Debug)]
enum Call {
    Put(Bytes),
    /// With the keys that were acknowledged before.
    Read(Keys),
}

pub(super) type Cluster<'a> = Rounds<'a, Ledger>;

/// What the clients know.
#[derive(Debug)]
pub(super) struct Ledger {
    /// For each member, the position in `histories` of what is on its disk.
    history_of: Vec<usize>,
    histories: Vec<History>,
    calls: BTreeMap<u64, Call>,
    tokens: u64,
    /// The members that have answered a put and those that have answered a read, since `serve` began.
    served: [BTreeSet<usize>; 2],
}

impl Cluster<'_> {
    /// Gives `members` empty disks, for a new history that begins with `keys`.
    pub(super) fn begin_history(&mut self, members: &[usize], keys: Keys) {
        self.note(|| format!("a new history on {members:?}"));
        for &member in members {
            self.end(member);
            self.members[member].disk = SimDisk::default();
            self.clients.history_of[member] = self.clients.histories.len();
        }
        self.clients.histories.push(History { proposed: keys.clone(), acknowledged: keys });
    }

    /// Starts `members`, and runs until each has served clients for a while.
    pub(super) fn serve(&mut self, members: &[usize]) -> Result<(), Violation> {
        members.iter().try_for_each(|member| self.start(*member))?;
        self.clients.calls.clear();
        self.clients.served = Default::default();
        self.have_snapshot.clear();
        let mut ticks_left = SERVING_TICKS;
        for _ in 0..TICKS_MAX {
            self.call()?;
            self.tick()?;
            let have_served = self
                .clients
                .served
                .iter()
                .all(|served| members.iter().all(|it| served.contains(it)));
            ticks_left -= u32::from(have_served);
            if ticks_left == 0 {
                return Ok(());
            }
        }
        Err(Violation(format!(
            "of {members:?}, only {:?} serve puts and reads",
            self.clients.served
        )))
    }

    /// Checks that `members` have no leader, and have served no client since `serve` began.
    pub(super) fn check_excluded(&mut self, members: &[usize]) -> Result<(), Violation> {
        members.iter().try_for_each(|&member| {
            let has_served = self.clients.served.iter().any(|served| served.contains(&member));
            let has_leader = self.process(member)?.node.status().leader() != 0;
            check(!has_served && !has_leader, || format!("{member} takes part in another history"))
        })
    }

    /// Returns the leader of the highest term, and that term.
    pub(super) fn leader(&self) -> Option<(usize, u64)> {
        let status =
            |(member, it): (usize, &Member)| Some((member, it.process.as_ref()?.node.status()));
        let leaders =
            self.members.iter().enumerate().filter_map(status).filter(|(_, it)| it.is_leader());
        leaders.map(|(member, status)| (member, status.term())).max_by_key(|(_, term)| *term)
    }

    pub(super) fn follower(&self, members: &[usize]) -> Result<usize, Violation> {
        let leader = self.leader().map(|(leader, _)| leader);
        members
            .iter()
            .copied()
            .find(|it| Some(*it) != leader)
            .ok_or_else(|| Violation::new("no follower"))
    }

    /// Returns a snapshot of a member, and its keys.
    pub(super) fn snapshot(
        &mut self,
        member: usize,
    ) -> Result<(machine::Snapshot, Keys), Violation> {
        for _ in 0..TICKS_MAX {
            let node = &self.process(member)?.node;
            if node.reader().durable_index() == node.status().applied_index() {
                let snapshot =
                    node.reader().snapshot().map_err(|error| Violation(error.to_string()))?;
                return Ok((snapshot, keys(self.process(member)?)?));
            }
            self.tick()?;
        }
        Err(Violation::new("what is applied never becomes durable"))
    }

    /// Sends a put or a read to a random member.
    fn call(&mut self) -> Result<(), Violation> {
        let member = self.rng.index(self.members.len());
        let Some(process) = &self.members[member].process else { return Ok(()) };
        let history = &mut self.clients.histories[self.clients.history_of[member]];
        self.clients.tokens += 1;
        let token = Token(self.clients.tokens);
        if self.rng.chance(50) {
            self.clients.calls.insert(token.0, Call::Read(history.acknowledged.clone()));
            return self.give(member, Event::Read(vec![token]));
        }
        let (id, key) = (process.node.request_ids().next(), Bytes::from(format!("k{}", token.0)));
        history.proposed.insert(key.clone());
        self.clients.calls.insert(token.0, Call::Put(key.clone()));
        let request = InternalRaftRequest {
            header: Some(RequestHeader { id, ..Default::default() }),
            put: Some(PutRequest { value: value_of(&key), key, ..Default::default() }),
            ..Default::default()
        };
        self.give(
            member,
            Event::Propose(vec![Proposal { token, id, data: request.encode_to_vec().into() }]),
        )
    }
}

impl Clients for Ledger {
    fn observe(
        &mut self,
        member: usize,
        process: &mut Process,
        completions: Vec<Completion>,
    ) -> Result<(), Violation> {
        completions
            .into_iter()
            .try_for_each(|completion| self.complete(member, process, completion))
    }

    fn check_vote(&self, from: usize, to: usize) -> Result<(), Violation> {
        let is_within = self.history_of[from] == self.history_of[to];
        check(is_within, || format!("{from} votes for {to} of another history"))
    }
}

impl Ledger {
    /// Begins with one history on `size` members.
    pub(super) fn new(size: usize) -> Self {
        let (history_of, histories) = (vec![0; size], vec![History::default()]);
        Self {
            history_of,
            histories,
            calls: BTreeMap::new(),
            tokens: 0,
            served: Default::default(),
        }
    }

    fn complete(
        &mut self,
        member: usize,
        process: &Process,
        completion: Completion,
    ) -> Result<(), Violation> {
        let Completion { token, answer } = completion;
        let history = self.history_of[member];
        match (self.calls.remove(&token.0), answer) {
            (Some(Call::Put(key)), Answer::Applied(outcome)) if outcome.result.is_ok() => {
                self.served[0].insert(member);
                self.histories[history].acknowledged.insert(key);
            }
            (Some(Call::Read(acknowledged)), Answer::ReadReady) => {
                self.served[1].insert(member);
                let found = keys(process)?;
                let lost = acknowledged.difference(&found).next();
                check(lost.is_none(), || format!("{member} has lost {lost:?}"))?;
                let foreign = found.difference(&self.histories[history].proposed).next();
                check(foreign.is_none(), || {
                    format!("{member} has {foreign:?} of another history")
                })?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// Returns the value of a key: random, so that it is stored as it is, and so long that a few fill a page.
pub(crate) fn value_of(key: &[u8]) -> Bytes {
    let mut rng = Rng::new(crc32c::crc32c(key).into());
    (0..100).flat_map(|_| rng.word().to_le_bytes()).collect()
}

fn keys(process: &Process) -> Result<Keys, Violation> {
    let all = RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        keys_only: true,
        ..Default::default()
    };
    let found = process.node.reader().range(&all);
    let (_, reply) = found.map_err(|error| Violation(error.to_string()))?;
    let keys = reply.kvs.into_iter().map(|record| KeyValue::decode(record).map(|it| it.key));
    keys.collect::<Result<_, _>>().map_err(|error| Violation(error.to_string()))
}
