//! Brings the node into being: from its data directory, from a backup, or as a member of a new or an existing cluster.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use node::repair::{Joining, Repair, Start};
use node::{Identity, Node, Now, Purpose, StartError, Started};
use port::http::partial_request::PARTIAL_REQUEST_BYTES_MAX;
use port::system::{descriptors, memory};
use rpc::budget::Budget;
use service::corruption;
use storage::datadir::DataDir;
use storage::{Disk, snap, wal};

use crate::cluster::join::{self, Found};
use crate::cluster::{block_on, discovery, restore};
use crate::config::{ClusterState, Config, Exit, Feature};
use crate::metrics::Metrics;
use crate::node_options;
use crate::peer::connect::Connector;
use crate::peer::handshake::Own;
use crate::peer::member_client::MemberClient;
use crate::peer::transport::KnownMember;
use crate::repair::Process;
use crate::runtime::apply_observer::ApplyObserver;
use crate::runtime::services::AskMember;

/// Starts the node and adds the observer that measures what it applies.
pub(crate) fn start_observed(
    config: &Config,
    process: &Process<'_>,
    disk: &Arc<dyn Disk>,
    backup: Option<&restore::Stores>,
    origin: Instant,
) -> Result<(Started, Vec<KnownMember>, Arc<Metrics>), Exit> {
    restore::clean_up(config, disk).map_err(start_failed)?;
    let (mut started, known_members) = Starter { process, disk, backup, origin }.start(config)?;
    // Received snapshots that were not installed before a crash.
    let snap_dir = started.data_dir.snap();
    snap::release_databases(&**disk, snap_dir, u64::MAX).map_err(start_failed)?;
    let metrics = Arc::new(Metrics::new(config).map_err(start_failed)?);
    let expected = config.monitoring.warning_apply_duration;
    started.node.set_observer(Box::new(ApplyObserver::new(Arc::clone(&metrics.apply), expected)));
    Ok((started, known_members, metrics))
}

/// A node, and the existing members if it joins them.
type Begun = (Started, Vec<KnownMember>);

/// What each way to start needs.
struct Starter<'a> {
    process: &'a Process<'a>,
    disk: &'a Arc<dyn Disk>,
    backup: Option<&'a restore::Stores>,
    origin: Instant,
}

impl Starter<'_> {
    /// Starts the node, after a promotion or a repair if its directory needs one.
    fn start(&self, config: &Config) -> Result<Begun, Exit> {
        if let Some(joining) =
            node::promote(self.disk, &repair_config(config)?).map_err(start_failed)?
        {
            return self.join(config, joining);
        }
        let discovered;
        let config = if is_initialized(config, &**self.disk)? {
            config
        } else {
            // A member whose log is missing must not register or ask others as a new one.
            let (root, wal_dir) = (&config.data_dir, config.wal_dir.as_deref());
            if let Err(fault) = node::inspect(self.disk, root, wal_dir, Purpose::Check).plan {
                return self.repair_failure(config, &StartError::refused(fault, root, wal_dir));
            }
            discovered = discovery::resolved(config).map_err(|error| error.into_exit(config))?;
            &discovered
        };
        match Repair::before_start(self.disk, &repair_config(config)?).map_err(start_failed)? {
            Some(repair) => self.repair(config, repair),
            None => self
                .start_as_configured(config, false)?
                .or_else(|error| self.repair_failure(config, &error)),
        }
    }

    fn join(&self, config: &Config, Joining { identity, others }: Joining) -> Result<Begun, Exit> {
        let node_config =
            node_options::node(config, true, Some(identity), unix_ms()).map_err(start_failed)?;
        let started = Node::start(self.disk, node_config, Now(self.origin.elapsed()));
        Ok((started.map_err(start_failed)?, others))
    }

    fn repair_failure(&self, config: &Config, error: &StartError) -> Result<Begun, Exit> {
        match Repair::after_failure(self.disk, &repair_config(config)?, error) {
            Ok(Some(repair)) => self.repair(config, repair),
            Ok(None) => Err(start_failed(error)),
            Err(refusal) => Err(start_failed(refusal)),
        }
    }

    fn repair(&self, config: &Config, repair: Repair) -> Result<Begun, Exit> {
        if repair.is_first_start() {
            // Wrong flags are reported before the wait for the other members.
            config.bootstrap_members().map_err(start_failed)?;
        }
        let started = match self.process.repair(config, repair)? {
            Start::New => self.start_as_configured(config, false)?,
            Start::Refilled => {
                tracing::info!(
                    "replaced the database by a copy; the damaged one is in member.damaged"
                );
                self.start_as_configured(config, true)?
            }
            Start::Added => {
                let mut config = config.clone();
                config.cluster.state = ClusterState::Existing;
                self.start_as_configured(&config, false)?
            }
            Start::Joins(joining) => return self.join(config, joining),
            Start::Removed(reasons) => {
                tracing::warn!(
                    reasons,
                    "this member was removed, and exits; if it was replaced, start it with an empty data directory"
                );
                return Err(Exit::done());
            }
        };
        started.map_err(start_failed)
    }

    /// Recovers the node from the disk, forms a new cluster, or joins one. The inner error is that of the directory.
    fn start_as_configured(
        &self,
        config: &Config,
        is_copy: bool,
    ) -> Result<Result<Begun, StartError>, Exit> {
        let (connector, is_initialized) =
            (self.process.connector, is_initialized(config, &**self.disk)?);
        let has_log =
            is_initialized || restore_if_asked(config, connector, self.disk, self.backup)?;
        let (joins, known_members) = match find_cluster(config, connector, has_log)? {
            Some(Found { identity, known_members }) => (Some(identity), known_members),
            None => (None, Vec::new()),
        };
        let node_config =
            node_options::node(config, has_log, joins, unix_ms()).map_err(start_failed)?;
        let started = Node::start(self.disk, node_config, Now(self.origin.elapsed()));
        // A new member has no data to compare.
        let compares =
            is_copy || (is_initialized && config.features.is_enabled(Feature::InitialCorruptCheck));
        if let Ok(started) = &started
            && compares
        {
            compare_data(config, connector, &started.node)?;
        }
        Ok(started.map(|started| (started, known_members)))
    }
}

/// Returns the options of the node for a repair, which begins now.
pub(crate) fn repair_config(config: &Config) -> Result<node::Config, Exit> {
    node_options::node(config, true, None, unix_ms()).map_err(start_failed)
}

fn unix_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or_default()
}

/// Restores a member without data from the backup, and returns whether it has. One that joins gets its data from the leader.
fn restore_if_asked(
    config: &Config,
    connector: &Connector,
    disk: &Arc<dyn Disk>,
    backup: Option<&restore::Stores>,
) -> Result<bool, Exit> {
    let wanted = config.restore.as_ref();
    let (Some(stores), Some(wanted), ClusterState::New) = (backup, wanted, config.cluster.state)
    else {
        return Ok(false);
    };
    let cluster = node_options::node(config, false, None, 0).map_err(start_failed)?.bootstrap;
    restore::restore((config, connector), disk, stores, wanted, cluster)
        .map_err(|error| Exit::restore_failed(error.to_string()))
}

/// Compares the data of a member that is about to start with that of the others. Blocks until they have answered.
fn compare_data(config: &Config, connector: &Connector, node: &Node) -> Result<(), Exit> {
    let compared = block_on(async {
        let timeout = config.raft.request_timeout();
        let ask = member_clients(config, connector, node)();
        let ask = |member, request| ask(member, request, Instant::now() + timeout);
        corruption::check_at_start(own(node).member, &node.reader(), timeout, ask).await
    });
    compared.map_err(start_failed)?.map_err(|error| {
        tracing::error!(%error, "checkInitialHashKV failed");
        start_failed(error)
    })
}

/// Returns whether the member already has a log.
pub(crate) fn is_initialized(config: &Config, disk: &dyn Disk) -> Result<bool, Exit> {
    let data_dir = DataDir::locate(&config.data_dir, config.wal_dir.as_deref());
    wal::exists(disk, data_dir.wal()).map_err(start_failed)
}

/// Finds the cluster to join, if the member joins one. An initialized member has both ids in its log.
fn find_cluster(
    config: &Config,
    connector: &Connector,
    is_initialized: bool,
) -> Result<Option<Found>, Exit> {
    match config.cluster.state {
        ClusterState::New if is_initialized => Ok(None),
        ClusterState::New => {
            join::check_is_new(config, connector).map(|()| None).map_err(start_failed)
        }
        ClusterState::Existing if is_initialized => {
            let identity = Identity { member: 0, cluster: 0 };
            Ok(Some(Found { identity, known_members: Vec::new() }))
        }
        ClusterState::Existing => join::find(config, connector).map(Some).map_err(start_failed),
    }
}

/// Creates a thread's access to other members.
pub(crate) type MemberClients = Arc<dyn Fn() -> Rc<AskMember> + Send + Sync>;

/// Returns what creates a thread's access to other members. Their responses share one budget.
pub(crate) fn member_clients(config: &Config, connector: &Connector, node: &Node) -> MemberClients {
    let (own, reader, connector) = (own(node), node.reader(), connector.clone());
    let responses = Budget::new(memory::fit(PARTIAL_REQUEST_BYTES_MAX, config.memory.limit_bytes));
    let connections =
        descriptors::member_connections_max(descriptors::limit(), config.memory.serving_threads);
    Arc::new(move || {
        let responses = responses.clone();
        MemberClient::new(own, reader.clone(), connector.clone(), responses, connections)
            .into_function()
    })
}

fn own(node: &Node) -> Own {
    let status = node.status();
    Own { member: status.member(), cluster: status.cluster() }
}

pub(crate) fn start_failed(error: impl std::fmt::Display) -> Exit {
    Exit::start_failed(error.to_string())
}
