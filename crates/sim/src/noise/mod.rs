//! A noisy client beside quiet ones. Most seeds run this cluster.
//!
//! The noisy client keeps more calls in flight than the small queues hold, and gives some of them up. There are no faults, so
//! that nothing excuses a failure: every call of a quiet client has to succeed, and its lease has to live.

#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use node::{Completion, Event, Token};
use prost::Message as _;
use proto::etcdserverpb as pb;
use rpc::api::errors;
use rpc::budget::Budget;
use rpc::fair_queue::Bounds;
use rpc::{Caller, Client, Remote};
use service::queues::Sizes;

use crate::check::{Violation, check};
use crate::client::Request;
use crate::cluster::Process;
use crate::history::Trace;
use crate::rng::Rng;
use crate::rounds::{Clients, Rounds};
use crate::runtime::{AskedMember, Job, TaskId};
use crate::serving_thread::{Answer, Asker, ServingThread, serve};

/// Of the quiet clients' leases, in seconds.
const TTL: i64 = 2;
/// Ticks with noise: twice the TTL.
const TICKS: u32 = 40;
/// Ticks in which a cluster has to start, or to answer its last calls.
const TICKS_MAX: u32 = 200;
const CALLS_MAX: usize = 16;
const NOISY_CALLS: usize = 40;

/// What came of the calls of runs.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    /// Calls of quiet clients.
    pub quiet: u64,
    /// Calls of noisy clients that succeeded.
    pub noisy: u64,
    /// Those that were refused.
    pub refused: u64,
}

impl Counts {
    /// Adds those of another run.
    pub fn add(&mut self, more: Self) {
        self.quiet += more.quiet;
        self.noisy += more.noisy;
        self.refused += more.refused;
    }
}

type Cluster<'a> = Rounds<'a, Threads>;

/// Runs the serving threads, and checks the bound on proposals. All clients use one member.
pub(crate) struct Threads {
    rng: Rng,
    log_units: usize,
    proposed: BTreeSet<Token>,
    /// Requests on their way to another member, with their senders.
    asked: Vec<(usize, AskedMember)>,
}

/// Repeats one request, one call at a time.
struct Sender {
    caller: Caller,
    request: Request,
    is_noisy: bool,
    open: Option<OpenCall>,
}

pub(crate) struct OpenCall {
    task: TaskId,
    pub(crate) answer: Rc<RefCell<Option<Answer>>>,
}

/// Runs the cluster of a seed.
pub fn run(seed: u64, trace: &mut Trace) -> Result<Counts, Violation> {
    let mut rng = Rng::new(seed).fork(10);
    let [log, thread, forwarded] = [[4, 8], [1, 64], [4, 8]]
        .map(|units| Bounds { calls_max: CALLS_MAX, ..Bounds::of(rng.pick(&units)) });
    let size = rng.pick(&[1, 3, 3]);
    let mut cluster = start(seed, size, Sizes { log, thread, forwarded }, trace)?;
    let member = rng.index(size);
    for id in 1..=3 {
        let grant = Request::Grant(pb::LeaseGrantRequest { id, ttl: TTL });
        OpenCall::begin(&cluster.process(member)?.serving, &caller(2), &grant);
    }
    (0..5).try_for_each(|_| cluster.tick())?;
    let (mut senders, mut counts) = (senders(&mut rng), Counts::default());
    let gives_up_percent = rng.pick(&[0, 10, 100]);
    for tick in 0..TICKS + TICKS_MAX {
        let serving = &cluster.process(member)?.serving;
        for sender in &mut senders {
            sender.check(&mut counts)?;
            let gives_up = sender.is_noisy && rng.chance(gives_up_percent);
            if let Some(open) = sender.open.take_if(|_| gives_up) {
                serving.cancel(open.task);
            }
            if sender.open.is_none() && tick < TICKS {
                sender.open = Some(OpenCall::begin(serving, &sender.caller, &sender.request));
            }
        }
        if senders.iter().all(|sender| sender.open.is_none()) {
            return Ok(counts);
        }
        cluster.note(|| format!("noise at {member}: {counts:?}"));
        cluster.tick()?;
    }
    Err(Violation::new("calls still wait long after the noise"))
}

/// Starts a cluster in which only queues refuse calls.
fn start(
    seed: u64,
    size: usize,
    sizes: Sizes,
    trace: &mut Trace,
) -> Result<Cluster<'_>, Violation> {
    let threads = Threads::new(Rng::new(seed).fork(11), sizes.log.units);
    let mut cluster = Cluster::new(seed, size, threads, trace);
    cluster.note(|| format!("noise on {size} members, {sizes:?}"));
    cluster.loses_messages = false;
    let settings = &mut cluster.settings;
    (settings.queues, settings.rejected_permille, settings.corruption) = (sizes, 0, None);
    settings.options.v2 = false;
    for member in 0..size {
        let config = &mut cluster.members[member].config;
        (config.proposals, config.snapshots) = Default::default();
        config.backend.commit_interval = Duration::from_secs(2);
        cluster.start(member)?;
    }
    for _ in 0..TICKS_MAX {
        cluster.tick()?;
        let mut processes = cluster.members.iter().flat_map(|member| &member.process);
        if processes.all(|process| process.node.status().is_announced()) {
            return Ok(cluster);
        }
    }
    Err(Violation::new("a cluster without faults does not start"))
}

fn senders(rng: &mut Rng) -> Vec<Sender> {
    let renew = |id| Request::KeepAlive(pb::LeaseKeepAliveRequest { id });
    let get = Request::Range(pb::RangeRequest { key: "k".into(), ..Default::default() });
    let times = Request::TimeToLive(pb::LeaseTimeToLiveRequest { id: 3, keys: false });
    let kinds = [put(0), get, times, renew(3)];
    let floods = [rng.index(4), rng.index(4)].map(|kind| (caller(1), &kinds[kind]));
    let mut senders = Vec::new();
    let mut add = |caller: &Caller, request: &Request, is_noisy| {
        senders.push(Sender {
            caller: caller.clone(),
            request: request.clone(),
            is_noisy,
            open: None,
        });
    };
    for (caller, request) in floods.iter().cycle().take(NOISY_CALLS) {
        add(caller, request, true);
    }
    // Other calls do not even harm the lease of their own connection.
    if !matches!(floods[0].1, Request::KeepAlive(_)) {
        add(&floods[0].0, &renew(3), false);
    }
    // The first one has the noisy client's address.
    for host in [1, 2] {
        let quiet = caller(host);
        for request in [&kinds[0], &kinds[1], &kinds[2], &renew(host.into())] {
            add(&quiet, request, false);
        }
    }
    senders
}

fn put(bytes: usize) -> Request {
    Request::Put(pb::PutRequest {
        key: "k".into(),
        value: vec![0; bytes].into(),
        ..Default::default()
    })
}

/// Returns a caller on a new connection.
pub(crate) fn caller(host: u8) -> Caller {
    let (remote, budget) = (Remote::tcp(([192, 0, 2, host], 1).into()), Budget::new(1 << 30));
    Caller::new(Client::new(remote, budget.clone(), budget), false, None)
}

impl OpenCall {
    pub(crate) fn begin(serving: &ServingThread, caller: &Caller, request: &Request) -> Self {
        let answer = Rc::new(RefCell::new(None));
        let (own, caller, (method, message)) =
            (Rc::clone(&answer), caller.clone(), request.encode());
        let task = serving.start(0, |services| async move {
            own.replace(Some(serve(&services, &caller, method, message).await));
        });
        Self { task, answer }
    }
}

impl Sender {
    /// Checks and counts the answer, if there is one.
    fn check(&mut self, counts: &mut Counts) -> Result<(), Violation> {
        let Some(answer) = self.open.as_ref().and_then(|open| open.answer.take()) else {
            return Ok(());
        };
        self.open = None;
        let Self { request, is_noisy, .. } = &*self;
        let refusal = match request {
            Request::KeepAlive(_) => errors::resumable(errors::TOO_MANY_REQUESTS),
            _ => errors::TOO_MANY_REQUESTS,
        };
        match answer {
            Ok(_) if *is_noisy => counts.noisy += 1,
            Err(status) if *is_noisy && status == refusal => counts.refused += 1,
            Err(status) => {
                return Err(Violation(format!("beside noise, {request:?} fails: {status}")));
            }
            Ok(message) => {
                counts.quiet += 1;
                let is_kept = !matches!(request, Request::KeepAlive(_))
                    || pb::LeaseKeepAliveResponse::decode(message).is_ok_and(|it| it.ttl == TTL);
                check(is_kept, || format!("beside noise, the lease of {request:?} is lost"))?;
            }
        }
        Ok(())
    }
}

impl Threads {
    pub(crate) fn new(rng: Rng, log_units: usize) -> Self {
        Self { rng, log_units, proposed: BTreeSet::new(), asked: Vec::new() }
    }
}

impl Clients for Threads {
    fn observe(
        &mut self,
        _member: usize,
        process: &mut Process,
        completions: Vec<Completion>,
    ) -> Result<(), Violation> {
        for completion in completions {
            if matches!(completion.answer, node::Answer::Applied(_)) {
                self.proposed.remove(&completion.token);
            }
            process.serving.complete(completion);
        }
        Ok(())
    }

    fn serve(
        &mut self,
        member: usize,
        process: &mut Process,
        clock: Duration,
    ) -> Result<Vec<Event>, Violation> {
        let id = process.node.status().member();
        for (member, asked) in self.asked.extract_if(.., |(_, asked)| asked.member == id) {
            process.serving.serve_member(asked.request, Asker { member, reply: asked.reply });
        }
        let mut events = Vec::new();
        // A round is long: the thread finishes its work.
        loop {
            let work = process.serving.run(clock, &mut self.rng);
            work.jobs.into_iter().for_each(Job::run);
            self.asked.extend(work.member_requests.into_iter().map(|asked| (member, asked)));
            for (asker, answer) in work.member_answers {
                drop(asker.reply.send(answer));
            }
            events.extend(work.events.into_iter().map(|(_, event)| event));
            if !process.serving.has_work() {
                break;
            }
        }
        for event in &events {
            if let Event::Propose(proposals) = event {
                self.proposed.extend(proposals.iter().map(|proposal| proposal.token));
            }
        }
        let count = self.proposed.len();
        check(count <= self.log_units, || format!("{count} proposals are in flight"))?;
        Ok(events)
    }
}
