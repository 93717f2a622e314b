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
        mut startup: Startup,
        request: Request,
    ) -> Result<(Startup, Step), Exit> {
        let secret = format!("{:x}{:x}", random(), random());
        let state = State { activity: "asking the other members".to_owned(), ..State::default() };
        let shared = Arc::new(Shared {
            secret,
            callers: Callers::default(),
            gate: Gate::default(),
            state: Mutex::new(state),
        });
        shared.follow(&startup);
        let asker =
            Asker::new(self.connector.clone(), Arc::clone(&shared), config.raft.election_timeout);
        // It waits for the disk, during which probes have to be answered.
        let asking = self
            .runtime
            .spawn_blocking(move || (block_on(asker.run(&mut startup, request)), startup));
        let ports = ports::Ports::start(config, Arc::clone(&shared)).map_err(start_failed)?;
        let described = Arc::clone(&shared);
        self.readiness.show(move || described.describe());
        let asked = local_tasks::block_on(self.runtime, async {
            tokio::select! {
                asked = asking => asked,
                never = ports.serve(self.listeners) => match never {},
            }
        });
        self.readiness.show(|| OPENING.to_owned());
        let (step, startup) = asked.map_err(start_failed)?;
        Ok((startup, step.map_err(start_failed)?.map_err(start_failed)?))
    }
}
