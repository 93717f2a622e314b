//! Runs a [`Repair`] before the node starts: one thread [asks](ask) the other members, while the member's own ports
//! [say what it is doing](ports).

mod ask;
mod ports;

use std::sync::Arc;
use std::time::Duration;

use node::repair::{Repair, Start};
use parking_lot::Mutex;
use port::system::shutdown;
use tokio::runtime::Runtime;
use tokio::task::LocalSet;

use self::ask::Asker;
use crate::cluster::block_on;
use crate::config::{Config, Exit};
use crate::listeners::Listeners;
use crate::node_options;
use crate::node_start::start_failed;
use crate::peer::connect::Connector;

/// How often systemd is asked for more time, and for how much.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(5);
const NOTIFY_EXTENSION: Duration = Duration::from_secs(90);

/// What the process has before its node.
#[derive(Debug)]
pub(crate) struct Process<'a> {
    /// The runtime of the listeners.
    pub(crate) runtime: &'a Runtime,
    pub(crate) listeners: &'a Listeners,
    pub(crate) connector: &'a Connector,
    /// The value of `NOTIFY_SOCKET`.
    pub(crate) notify: Option<&'a str>,
}

/// What the asking thread and the ports share.
#[derive(Debug)]
struct Shared {
    /// Proves to a peer that a request comes from the process at this member's URLs.
    secret: String,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    is_first_start: bool,
    /// What the member is doing, for people.
    activity: String,
    /// The URLs of members that have tried to reach this one.
    callers: Vec<String>,
}

impl Process<'_> {
    /// Runs `repair` to its end, however long the other members take.
    pub(crate) fn repair(&self, config: &Config, repair: Repair) -> Result<Start, Exit> {
        let secret = format!("{:x}{:x}", random(), random());
        let activity = repair.record().problem.clone();
        let state =
            State { is_first_start: repair.is_first_start(), activity, callers: Vec::new() };
        let shared = Arc::new(Shared { secret, state: Mutex::new(state) });
        let asker = Asker::new(
            repair,
            self.connector.clone(),
            Arc::clone(&shared),
            config.raft.election_timeout,
        );
        // It waits for the disk, during which probes have to be answered.
        let asking = self.runtime.spawn_blocking(move || block_on(asker.run()));
        let notifying = async {
            loop {
                tokio::time::sleep(NOTIFY_INTERVAL).await;
                let activity = shared.state.lock().activity.clone();
                shutdown::notify_busy(self.notify, &activity, NOTIFY_EXTENSION);
            }
        };
        let ports = ports::Ports::start(config, Arc::clone(&shared)).map_err(start_failed)?;
        let asked = LocalSet::new().block_on(self.runtime, async {
            tokio::select! {
                asked = asking => asked,
                never = notifying => never,
                never = ports.serve(self.listeners) => match never {},
            }
        });
        asked.map_err(start_failed)?.map_err(start_failed)?.map_err(|error| {
            let check = node::check_command(&config.data_dir, config.wal_dir.as_deref());
            start_failed(format!("{error}. For details and the commands to run: {check}"))
        })
    }
}

fn random() -> u64 {
    u64::from_le_bytes(*node_options::seed().0.first_chunk().expect("a seed is longer"))
}
