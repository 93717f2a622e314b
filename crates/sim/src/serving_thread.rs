//! The thread of a process that serves clients: services of the crate `service`, connected with the node.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use machine::{EventBatch, Reader};
use node::{Completion, Event, Failure, Node};
use rpc::Caller;
use rpc::api::method::{Kind, Method};
use rpc::api::status::Status;
use rpc::budget::Budget;
use service::peer_activity::PeerActivity;
use service::queues::{Queues, Sizes};
use service::runtime::{MemberError, MemberRequest};
use service::services::Delivery;
use service::stats::Stats;
use service::worker_pool::LongWork;
use service::{MemberHandles, Options, Services, ThreadRole, corruption};

use crate::client::connection::Connection;
use crate::client::v2;
use crate::rng::Rng;
use crate::runtime::{AskedMember, Job, MemberResult, SimRuntime, TaskId};

/// Number of threads for long work.
const LONG_THREADS: usize = 2;

/// Runs that end although tasks are ready, in percent: other threads continue in between.
const SHORT_RUNS_PERCENT: u64 = 20;

/// The result of an RPC.
pub type Answer = Result<Bytes, Status>;

/// How a serving thread works.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Limits of the services.
    pub options: Options,
    /// Sizes of their queues.
    pub queues: Sizes,
    /// Maximum number of undelivered event batches. Further ones are dropped, and read from
    /// history.
    pub batches_max: usize,
    /// Batches of requests for which the node has no space, per thousand.
    pub rejected_permille: u64,
    /// When a leader compares the members' data.
    pub corruption: Option<corruption::Settings>,
}

/// A serving thread.
#[derive(Debug)]
pub struct ServingThread {
    runtime: SimRuntime,
    services: Services,
    delivery: Delivery,
    batches_max: usize,
    rejected_permille: u64,
    answers: Rc<RefCell<Answers>>,
    /// Blocking jobs that wait in the world's queue.
    pub queued_jobs: usize,
    /// Whether it will run soon.
    pub is_due: bool,
    /// The next timer for which it will run, by the clock of the process.
    pub timer: Option<Duration>,
    /// Which other members are connected.
    pub peers: Arc<PeerActivity>,
}

/// What the services have answered.
#[derive(Debug, Default)]
struct Answers {
    calls: Vec<(u64, Answer)>,
    v2: Vec<(u64, v2::Answer)>,
    members: Vec<(Asker, MemberResult)>,
}

/// The process that waits for another member's answer.
#[derive(Debug)]
pub struct Asker {
    /// Its position.
    pub member: usize,
    /// Takes the answer.
    pub reply: oneshot::Sender<MemberResult>,
}

/// What a thread has for the world after it has run.
#[derive(Debug, Default)]
pub struct Work {
    /// For the node, with the calls that need them.
    pub events: Vec<(Option<u64>, Event)>,
    /// For blocking threads.
    pub jobs: Vec<Job>,
    /// For other members.
    pub member_requests: Vec<AskedMember>,
    /// Answers to clients.
    pub answers: Vec<(u64, Answer)>,
    /// Answers to clients of the v2 API.
    pub answers_v2: Vec<(u64, v2::Answer)>,
    /// Answers to other members.
    pub member_answers: Vec<(Asker, MemberResult)>,
}

impl ServingThread {
    /// Starts the thread of a process that begins `unix_start` after 1970-01-01.
    pub fn new(node: &Node, settings: &Settings, rng: Rng, unix_start: Duration) -> Self {
        let peers = Arc::<PeerActivity>::default();
        let member = MemberHandles {
            reader: node.reader(),
            status: node.status(),
            ids: node.request_ids(),
            peers: Arc::clone(&peers),
            long_work: LongWork::new(LONG_THREADS),
            hashes: Arc::default(),
            pressure: Arc::default(),
            inspection: Arc::default(),
            audit: None,
        };
        let responses = Budget::fair(u32::MAX as usize);
        let queues = Arc::new(Queues::new(1, settings.queues));
        let options = Arc::new(Options { responses, queues, ..settings.options.clone() });
        let runtime = SimRuntime::new(rng, unix_start);
        let stats = Arc::new(Stats::new(1));
        let services = Services::new(0, member, options, stats, Rc::new(runtime.clone()));
        services.start_tasks(ThreadRole::Clients);
        if let Some(corruption) = settings.corruption {
            services.start_tasks(ThreadRole::Peers(corruption));
        }
        Self {
            runtime,
            services,
            delivery: Delivery::default(),
            batches_max: settings.batches_max,
            rejected_permille: settings.rejected_permille,
            answers: Rc::default(),
            queued_jobs: 0,
            is_due: false,
            timer: None,
            peers,
        }
    }

    /// Returns its services.
    pub fn services(&self) -> &Services {
        &self.services
    }

    /// Returns the queues of the member.
    pub fn queues(&self) -> &Queues {
        &self.services.options().queues
    }

    /// Returns the reader of the store.
    pub fn reader(&self) -> &Reader {
        self.services.reader()
    }

    /// Returns whether the member is a learner, which serves few methods.
    pub fn is_learner(&self) -> bool {
        self.services.status().is_plain_learner()
    }

    /// Returns how many reads have failed because of the member's disk.
    pub fn read_faults(&self) -> u64 {
        self.services.stats().read_faults.load(Ordering::Relaxed)
    }

    /// Begins to serve a call.
    pub fn call(&self, call: u64, caller: Caller, method: Method, message: Bytes) -> TaskId {
        let (services, answers) = (self.services.clone(), Rc::clone(&self.answers));
        let serving = async move {
            let answer = serve(&services, &caller, method, message).await;
            answers.borrow_mut().calls.push((call, answer));
        };
        self.runtime.start(Some(call), Box::pin(serving))
    }

    /// Begins to serve a call of the v2 API.
    pub fn call_v2(&self, call: u64, request: v2::Request) -> TaskId {
        let (services, answers) = (self.services.clone(), Rc::clone(&self.answers));
        let runtime = self.runtime.clone();
        let serving = async move {
            let answer = |answer| answers.borrow_mut().v2.push((call, answer));
            if let Err(error) = request.serve(&services, &runtime, &answer).await {
                answer(v2::Answer::Refused(error));
            }
        };
        self.runtime.start(Some(call), Box::pin(serving))
    }

    /// Begins a call whose task keeps the answer.
    pub fn start<F: Future<Output = ()> + 'static>(
        &self,
        call: u64,
        serve: impl FnOnce(Services) -> F,
    ) -> TaskId {
        self.runtime.start(Some(call), Box::pin(serve(self.services.clone())))
    }

    /// Ends a call whose client has gone away.
    pub fn cancel(&self, task: TaskId) {
        self.runtime.cancel(task);
    }

    /// Begins to serve a watch stream.
    pub fn watch(&self, connection: &Connection, caller: Caller) {
        let (services, mut connection) = (self.services.clone(), connection.clone());
        let serving = async move {
            let requests = connection.clone();
            let end = services.bidi_stream(Method::Watch, &caller, requests, &mut connection).await;
            connection.end(end);
        };
        self.runtime.start(None, Box::pin(serving));
    }

    /// Begins to serve a request of another member.
    pub fn serve_member(&self, request: MemberRequest, asker: Asker) {
        let (services, answers) = (self.services.clone(), Rc::clone(&self.answers));
        let serving = async move {
            let answer = services.member_request(request).await.map_err(MemberError::Refused);
            answers.borrow_mut().members.push((asker, answer));
        };
        self.runtime.start(None, Box::pin(serving));
    }

    /// Adds events, or notes their loss if too many wait.
    pub fn publish(&mut self, batch: Arc<EventBatch>) {
        if !self.runtime.takes_events() {
            return;
        }
        if self.delivery.has_gap || self.delivery.events.len() >= self.batches_max {
            self.delivery.has_gap = true;
        } else {
            self.delivery.events.push(batch);
        }
    }

    /// Notes that there are changes without events.
    pub fn lose_events(&mut self) {
        self.delivery.has_gap |= self.runtime.takes_events();
    }

    /// Adds an answer of the node.
    pub fn complete(&mut self, completion: Completion) {
        self.delivery.completions.push(completion);
    }

    /// Returns whether there is something to do now.
    pub fn has_work(&self) -> bool {
        let Delivery { completions, events, has_gap, .. } = &self.delivery;
        !completions.is_empty() || !events.is_empty() || *has_gap || self.runtime.is_ready()
    }

    /// Returns when the next timer expires, by the clock of the process.
    pub fn next_timer(&self) -> Option<Duration> {
        self.runtime.next_timer()
    }

    /// Delivers what the node has sent, and runs the tasks that are ready at `now`, or some of them.
    pub fn run(&mut self, now: Duration, rng: &mut Rng) -> Work {
        self.runtime.advance(now);
        self.services.deliver(std::mem::take(&mut self.delivery));
        let turns_max = if rng.chance(SHORT_RUNS_PERCENT) { 1 + rng.index(3) } else { usize::MAX };
        let mut events = Vec::new();
        let mut turns = 0;
        while turns < turns_max
            && let Some(call) = self.runtime.turn()
        {
            turns += 1;
            self.services.send_events(|event| {
                if rng.below(1000) < self.rejected_permille {
                    return Err((event, Failure::TooManyRequests));
                }
                events.push((call, event));
                Ok(())
            });
        }
        let answers = std::mem::take(&mut *self.answers.borrow_mut());
        Work {
            events,
            jobs: self.runtime.take_jobs(),
            member_requests: self.runtime.take_member_requests(),
            answers: answers.calls,
            answers_v2: answers.v2,
            member_answers: answers.members,
        }
    }

    /// Returns whether clients of the v2 API are served.
    pub fn serves_v2(&self) -> bool {
        self.services.options().v2
    }

    /// Takes the answers to clients of the v2 API after [`Self::run_alone`].
    pub fn take_answers_v2(&mut self) -> Vec<(u64, v2::Answer)> {
        std::mem::take(&mut self.answers.borrow_mut().v2)
    }

    /// Delivers what the node has sent, then runs tasks and their blocking work until none is ready, without the node.
    /// Returns the answers.
    pub fn run_alone(&mut self) -> Vec<(u64, Answer)> {
        self.services.deliver(std::mem::take(&mut self.delivery));
        loop {
            while self.runtime.turn().is_some() {}
            let jobs = self.runtime.take_jobs();
            if jobs.is_empty() {
                return std::mem::take(&mut self.answers.borrow_mut().calls);
            }
            jobs.into_iter().for_each(Job::run);
        }
    }
}

impl Drop for ServingThread {
    fn drop(&mut self) {
        self.runtime.end();
    }
}

/// Returns the caller of client `number`. Every other one states an API version, as Go's does.
pub(crate) fn caller(number: usize, requires_leader: bool) -> Caller {
    let api_version = number.is_multiple_of(2).then(|| "3.7".into());
    Caller::new(rpc::Client::default(), requires_leader, api_version)
}

/// Serves a call with one request.
pub(crate) async fn serve(
    services: &Services,
    caller: &Caller,
    method: Method,
    message: Bytes,
) -> Answer {
    match method.kind() {
        Kind::Unary => services.unary(method, caller, message).await?.into_message().await,
        Kind::ServerStream => {
            let mut connection = Connection::default();
            services.server_stream(method, caller, message, &mut connection).await?;
            Ok(connection.merged())
        }
        Kind::BidiStream => {
            let mut connection = Connection::with_requests([message]);
            let requests = connection.clone();
            services.bidi_stream(method, caller, requests, &mut connection).await?;
            Ok(connection.merged())
        }
    }
}
