//! Opens or creates a member's files, and builds its node. [`crate::startup`] decides which.
//!
//! Everything that can refuse a start comes before the first change of the directory: the inspection, and the
//! recovery of consensus and machine in memory. The entries that the backend does not contain are applied again as
//! soon as consensus considers them committed.

pub(crate) mod beginning;
pub(crate) mod inspect;
pub(crate) mod log;
pub(crate) mod members;
pub(crate) mod restore;

mod belong;
mod force_new_cluster;
mod killed_etcd;
mod new_cluster;
mod role;
mod take_over;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;

use machine::membership::Membership;
use machine::{Database, History, Label, Machine, Marks, schema};
use proto::etcdserverpb::Metadata;
use proto::raftpb;
use storage::backend::{Backend, DefragmentFault, Size};
use storage::datadir::DataDir;
use storage::wal::{self, Wal};
use storage::{Disk, Fault, LogPosition, snap};

use self::force_new_cluster::{Raise, force_new_cluster};
use self::inspect::{Inspection, Plan, Purpose, inspect, start_consensus};
use self::log::{Log, append_record};
use self::new_cluster::NewCluster;
use crate::config::Config;
use crate::consensus::{self, Consensus, RecoveredLog};
use crate::node::Node;
use crate::request_id::mix;
use crate::snapshot::Snapshots;
use crate::{ApplyObserver, Effects, Identity, Now, SharedStatus};

/// A member that has started.
#[derive(Debug)]
pub struct Started {
    /// The member.
    pub node: Node,
    /// Its log, for the WAL thread.
    pub wal: Wal,
    /// Its directories, which are locked as long as this exists.
    pub data_dir: DataDir,
    /// The first effects.
    pub effects: Effects,
}

/// Why a member cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used, and is unchanged.
    #[error("{fault}. Nothing was changed; for details and the commands to run: {check}")]
    Refused {
        /// The reason.
        #[source]
        fault: machine::Fault,
        /// The command that inspects the directory.
        check: String,
    },
    /// The disk failed.
    #[error(transparent)]
    Fault(#[from] machine::Fault),
    /// The member has no data, and is neither to found a cluster nor to join one. The directory is unchanged.
    #[error("the data directory is empty, and --initial-cluster names no member")]
    NoData {
        /// The ids in its log, if a first start has created one without using it.
        owner: Option<Identity>,
    },
    /// The member is not part of the new cluster.
    #[error("couldn't find local name {name:?} in the initial cluster configuration")]
    NotInCluster {
        /// Its name.
        name: String,
    },
    /// The flag `--replica` is set on a new member that would vote.
    #[error(
        "--replica is for a learner, but this member is a voter or will become one. Remove the flag; or add the member with `member add --learner`, without --promote, and start it with empty directories and --initial-cluster-state existing"
    )]
    ReplicaVotes,
    /// Two members of the new cluster have the same id.
    #[error("initial cluster has members with equal peer URLs: {peer_urls}")]
    EqualMembers {
        /// Their URLs.
        peer_urls: String,
    },
}

impl From<Fault> for StartError {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault.into())
    }
}

impl StartError {
    /// Makes the refusal of the data directory `root`, whose log is in `wal_dir` if given.
    pub fn refused(fault: machine::Fault, root: &Path, wal_dir: Option<&Path>) -> Self {
        Self::Refused { fault, check: check_command(root, wal_dir) }
    }
}

/// Returns the command that inspects the data directory `root`, whose log is in `wal_dir` if given.
pub fn check_command(root: &Path, wal_dir: Option<&Path>) -> String {
    let word = |path: &Path| shell_word(&path.to_string_lossy());
    let wal_dir = wal_dir.map_or_default(|dir| format!(" --wal-dir {}", word(dir)));
    format!("quorate utl check --data-dir {}{wal_dir}", word(root))
}

/// Quotes `text` for a command that is shown to an operator, if a shell would change it.
pub fn shell_word(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"%+,-./:=@_".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// The log that a member starts with, and what of it is not on the disk yet.
struct NextLog {
    /// `None` if the log is to be created.
    segments: Option<wal::Inspected>,
    identity: Identity,
    /// Whether the snapshot record at its beginning is to be written.
    needs_record: bool,
    /// Entries to append, with the hard state after them.
    appended: Option<(Vec<raftpb::Entry>, raftpb::HardState)>,
}

/// Inspects the data directory, creates a log in it if it is new, and starts the member.
pub(crate) fn start(
    disk: &Arc<dyn Disk>,
    config: Config,
    now: Now,
    mut observer: Option<Box<dyn ApplyObserver>>,
) -> Result<Started, StartError> {
    let Opened { status, consensus, mut machine, backend, mut wal, data_dir, start, raise } =
        open(disk, &config, now)?;
    if let Some(raise) = raise {
        raise.run(&backend, &mut machine, &mut observer, config.unix_ms)?;
        append_record(
            &**disk,
            &data_dir,
            &mut wal,
            raise.start,
            machine.membership(),
            raise.hard_state,
        )?;
        wal.sync()?;
        drop((machine, backend, wal, data_dir));
        return self::start(disk, Config { forces_new_cluster: false, ..config }, now, observer);
    }
    if let Some(threshold) = config.backend.defragment_at_start {
        defragment(&backend, threshold)?;
    }
    wal.prepare_spare();

    let snapshots = Snapshots::new(config.snapshots.count, start.index);
    let mut node = Node::new(config, status, consensus, machine, snapshots, now);
    if let Some(observer) = observer {
        node.set_observer(observer);
    }
    let effects = node.begin();
    role::warn_if_voter(&node);
    Ok(Started { node, wal, data_dir, effects })
}

/// A member whose files are ready for writing.
struct Opened {
    status: SharedStatus,
    consensus: Consensus,
    machine: Machine,
    backend: Backend,
    wal: Wal,
    data_dir: DataDir,
    /// Where the log begins.
    start: LogPosition,
    raise: Option<Raise>,
}

fn open(disk: &Arc<dyn Disk>, config: &Config, now: Now) -> Result<Opened, StartError> {
    let refused = |fault| StartError::refused(fault, &config.data_dir, config.wal_dir.as_deref());
    let (Inspection { findings, plan }, has_lost_entries) = inspect_for_start(disk, config);
    let plan = plan.map_err(refused)?;
    let stored_label = findings.database.and_then(|database| database.label);
    let label = label(&**disk, &plan, stored_label, config).map_err(refused)?;
    let is_restored = plan.log.as_ref().is_some_and(Log::is_just_restored);
    let Plan { mut data_dir, database, log, machine, membership } = plan;
    let applied = log.as_ref().map_or_default(applied);
    let forms = log.as_ref().is_none_or(Log::is_unused) && config.bootstrap.joins.is_none();
    let (next, recovered) = next_log(log, &data_dir, config, has_lost_entries)?;
    let raise = Raise::pending(&recovered, next.identity.member);
    let (identity, start) = (next.identity, recovered.start);
    let mut label = with_orders(label, &next, config);
    let mut status = role::status(disk, config, identity, forms, now)?;
    if is_restored {
        status.set_restored_at(now);
    }
    let options = consensus::Options {
        id: identity.member,
        election_ticks: config.raft.election_ticks as usize,
        pre_vote: config.raft.pre_vote,
        seed: config.raft.seed,
    };
    let consensus = start_consensus(options, recovered, &data_dir).map_err(refused)?;
    findings.notes.iter().for_each(|note| tracing::info!("{note}"));
    members::warn_of_invalid_urls(&membership);
    let state = match &database {
        Some((Database::Etcd(image), _)) => {
            let converted =
                take_over::convert(disk, &data_dir, image, applied, &membership, config)
                    .map_err(refused)?;
            if is_restored {
                label.history.origin = converted.origin;
            }
            Some((converted.backend, converted.machine))
        }
        Some((Database::Ours(backend), _)) => machine.map(|machine| (backend.clone(), machine)),
        None => None,
    };

    data_dir.prepare(&**disk)?;
    let (backend, mut machine) = state.map_or_else(|| create_state(disk, &data_dir, config), Ok)?;
    // The log comes first: it frees the space of old segments.
    let wal = write_log(disk, &data_dir, next, start, &membership, config.wal)?;
    match &database {
        Some((Database::Etcd(_), source)) => {
            take_over::set_aside(&**disk, &data_dir, source, !is_restored)?
        }
        Some((Database::Ours(_), _)) => backend.allow_writes()?,
        None => {}
    }
    backend.install_file()?;
    snap::remove_imports(&**disk, data_dir.snap())?;
    machine.set_label(label);
    machine.commit()?;
    Ok(Opened { status, consensus, machine, backend, wal, data_dir, start, raise })
}

/// Inspects the directory for a start. Also returns whether only a force lets its log pass.
fn inspect_for_start(disk: &Arc<dyn Disk>, config: &Config) -> (Inspection, bool) {
    let inspect_with = |config: &Config| {
        inspect(disk, &config.data_dir, config.wal_dir.as_deref(), Purpose::Start(config))
    };
    let unforced = || Config { forces_new_cluster: false, ..config.clone() };
    let has_lost_entries =
        config.forces_new_cluster && inspect_with(&unforced()).findings.can_be_forced;
    (inspect_with(config), has_lost_entries)
}

/// Returns the last applied entry. The log knows its term also where etcd has not stored it.
fn applied(log: &Log) -> LogPosition {
    let index = log.recovered.applied;
    LogPosition { index, term: log.term(index).unwrap_or_default() }
}

/// Returns the label that the database gets, without its ids: the `stored` one, or else what the directory shows.
fn label(
    disk: &dyn Disk,
    plan: &Plan,
    stored: Option<Label>,
    config: &Config,
) -> Result<Label, machine::Fault> {
    if let Some(stored) = stored {
        // The data of a forced member is the cluster's from now on.
        let forced = Label { has_lost_entries: false, differs: false, ..stored };
        return Ok(if config.forces_new_cluster { forced } else { stored });
    }
    let origin = match (&plan.log, &plan.database) {
        // The conversion supplies this origin, so that the data is read only once.
        (Some(log), Some((Database::Etcd(_), _))) if log.is_just_restored() => 0,
        (Some(log), Some((database, _))) if log.is_just_restored() => database.origin()?,
        (Some(log), _) if !log.is_unused() => {
            return Ok(beginning::label(disk, plan.data_dir.wal(), log.recovered.applied));
        }
        _ if config.bootstrap.joins.is_some() => config.repair.decided.origin,
        _ => History::EMPTY_ORIGIN,
    };
    Ok(Label {
        awaits_first_request: true,
        ..Label::new(0, 0, History { origin, first_request: 0 })
    })
}

/// Completes the label with the member's IDs, and with the marks of this start.
fn with_orders(label: Label, log: &NextLog, config: &Config) -> Label {
    let decided = config.repair.decided;
    let token = Marks::of_token(&config.bootstrap.cluster_token);
    let mut marks = label.marks.merged(token);
    // A bootstrap may derive the IDs of the former files again.
    if let Some((_, forces)) =
        decided.inherited.filter(|it| it.0 == log.identity && !label.awaits_first_request)
    {
        marks = marks.merged(Marks { forces, ..Marks::default() });
    }
    if config.forces_new_cluster {
        marks = marks.with_force(mix(config.raft.seed ^ config.unix_ms));
    }
    Label { member: log.identity.member, cluster: log.identity.cluster, marks, ..label }
}

/// Returns the log to start with: the one that was read, or the first one of a new member.
fn next_log(
    log: Option<Log>,
    data_dir: &DataDir,
    config: &Config,
    has_lost_entries: bool,
) -> Result<(NextLog, RecoveredLog), StartError> {
    let (segments, owner) = match log {
        // A first start is repeated. Its entries without a hard state after them are overwritten.
        Some(log) if log.is_unused() => (Some(log.segments), Some(log.identity)),
        Some(log) => return Ok(continue_log(log, config, has_lost_entries)),
        None => (None, None),
    };
    let next =
        |identity, appended| NextLog { segments: None, identity, needs_record: false, appended };
    if let Some(joins) = config.bootstrap.joins {
        let next = NextLog { segments, ..next(owner.unwrap_or(joins), None) };
        return Ok((next, RecoveredLog::default()));
    }
    if config.bootstrap.members.is_empty() {
        return Err(StartError::NoData { owner });
    }
    let new = NewCluster::new(&config.bootstrap, &config.name)?;
    if owner.is_some_and(|owner| owner != new.identity) {
        let what = "it is empty and belongs to another member than the one configured";
        let fault =
            Fault::unusable(data_dir.wal(), what, "remove the data directory, then start again");
        return Err(StartError::refused(fault.into(), &config.data_dir, config.wal_dir.as_deref()));
    }
    let hard_state = new.hard_state();
    let next = NextLog { segments, ..next(new.identity, Some((new.entries.clone(), hard_state))) };
    Ok((next, RecoveredLog { hard_state, entries: new.entries, ..RecoveredLog::default() }))
}

fn continue_log(log: Log, config: &Config, has_lost_entries: bool) -> (NextLog, RecoveredLog) {
    #[cfg(feature = "planted-faults")]
    let log = {
        use crate::fault_injection::{Planted, is_planted};
        let (last, mut log) = (log.last(), log);
        if is_planted(Planted::SkippedEntry) {
            log.recovered.applied = (log.recovered.applied + 1).min(last);
        }
        log
    };
    let Log { segments, identity, mut recovered, needs_record, .. } = log;
    let changes = config
        .forces_new_cluster
        .then(|| force_new_cluster(&mut recovered, identity.member, has_lost_entries));
    let appended = changes
        .or_else(|| needs_record.then(Vec::new))
        .map(|changes| (changes, recovered.hard_state));
    tracing::info!(
        local_member_id = format!("{:x}", identity.member),
        cluster_id = format!("{:x}", identity.cluster),
        commit_index = recovered.hard_state.commit,
        applied = recovered.applied,
        "restarting local member"
    );
    (NextLog { segments: Some(segments), identity, needs_record, appended }, recovered)
}

/// Opens or creates the log, and writes what it lacks. `start` is its beginning, with the membership there.
fn write_log(
    disk: &Arc<dyn Disk>,
    data_dir: &DataDir,
    next: NextLog,
    start: LogPosition,
    membership: &Membership,
    options: wal::Options,
) -> Result<Wal, Fault> {
    let NextLog { segments, identity: Identity { member, cluster }, needs_record, appended } = next;
    let mut wal = if let Some(segments) = segments {
        Wal::resume(Arc::clone(disk), segments, options)?
    } else {
        let joins = appended.is_none();
        tracing::info!(
            local_member_id = format!("{member:x}"),
            cluster_id = format!("{cluster:x}"),
            joins,
            "starting local member"
        );
        let metadata = Metadata { node_id: member, cluster_id: cluster };
        Wal::create(Arc::clone(disk), data_dir.wal(), metadata, options)?
    };
    if let Some((entries, hard_state)) = appended {
        if needs_record {
            let before = raftpb::HardState { commit: 0, ..hard_state };
            append_record(&**disk, data_dir, &mut wal, start, membership, before)?;
        }
        wal.append(&entries, Some(&hard_state))?;
        wal.sync()?;
    }
    Ok(wal)
}

/// Creates an empty database.
fn create_state(
    disk: &Arc<dyn Disk>,
    data_dir: &DataDir,
    config: &Config,
) -> Result<(Backend, Machine), machine::Fault> {
    let (path, options) = (data_dir.database(), config.backend.options);
    let backend = Backend::open(Arc::clone(disk), &path, schema::TABLES, options)?;
    Ok((backend.clone(), Machine::recover(backend, config.machine_options())?))
}

/// Defragments the backend's file if that frees at least `threshold` bytes.
fn defragment(backend: &Backend, threshold: u64) -> Result<(), Fault> {
    let Size { total, in_use, .. } = backend.size();
    let is_worth_it = total.saturating_sub(in_use) >= threshold;
    let what = if is_worth_it { "defragmenting" } else { "Skipping defragmentation" };
    tracing::info!(
        "current-db-size-bytes" = total,
        "current-db-size-in-use-bytes" = in_use,
        "bootstrap-defrag-threshold-bytes" = threshold,
        "{what}"
    );
    if !is_worth_it {
        return Ok(());
    }
    match backend.defragment() {
        Ok(()) => Ok(()),
        Err(DefragmentFault::Abandoned(fault)) => {
            tracing::warn!(error = %fault, "the defragmentation was abandoned; the file is unchanged");
            Ok(())
        }
        Err(DefragmentFault::Unknown(fault)) => Err(fault),
    }
}
