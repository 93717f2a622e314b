//! Carries out the requests of a [`Startup`]: one thread [asks](ask) the other members, while the member's own ports
//! [say what it is doing](ports).

mod ask;
mod ports;

use std::sync::Arc;

use identity::Surveyed;
use node::startup::{EarlierRun, Request, Startup, Step};
use parking_lot::Mutex;
use port::system::gate::{Access, Gate};
use port::system::local_tasks;
use process::readiness::Readiness;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use self::ask::Asker;
use crate::config::{Config, Exit};
use crate::listeners::Listeners;
use crate::node_options::random;
use crate::peer::connect::Connector;
use crate::peer::survey::Callers;
use crate::start::cluster::block_on;
use crate::start::start_failed;

/// The status of a start while it asks nobody.
pub(crate) const OPENING: &str = "opening the data directory";

/// What the process has before its node.
#[derive(Debug)]
pub(crate) struct Process<'a> {
    /// The runtime of the listeners.
    pub(crate) runtime: &'a Runtime,
    pub(crate) listeners: &'a Listeners,
    pub(crate) connector: &'a Connector,
    pub(crate) readiness: &'a Readiness,
    pub(crate) audit: Option<&'a crate::audit::Audit>,
    /// Set if the process has restarted itself.
    pub(crate) earlier: Option<EarlierRun>,
}

/// What the asking thread and the ports share.
#[derive(Debug)]
struct Shared {
    /// Proves to a peer that a request comes from the process at this member's URLs.
    secret: String,
    callers: Callers,
    gate: Gate,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// What the member answers to surveys.
    answer: Option<Surveyed>,
    /// What is wrong with it. Without a problem, clients wait for the member, as they do during any start.
    problem: Option<String>,
    /// What it is doing, for people.
    activity: String,
}

impl Shared {
    fn new(startup: &Startup, activity: &str) -> Arc<Self> {
        let shared = Self {
            secret: format!("{:x}{:x}", random(), random()),
            callers: Callers::default(),
            gate: Gate::default(),
            state: Mutex::new(State { activity: activity.to_owned(), ..State::default() }),
        };
        shared.follow(startup);
        Arc::new(shared)
    }

    fn follow(&self, startup: &Startup) {
        let mut state = self.state.lock();
        (state.answer, state.problem) = (startup.answer(), startup.problem().map(str::to_owned));
        self.gate.set(if state.problem.is_some() { Access::Down } else { Access::Starting });
    }

    fn describe(&self) -> String {
        let State { problem, activity, .. } = &*self.state.lock();
        problem
            .as_ref()
            .filter(|problem| !activity.contains(*problem))
            .map_or_else(|| activity.clone(), |problem| format!("{problem}; {activity}"))
    }
}

impl Process<'_> {
    /// Carries out `request` and those that follow, however long the other members take. Returns the first other step.
    pub(crate) fn ask(
        &self,
        config: &Config,
        startup: &mut Startup,
        request: Request,
    ) -> Result<Step, Exit> {
        let shared = Shared::new(startup, "asking the other members");
        let asker =
            Asker::new(self.connector.clone(), Arc::clone(&shared), config.raft.election_timeout);
        let step = self.answer_during(config, shared, || block_on(asker.run(startup, request)))?;
        step.map_err(start_failed)?.map_err(start_failed)
    }

    /// Runs `open`, and meanwhile answers the surveys of other members.
    pub(crate) fn open<T: Send>(
        &self,
        config: &Config,
        startup: &Startup,
        open: impl FnOnce() -> T + Send,
    ) -> Result<T, Exit> {
        self.answer_during(config, Shared::new(startup, OPENING), open)
    }

    /// Serves the ports during `work`, which has a thread of its own because it waits for the disk.
    fn answer_during<T: Send>(
        &self,
        config: &Config,
        shared: Arc<Shared>,
        work: impl FnOnce() -> T + Send,
    ) -> Result<T, Exit> {
        let ports = ports::Ports::start(config, Arc::clone(&shared)).map_err(start_failed)?;
        self.readiness.show(move || shared.describe());
        let (sender, result) = oneshot::channel();
        let result = std::thread::scope(|scope| {
            scope.spawn(move || drop(sender.send(work())));
            local_tasks::block_on(self.runtime, async {
                tokio::select! {
                    result = result => result,
                    never = ports.serve(self.listeners) => match never {},
                }
            })
        });
        self.readiness.show(|| OPENING.to_owned());
        result.map_err(start_failed)
    }
}
