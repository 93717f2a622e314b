//! Brings the node into being, by carrying out the steps of a [`Startup`].

pub mod cluster;
pub(crate) mod prepared;
pub(crate) mod repair;
pub(crate) mod settings_check;

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use identity::{Surveyed, Unstarted};
use node::startup::{Launch, Request, Startup, Step};
use node::{Node, Now, Started};
use port::http::partial_request::PARTIAL_REQUEST_BYTES_MAX;
use process::{descriptors, memory};
use rpc::budget::Budget;
use service::corruption;
use storage::datadir::DataDir;
use storage::{Disk, snap, wal};

use crate::config::{Config, Exit, Feature};
use crate::dry_run::is_first_change;
use crate::metrics::Metrics;
use crate::node_options::{self, random};
use crate::peer::connect::Connector;
use crate::peer::handshake::Own;
use crate::peer::member_client::MemberClient;
use crate::peer::transport::KnownMember;
use crate::runtime::apply_observer::ApplyObserver;
use crate::runtime::services::AskMember;
use crate::start::cluster::{block_on, discovery, join, restore};
use crate::start::repair::Process;

/// Starts the node and adds the observer that measures what it applies.
pub(crate) fn start_observed(
    config: &Config,
    process: &Process<'_>,
    disk: &Arc<dyn Disk>,
    backup: Option<&restore::Stores>,
    origin: Instant,
) -> Result<(Started, Vec<KnownMember>, Arc<Metrics>), Exit> {
    restore::clean_up(config, disk).map_err(start_failed)?;
    let (mut started, known_members) =
        Starter { process, disk, backup, origin }.start(config.clone())?;
    // Received snapshots that were not installed before a crash.
    let snap_dir = started.data_dir.snap();
    snap::release_databases(&**disk, snap_dir, u64::MAX).map_err(start_failed)?;
    let mut metrics = Metrics::new(config).map_err(start_failed)?;
    metrics.audit = process.audit.map(|audit| Arc::clone(&audit.output));
    let audit = process.audit.map(|audit| Arc::clone(&audit.log));
    let expected = config.monitoring.warning_apply_duration;
    started.node.set_observer(Box::new(ApplyObserver::new(
        Arc::clone(&metrics.apply),
        expected,
        audit,
    )));
    Ok((started, known_members, Arc::new(metrics)))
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
    fn start(&self, mut config: Config) -> Result<Begun, Exit> {
        let connector = self.process.connector;
        let earlier = self.process.earlier.clone();
        let mut startup =
            Startup::new(self.disk, repair_config(&config)?, earlier).map_err(start_failed)?;
        let mut pending = None;
        let mut unused_point = config.restore.as_ref().and_then(|restore| restore.point);
        loop {
            match pending.take().map_or_else(|| startup.next(random()), Ok).map_err(start_failed)? {
                Step::Start(launch) => {
                    let Launch { config: options, place, is_refilled, is_new, .. } = *launch;
                    if let Some(place) = place.as_ref().filter(|_| launch.needs_version_check) {
                        join::check_version(place, connector).map_err(start_failed)?;
                    }
                    // Only a bootstrap has initial members.
                    if let Some(stores) = self.backup
                        && !options.bootstrap.members.is_empty()
                    {
                        stores
                            .check_bootstrap(&options.bootstrap, &config.name)
                            .map_err(start_failed)?;
                    }
                    let is_forced = options.forces_new_cluster;
                    let options = node::Config { unix_ms: unix_ms(), ..options };
                    let (disk, now) = (self.disk, Now(self.origin.elapsed()));
                    let open = || Node::start(disk, options, now);
                    // Opening a large store takes seconds. A second forced member would take
                    // silence during that time for a dead peer, and form another cluster.
                    let opened = if is_forced {
                        self.process.open(&config, &startup, open)?
                    } else {
                        open()
                    };
                    match opened {
                        Ok(started) => {
                            self.audit_if(is_forced, "ForceNewCluster");
                            startup.started(&started.node).map_err(start_failed)?;
                            self.check_data(&config, &started.node, is_refilled, is_new)?;
                            unused_point.inspect(|(_, revision)| warn_of_unused_point(*revision));
                            return Ok((started, place.map_or_default(|it| it.others)));
                        }
                        Err(error) => startup.failed(&error).map_err(start_failed)?,
                    }
                    if startup.needs_bootstrap() {
                        config = discovery::resolved(&config)
                            .map_err(|error| error.into_exit(&config))?;
                        startup.set_bootstrap(checked_bootstrap(&config)?);
                    }
                }
                Step::LookUp => {
                    let place = join::find(&config, connector).map_err(start_failed)?;
                    startup.join(place).map_err(start_failed)?;
                }
                Step::Restore(started) => {
                    let is_restored = self.restore(&config, &started)?;
                    self.audit_if(is_restored, "RestoreFromBackup");
                    startup.restored(is_restored).map_err(start_failed)?;
                    unused_point = None;
                }
                Step::Ask(request) => {
                    pending = Some(self.process.ask(&config, &mut startup, request)?);
                }
                Step::Exit => {
                    // Start scripts wait for etcd's text.
                    let error = "the member has been permanently removed from the cluster";
                    tracing::warn!(error, "this member was removed from the cluster, and exits");
                    return Err(Exit::done());
                }
            }
        }
    }

    fn audit_if(&self, has_happened: bool, method: &'static str) {
        if let Some(audit) = self.process.audit.filter(|_| has_happened) {
            audit.log.event(crate::audit::now(), method);
        }
    }

    /// A new member has no data to compare.
    fn check_data(
        &self,
        config: &Config,
        node: &Node,
        is_copy: bool,
        is_new: bool,
    ) -> Result<(), Exit> {
        if is_copy || (!is_new && config.features.is_enabled(Feature::InitialCorruptCheck)) {
            compare_data(config, self.process.connector, node)?;
        }
        Ok(())
    }

    /// Returns false if there is no backup yet.
    fn restore(&self, config: &Config, started: &[u64]) -> Result<bool, Exit> {
        let (stores, wanted) =
            self.backup.zip(config.restore.as_ref()).expect("the settings ask for a restore");
        restore::restore(config, started, self.disk, stores, wanted, checked_bootstrap(config)?)
            .map_err(|error| Exit::restore_failed(error.to_string()))
    }
}

/// Takes the steps of a start on a `disk` that refuses changes. Succeeds at the first change, or
/// where only other members could say how the start goes on.
pub(crate) fn rehearse(config: &Config, disk: &Arc<dyn Disk>) -> Result<(), Exit> {
    let end = |error: &dyn std::fmt::Display| {
        if is_first_change(error) { Ok(()) } else { Err(start_failed(error)) }
    };
    if let Err(error) = restore::clean_up(config, disk) {
        return end(&error);
    }
    let mut startup = Startup::new(disk, repair_config(config)?, None).map_err(start_failed)?;
    loop {
        match startup.next(random()) {
            Ok(Step::Start(launch)) => {
                let started = Node::start(disk, launch.config, Now::default());
                let error = started.map(drop).expect_err("no node starts without a change");
                if is_first_change(&error) {
                    break;
                }
                if let Err(refused) = startup.failed(&error) {
                    return end(&refused);
                }
                if startup.needs_bootstrap() {
                    if discovery::prepare(config).map_err(start_failed)?.is_some() {
                        break;
                    }
                    startup.set_bootstrap(checked_bootstrap(config)?);
                }
            }
            // Empty peers let a founder go on, to the checks that follow the survey.
            Ok(Step::Ask(Request::Survey(urls))) if startup.problem().is_none() => {
                let empty = Some(Surveyed::Unstarted(Unstarted::default()));
                let answers = urls.into_iter().map(|url| (url, empty.clone())).collect();
                startup.surveyed(&answers, Duration::MAX).map_err(start_failed)?;
            }
            Ok(Step::LookUp) if config.bootstrap_members().is_ok_and(|all| all.len() == 1) => {
                return Err(start_failed(
                    "there is no data, and --initial-cluster names no other member to join; check \
                     --data-dir, or use the settings that `member add` prints",
                ));
            }
            Err(refused) if !is_first_change(&refused) => return Err(start_failed(refused)),
            Ok(Step::Ask(_) | Step::LookUp | Step::Restore(_) | Step::Exit) | Err(_) => break,
        }
    }
    if let Some(problem) = startup.problem() {
        tracing::warn!(problem, "this is no ordinary start: the member may repair itself, or exit");
    }
    Ok(())
}

fn warn_of_unused_point(revision: i64) {
    tracing::warn!(
        revision,
        "--restore-from-backup restores nothing, because this member or its cluster has data. To restore, stop all members and \
         empty their data directories; otherwise remove the setting"
    );
}

/// Returns the initial members, after the checks that only a first start makes.
fn checked_bootstrap(config: &Config) -> Result<node::Bootstrap, Exit> {
    let node::Config { bootstrap, repair, .. } =
        node_options::node(config, false, 0).map_err(start_failed)?;
    // Any other member may still get users from a peer or a backup.
    let begins_empty = bootstrap.members.len() == 1
        && repair.first_start == node::FirstStart::Forms
        && repair.mode != node::AutoRepair::Full;
    if begins_empty {
        config.auth.check(false)?;
    }
    Ok(bootstrap)
}

/// Returns the options of the node for a start or a repair, which begins now.
pub(crate) fn repair_config(config: &Config) -> Result<node::Config, Exit> {
    node_options::node(config, true, unix_ms()).map_err(start_failed)
}

fn unix_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or_default()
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

/// Creates a thread's access to other members.
type MemberClients = Arc<dyn Fn() -> Rc<AskMember> + Send + Sync>;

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
