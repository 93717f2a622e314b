//! A run: all events of the members of a cluster and their clients, one after the other, determined
//! by a seed.
//!
//! A run has three phases. First, clients send requests, and faults are injected, each followed by
//! a restart. Then there are no more requests and faults, until everything must have been answered,
//! delivered and expired, and everything is checked. Finally all members restart, in some runs one
//! of them on a disk with flipped bits; what they return must still be correct, or a fault.

mod clients;
mod liveness;
mod membership;
mod network;
mod phases;
mod processes;
mod repeats;
mod serving;
mod sessions;
mod sites;
pub(crate) mod snapshots;
#[cfg(test)]
mod tests;
mod v2;
mod watchers;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use machine::BackendDone;
use machine::membership::initial_member_id;
use node::{Bootstrap, Event, LogRead, Token};
use proto::raftpb;
use service::runtime::MemberRequest;

use self::liveness::Liveness;
use self::network::Links;
use self::repeats::Senders;
use self::snapshots::{Installing, Transfer};

use crate::check::{Checker, Violation};
use crate::client::Request;
use crate::client::session::Session;
use crate::client::v2::Workload as V2Workload;
use crate::client::watch::WatchClient;
use crate::cluster::{Member, Process};
use crate::event_queue::EventQueue;
use crate::history::{Counts, History, Trace};
use crate::lasting::Plan;
use crate::rng::{Rng, mix};
use crate::runtime::{Job, MemberResult};
use crate::scenario::{Hang, Scenario, TTL_MIN};
use crate::serving_thread::Asker;
use crate::workload::Workload;

/// Longest simulated time of a run.
const RUN_MAX: Duration = Duration::from_mins(10);

/// A future event.
#[derive(Debug)]
enum Due {
    /// A step of a member's process, dropped if that process is gone.
    In {
        member: usize,
        life: u32,
        step: Step,
    },
    Start {
        member: usize,
    },
    Client {
        client: usize,
    },
    /// A client sends a request again.
    Repeat {
        client: usize,
        request: Box<Request>,
    },
    /// The same as `Client` for a client of the v2 API.
    V2 {
        client: usize,
    },
    /// The client of a watch stream looks for a member.
    Home {
        place: usize,
    },
    Message {
        from: usize,
        to: usize,
        /// For a proposal, how often the connections to `to` had ended when it was sent.
        connection: Option<u32>,
        bytes: Bytes,
    },
    Snapshot {
        to: usize,
        transfer: Box<Transfer>,
    },
    /// A client does not wait any longer for a call.
    Deadline {
        call: u64,
    },
    /// A request of a member's services to another member.
    MemberRequest {
        to: usize,
        request: MemberRequest,
        asker: Asker,
    },
    MemberAnswer {
        asker: Asker,
        answer: MemberResult,
    },
    Fault,
    /// A lasting fault begins, or its consequences are checked.
    Liveness,
    Quiesce,
    /// The quiet phase ends: check everything, and restart all members.
    LastStart,
    /// Check everything for the last time.
    End,
}

/// A step of a process.
#[derive(Debug)]
enum Step {
    /// A client renews a lease here, and goes on until this time.
    Renew(Duration),
    Tick,
    Turn,
    WalWrite,
    WalSync,
    LogRead(LogRead),
    Backend,
    BackendDone(BackendDone),
    /// The node thread receives an event.
    Arrive(Event),
    SendCommit,
    /// The serving thread runs.
    Serve,
    /// A timer of the serving thread expires.
    Timer,
    /// A blocking thread works for the serving thread.
    Work(Job),
    /// A client reads its watch stream.
    Read(usize),
    /// A client sends a request on its watch stream.
    Request(usize),
    MakeSnapshot {
        to: usize,
        message: Box<raftpb::Message>,
    },
    StoreSnapshot(Box<Transfer>),
    PrepareSnapshot(Box<Transfer>, Box<node::IncomingSnapshot>),
}

impl Step {
    /// Returns whether the step waits for as long as `hang` lasts.
    fn is_blocked_by(&self, hang: Hang) -> bool {
        match self {
            Self::WalWrite | Self::WalSync => hang != Hang::Backend,
            Self::Backend | Self::StoreSnapshot(_) => hang != Hang::Wal,
            Self::LogRead(_) | Self::Work(_) | Self::MakeSnapshot { .. } => {
                hang == Hang::Everything
            }
            _ => false,
        }
    }
}

/// The phase of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Work,
    Quiesce,
    LastStart,
    Over,
}

/// The results of a run.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Summary {
    /// Number of requests by result.
    pub counts: Counts,
    /// Number of processes ended by a fault.
    pub faults: u32,
    /// Those of them between two slices of an entry.
    pub crashes_within_entries: u32,
    /// Number of starts that failed because of a fault.
    pub failed_starts: u32,
    /// The last revision.
    pub revision: i64,
    /// Number of log entries.
    pub entries: u64,
    /// Number of events received by watchers.
    pub events: u64,
    /// Number of leaders' snapshots that were installed.
    pub installed: u64,
    /// Number of entries that leaders have read from their logs for followers.
    pub read_back: u64,
    /// The last term.
    pub term: u64,
    /// Number of all members, former ones included.
    pub members: u64,
    /// Simulated time.
    pub time: Duration,
    /// Set if bits were flipped: whether a fault reported it.
    pub damage_found: Option<bool>,
    /// What came of the calls in the cluster with authentication.
    pub auth: crate::auth::Counts,
    /// What came of the calls in the cluster with a noisy client.
    pub noise: crate::noise::Counts,
    /// What was checked in the cluster with limits.
    pub tenants: crate::tenants::Counts,
    /// What members have repaired, in a seed with damage.
    pub repairs: crate::repair::Counts,
    /// In a drill with sites.
    pub sites: crate::sites::Counts,
}

/// Clients that send requests.
#[derive(Debug)]
struct Clients {
    workload: Workload,
    sessions: Vec<Session>,
    v2: v2::Clients,
    /// Who has had their writes.
    senders: Senders,
}

/// Clients with watch streams.
#[derive(Debug)]
struct Watches {
    clients: Vec<WatchClient>,
    /// For each of them the member that serves it, and that member's life.
    homes: Vec<Option<(usize, u32)>>,
}

/// Snapshots that followers install.
#[derive(Debug, Default)]
struct Installs {
    count: u64,
    in_progress: BTreeMap<Token, Installing>,
}

/// Membership changes.
#[derive(Debug, Default)]
struct MembershipChanges {
    /// Those that are still to be requested.
    left: u32,
    /// Removals that were requested and may still take effect: call to member.
    removals: BTreeMap<u64, u64>,
    /// Promotions and additions of voters that may still take effect: call to member, 0 if its id is
    /// not known.
    promotions: BTreeMap<u64, u64>,
}

/// Members with faulty disks.
#[derive(Debug, Default)]
struct FaultyDisks {
    /// The member whose disk has flipped bits.
    damaged: Option<usize>,
    /// The member whose disk is full, or will be soon.
    full: Option<usize>,
}

/// How far the run is.
#[derive(Debug)]
struct Schedule {
    phase: Phase,
    requests_made: u64,
    /// The revision at the last check whether all work is done.
    last_revision: i64,
    /// When clients sent their last requests.
    quiet_since: Duration,
}

/// The members, clients, network and checkers of a run; see the module's documentation.
#[derive(Debug)]
pub struct World {
    queue: EventQueue<Due>,
    rng: Rng,
    scenario: Scenario,
    members: Vec<Member>,
    checker: Checker,
    history: History,
    clients: Clients,
    watches: Watches,
    links: Links,
    installs: Installs,
    changes: MembershipChanges,
    disks: FaultyDisks,
    liveness: Option<Liveness>,
    schedule: Schedule,
    summary: Summary,
    /// The trace of the run.
    pub trace: Trace,
}

impl World {
    /// Makes the world of `seed`. The trace is recorded if `keeps_trace` is set.
    pub fn new(seed: u64, keeps_trace: bool) -> Self {
        let plan = Plan::of(seed);
        let scenario = match &plan {
            Some(plan) => plan.adapt(Scenario::new(seed)),
            None if crate::sites::is_in(seed) => crate::sites::scenario(seed),
            None => Scenario::new(seed),
        };
        Self {
            liveness: plan.map(Liveness::new),
            ..Self::with_scenario(seed, scenario, keeps_trace)
        }
    }

    fn with_scenario(seed: u64, scenario: Scenario, keeps_trace: bool) -> Self {
        let rng = Rng::new(seed).fork(2);
        let members: Vec<Member> = scenario
            .configs
            .iter()
            .zip(&scenario.drifts)
            .map(|(config, drift)| Member::new(id_of(config), config.clone(), *drift))
            .collect();
        let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
        Self {
            queue: EventQueue::default(),
            clients: Clients {
                workload: Workload::new(rng.fork(3), scenario.serving.options.v2),
                sessions: (0..scenario.sessions).map(|_| Session::default()).collect(),
                v2: v2::Clients::new(V2Workload::new(rng.fork(4)), scenario.v2.waits),
                senders: Senders::default(),
            },
            rng,
            checker: Checker::new(&ids, TTL_MIN),
            members,
            history: History::default(),
            watches: Watches {
                clients: (0..scenario.streams).map(|_| WatchClient::default()).collect(),
                homes: vec![None; scenario.streams],
            },
            links: Links::default(),
            installs: Installs::default(),
            changes: MembershipChanges { left: scenario.changes, ..Default::default() },
            disks: FaultyDisks::default(),
            liveness: None,
            schedule: Schedule {
                phase: Phase::Work,
                requests_made: 0,
                last_revision: 0,
                quiet_since: Duration::ZERO,
            },
            summary: Summary::default(),
            trace: Trace::new(keeps_trace),
            scenario,
        }
    }

    /// Runs the world to its end.
    pub fn run(&mut self) -> Result<Summary, Violation> {
        self.trace.line(Duration::ZERO, || self.scenario.description());
        for member in 0..self.members.len() {
            self.queue.after(Duration::ZERO, Due::Start { member });
        }
        // Behind the ordinary ones are those that change the membership, then the sessions.
        let sessions = self.clients.sessions.len();
        for client in 0..self.scenario.clients + self.scenario.admins + sessions {
            let pause = self.pause();
            self.queue.after(pause, Due::Client { client });
        }
        for client in 0..self.scenario.v2.clients + self.scenario.v2.waits {
            let pause = self.pause();
            self.queue.after(pause, Due::V2 { client });
        }
        for place in 0..self.watches.clients.len() {
            self.queue.after(Duration::ZERO, Due::Home { place });
        }
        self.queue.after(Duration::ZERO, Due::Liveness);
        while self.schedule.phase != Phase::Over {
            let Some(due) = self.queue.take_next() else {
                return Err(Violation::new("nothing happens any more"));
            };
            if self.queue.now() > RUN_MAX {
                return Err(Violation::new("the run does not come to an end"));
            }
            self.handle(due)?;
        }
        let summary = &mut self.summary;
        summary.counts = self.history.counts;
        summary.revision = self.checker.model().stand().revision;
        summary.entries = self.checker.model().applied();
        summary.events = self.watches.clients.iter().map(|client| client.events).sum();
        summary.time = self.queue.now();
        summary.members = self.members.len() as u64;
        Ok(summary.clone())
    }

    /// Returns a checksum of everything that the members have written to their disks.
    pub fn disk_digest(&self) -> u64 {
        let digests = self.members.iter().map(|member| member.disk.digest());
        digests.fold(0, |sum, digest| mix(sum ^ digest))
    }

    fn pause(&mut self) -> Duration {
        self.rng.micros(1..self.scenario.pause_max)
    }

    /// Draws the duration of a member's disk job.
    fn disk_pause_of(&mut self, member: usize) -> Duration {
        let pause = self.rng.micros(1..self.scenario.disk_pause_max);
        if self.queue.now() < self.members[member].slow_until {
            pause + self.rng.micros(100_000..1_500_000)
        } else {
            pause + self.lasting_disk_pause(member)
        }
    }

    fn is_working(&self) -> bool {
        self.schedule.phase == Phase::Work
    }

    /// Returns a random member that runs.
    fn running(&mut self) -> Option<usize> {
        let running: Vec<usize> = (0..self.members.len())
            .filter(|member| self.members[*member].process.is_some())
            .collect();
        if running.is_empty() { None } else { Some(self.rng.pick(&running)) }
    }

    /// Returns a member that considers itself the leader.
    fn leader(&self) -> Option<usize> {
        let leads = |process: &Process| process.node.status().is_leader();
        self.members.iter().position(|member| member.process.as_ref().is_some_and(leads))
    }

    fn handle(&mut self, due: Due) -> Result<(), Violation> {
        match due {
            Due::In { member, life, step } => {
                let Member { paused_until, hung, .. } = self.members[member];
                let hung = hung.filter(|(hang, _)| step.is_blocked_by(*hang));
                let until = hung.map_or(paused_until, |(_, until)| until.max(paused_until));
                let rest = until.saturating_sub(self.queue.now());
                if rest > Duration::ZERO {
                    self.queue.after(rest, Due::In { member, life, step });
                    return Ok(());
                }
                if self.members[member].life == life && self.members[member].process.is_some() {
                    self.step(member, step)?;
                    self.see_to_power(member);
                }
                Ok(())
            }
            Due::Start { member } => self.start(member),
            Due::Client { client } => {
                self.client(client);
                Ok(())
            }
            Due::Repeat { client, request } => {
                self.repeat(client, request);
                Ok(())
            }
            Due::V2 { client } => {
                self.client_v2(client);
                Ok(())
            }
            Due::Home { place } => {
                self.find_home(place);
                Ok(())
            }
            Due::Message { from, to, connection, bytes } => {
                self.message(from, to, connection, bytes)
            }
            Due::Snapshot { to, transfer } => {
                self.receive(to, transfer);
                Ok(())
            }
            Due::Deadline { call } => {
                self.give_up(call);
                Ok(())
            }
            Due::MemberRequest { to, request, asker } => {
                self.serve_member(to, request, asker);
                Ok(())
            }
            Due::MemberAnswer { asker, answer } => {
                self.answer_member(asker, answer);
                Ok(())
            }
            Due::Fault => {
                self.inject_fault();
                Ok(())
            }
            Due::Liveness => self.tick_liveness(),
            Due::Quiesce => {
                self.quiesce();
                Ok(())
            }
            Due::LastStart => self.last_start(),
            Due::End => self.end(),
        }
    }

    fn soon(&mut self, member: usize, delay: Duration, step: Step) {
        let life = self.members[member].life;
        self.queue.after(delay, Due::In { member, life, step });
    }

    fn process(&mut self, member: usize) -> Option<&mut Process> {
        self.members[member].process.as_mut()
    }
}

/// Returns the id of an initial member.
fn id_of(config: &node::Config) -> u64 {
    let Bootstrap { members, cluster_token, .. } = &config.bootstrap;
    let urls = members.iter().find(|member| member.name == config.name);
    initial_member_id(urls.map_or(&[], |member| &member.peer_urls[..]), cluster_token)
}
