//! Starts the member, serves clients, and stops it.
//!
//! The order of a start is etcd's: flags, log, listeners, data directory, threads. Clients are served when the member
//! has a leader and has published itself. The order of a stop: no new connections, open requests are finished, then the
//! node ends, then the threads that write to the disk.

use std::convert::Infallible;
use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use backup::ship::{Confirmation, Feed, Settings};
use machine::{BackendJob, Reader};
use node::startup::EarlierRun;
use node::{Event, LogRead, Node, SharedStatus, Started, Stop, WalJob};
use port::http::limits::Limits;
use port::listen::accept::{AcceptedSocket, Acceptor};
use port::listen::serving_thread::{self, joined};
use port::system::connections::Connections;
use port::system::drain::{self, Drain, Draining};
use port::system::gate::{Access, Gate};
use process::logging::{DETAIL, Format, Logger};
use process::readiness::Readiness;
use process::shutdown::{self, Signal, StopSignals};
use process::spans::Spans;
use process::{descriptors, memory};
use service::MemberHandles;
use service::worker_pool::LongWork;
use storage::Disk;
use storage::datadir::DataDir;
use storage::os::OsDisk;
use storage::wal::Wal;
use tokio::sync::oneshot;

use crate::audit::Audit;
use crate::config::{self, Config, Environment, Exit, Memory, texts};
use crate::dry_run::Run;
use crate::listeners::{Bound, GeneratedFiles, Listeners};
use crate::metrics::Metrics;
use crate::peer::connect::Connector;
use crate::peer::handshake::Own;
use crate::peer::streams::Streams;
use crate::peer::urls::Urls;
use crate::peer::{self, PeerThread, Task, snapshot_receive};
use crate::runtime::backend_thread::BackendThread;
use crate::runtime::inbox::Inbox;
use crate::runtime::log_read_thread::LogReadThread;
use crate::runtime::long_threads::LongThreads;
use crate::runtime::mailbox::Mailbox;
use crate::runtime::node_thread::NodeThread;
use crate::runtime::progress::Progress;
use crate::runtime::services::MemberAccess;
use crate::runtime::wal_thread::WalThread;
use crate::runtime::{backup_thread, mounts};
use crate::shared::Shared;
use crate::start::cluster::restore;
use crate::start::prepared::Prepared;
use crate::start::repair::{OPENING, Process};
use crate::start::{
    is_initialized, member_clients, repair_config, settings_check, start_failed, start_observed,
};
use crate::{availability, inspection, milestones, node_options};

/// Time for clients to finish when a server at a terminal stops.
const TERMINAL_TIMEOUT: Duration = Duration::from_millis(300);

/// Time for connections to close before a member with a stalled disk exits.
const STALLED_TIMEOUT: Duration = Duration::from_millis(500);

/// Time for clients and threads to finish before a repair or a promotion.
const RESTART_TIMEOUT: Duration = Duration::from_millis(500);

/// Time for the last uploads of the backup.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The variable in which a process that restarts itself passes on its [`EarlierRun`].
const EARLIER_RUN: &str = "QUORATE_EARLIER_RUN";

/// Where `ctl` looks for a server by default.
const DEFAULT_ENDPOINT: &str = "http://localhost:2379";

/// Runs the server until it is stopped. The first of `arguments` is the program's name.
pub fn run(arguments: &[String], environment: &Environment) -> ExitCode {
    let for_people = !config::is_called_etcd(arguments) && std::io::stderr().is_terminal();
    let mut loaded = match config::load(arguments, environment) {
        Ok(loaded) => loaded,
        Err(exit) => return exit.report(for_people),
    };
    if let Some(report) = loaded.report {
        return settings_check::run(&loaded.config, environment, report).report(false);
    }
    if for_people {
        loaded.config.logging.suit_people();
    }
    let logger = match Logger::start(&loaded.config.logging) {
        Ok(logger) => logger,
        Err(error) => return Exit::invalid(error.to_string()).report(for_people),
    };
    logger.install(backup::is_in_library);
    logger.notices(&loaded.notices);
    descriptors::raise_limit();
    process::scheduling::prepare();
    let ended = start_and_serve(&loaded.config, environment, &logger);
    logger.flush();
    match ended {
        Ok(End::Signal(signal)) => shutdown::end_by(signal),
        Ok(End::Exit) => ExitCode::SUCCESS,
        Ok(End::Restart(run)) => {
            let error = shutdown::restart(EARLIER_RUN, &peer::repair::json(&run));
            tracing::error!(%error, "cannot run the program again; the repair or promotion begins with the next start");
            logger.flush();
            ExitCode::FAILURE
        }
        Err(exit) => {
            logger.notices(&exit.notices);
            logger.flush();
            ExitCode::from(exit.code)
        }
    }
}

/// What the process does after its member has stopped.
enum End {
    Exit,
    Signal(Signal),
    /// It begins again, so that a repair or a promotion takes the same path as after a crash.
    Restart(EarlierRun),
}

fn start_and_serve(
    config: &Config,
    environment: &Environment,
    logger: &Logger,
) -> Result<End, Exit> {
    let signals = StopSignals::install()
        .map_err(|error| Exit::start_failed(format!("cannot handle signals: {error}")))?;
    let readiness = Readiness::start(environment.get("NOTIFY_SOCKET").map(String::as_str))
        .map_err(no_thread)?;
    readiness.show(|| OPENING.to_owned());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Exit::start_failed(error.to_string()))?;
    let earlier = environment.get(EARLIER_RUN).and_then(|run| serde_json::from_str(run).ok());
    let has_vanished = earlier.is_some() && !is_initialized(config, &OsDisk)?;
    let generated = has_vanished.then(|| GeneratedFiles::expect_in(&config.data_dir));
    let Prepared { backup, stores, connector, endpoints } =
        Prepared::new(config, environment, Run::Real)?;
    let (listeners, spans) = {
        let _entered = runtime.enter();
        let spans = config.monitoring.tracing.as_ref().and_then(|tracing| {
            let warn = |error: &String| tracing::warn!(error, "no spans are exported");
            Spans::start(tracing).inspect_err(warn).ok()
        });
        (endpoints.bind(config, environment)?, spans)
    };
    drop(generated);
    if config.store.memory_mlock
        && let Err(error) = memory::lock()
    {
        tracing::warn!(%error, "--memory-mlock has no effect: it needs CAP_IPC_LOCK, or no limit on locked memory (LimitMEMLOCK=infinity)");
    }
    if let Some(warning) = config::BUILD_WARNING {
        tracing::warn!("{warning}");
    }
    let has_data = is_initialized(config, &OsDisk)?;
    milestones::starting(config, has_data);
    logger.notice(&config.starting_notice(has_data).detail());
    if config.logging.format == Format::Terminal {
        let data_dir = config.data_dir.display();
        tracing::info!(name = config.name, %data_dir, "starting Quorate {}", env!("CARGO_PKG_VERSION"));
    }
    let audit = Audit::start(config, &signals)?;
    let process = Process {
        runtime: &runtime,
        listeners: &listeners,
        connector: &connector,
        readiness: &readiness,
        audit: audit.as_ref(),
        earlier,
    };
    let member = Member::start(config, &process, spans, backup, stores.as_ref())?;
    runtime.block_on(member.serve(config, listeners, signals.first(), &readiness))
}

/// Logs how to connect, for a user who has started the server in a terminal.
fn greet(config: &Config) {
    let urls = texts(&config.urls.listen_client);
    // As it was called: the same works in another shell.
    let program = std::env::args().next().unwrap_or_else(|| "quorate".to_owned());
    let endpoint = match urls.first() {
        Some(first) if !urls.contains(&DEFAULT_ENDPOINT) => format!(" --endpoints {first}"),
        _ => String::new(),
    };
    tracing::info!(
        "serving clients on {}. Try in another shell:\n\n    {program} ctl{endpoint} put greeting hello\n    \
         {program} ctl{endpoint} get greeting\n    {program} ctl{endpoint} console\n\nCtrl-C stops the server.\n",
        urls.join(", ")
    );
}

/// What the threads that write to and read from the disk work on.
struct DiskWork<'a> {
    disk: &'a Arc<dyn Disk>,
    data_dir: &'a DataDir,
    wal: Wal,
    reader: Reader,
    wal_jobs: Receiver<WalJob>,
    backend_jobs: Receiver<BackendJob>,
    log_reads: Receiver<LogRead>,
    feed: Option<Feed>,
}

fn spawn_disk_threads(
    config: &Config,
    work: DiskWork<'_>,
    inbox: &Inbox,
    metrics: &Metrics,
) -> std::io::Result<(Vec<JoinHandle<()>>, Vec<Progress>)> {
    let DiskWork { disk, data_dir, wal, reader, wal_jobs, backend_jobs, log_reads, feed } = work;
    let wal_thread = WalThread {
        wal,
        disk: Arc::clone(disk),
        snap_dir: data_dir.snap().to_owned(),
        reader,
        snapshots_max: config.raft.snapshots_max,
        jobs: wal_jobs,
        inbox: inbox.clone(),
        work: Arc::clone(&metrics.disk),
        sync: !config.store.unsafe_no_fsync,
    };
    let backend_thread = BackendThread {
        jobs: backend_jobs,
        backup: feed,
        inbox: inbox.clone(),
        work: Arc::clone(&metrics.disk),
    };
    let log_read_thread = LogReadThread {
        disk: Arc::clone(disk),
        wal_dir: data_dir.wal().to_owned(),
        reads: log_reads,
        inbox: inbox.clone(),
    };
    Ok([wal_thread.spawn()?, backend_thread.spawn()?, log_read_thread.spawn()?].into_iter().unzip())
}

/// A running member.
struct Member {
    shared: Shared,
    acceptor: Acceptor,
    drain: Drain,
    /// Distributes the sockets of other members.
    peer_acceptor: Acceptor,
    inbox: Inbox,
    ended: oneshot::Receiver<Stop>,
    disk_threads: Vec<JoinHandle<()>>,
    serving_threads: Vec<JoinHandle<()>>,
    backup: Option<(Feed, JoinHandle<()>)>,
    /// Used by calls until the end.
    _long_threads: LongThreads,
    /// Holds the lock on the data directory.
    data_dir: DataDir,
}

impl Member {
    fn start(
        config: &Config,
        process: &Process<'_>,
        spans: Option<Spans>,
        backup: Option<Settings>,
        stores: Option<&restore::Stores>,
    ) -> Result<Self, Exit> {
        let (origin, connector) = (Instant::now(), process.connector);
        let disk: Arc<dyn Disk> = Arc::new(OsDisk);
        let (Started { node, wal, data_dir, effects }, known_members, metrics) =
            start_observed(config, process, &disk, stores, origin)?;
        let backup = backup.zip(metrics.backup.clone());
        let backup = backup.map(|(settings, stats)| backup_thread::spawn(settings, &node, stats));
        let backup = backup.transpose().map_err(no_thread)?;
        let feed = backup.as_ref().map(|(feed, _)| feed.clone());
        // Bounded by the node's own limits on jobs in flight.
        let (wal_jobs, wal_queue) = channel();
        let (backend_jobs, backend_queue) = channel();
        let (log_reads, log_read_queue) = channel();
        let (ended_sender, ended) = oneshot::channel();
        let (drain, draining) = drain::channel();
        let long_threads = LongThreads::new().map_err(start_failed)?;
        let (member, limits) = access(config, process, &node, &long_threads, &metrics, origin)?;
        let (inbox, mailboxes) = (member.inbox.clone(), Arc::clone(&member.mailboxes));
        let gate = Arc::new(Gate::new(Access::Starting));
        let shared =
            Shared { member, limits, metrics: Arc::clone(&metrics), spans, gate, draining };
        // The peer thread limits its connections itself.
        let (peer_acceptor, sockets) = Acceptor::new(1, Connections::unbounded());
        let sockets = sockets.into_iter().next().expect("one thread");
        let snapshots = snapshot_settings(config, &disk, &data_dir);
        let peer_thread = PeerThread {
            known_members,
            tasks: tasks(config, feed.clone()),
            ..peer_thread(config, connector, &shared, snapshots, sockets)
        };
        let work = DiskWork {
            disk: &disk,
            data_dir: &data_dir,
            wal,
            reader: node.reader(),
            wal_jobs: wal_queue,
            backend_jobs: backend_queue,
            log_reads: log_read_queue,
            feed,
        };
        let disks = spawn_disk_threads(config, work, &inbox, &metrics);
        let (mut disk_threads, progress) = disks.map_err(no_thread)?;
        let node_thread = NodeThread {
            progress,
            node,
            effects,
            outbox: Arc::clone(&peer_thread.outbox),
            queued_bytes: Arc::clone(&peer_thread.queued_bytes),
            wal: wal_jobs,
            backend: backend_jobs,
            log_reads,
            mailboxes,
            started: origin,
            stats: Arc::clone(&metrics.apply),
            ended: Some(ended_sender),
        };
        let tick = config.raft.heartbeat_interval;
        disk_threads.push(node_thread.spawn(inbox.clone(), tick).map_err(no_thread)?);
        disk_threads.push(peer_thread.spawn().map_err(no_thread)?);
        let (acceptor, serving_threads) = spawn_serving_threads(config, shared.clone())?;
        Ok(Self {
            shared,
            acceptor,
            drain,
            peer_acceptor,
            inbox,
            ended,
            disk_threads,
            serving_threads,
            backup,
            _long_threads: long_threads,
            data_dir,
        })
    }

    async fn serve(
        mut self,
        config: &Config,
        listeners: Listeners,
        mut signal: oneshot::Receiver<Signal>,
        readiness: &Readiness,
    ) -> Result<End, Exit> {
        let mut acceptors = tokio::task::JoinSet::new();
        // It ends with them.
        acceptors.spawn(mounts::watch(&self.data_dir, self.inbox.clone()));
        for bound in listeners.metrics {
            accept(&mut acceptors, &self.acceptor, &self.shared.draining, bound);
        }
        let mut accept_clients = || {
            for bound in listeners.clients.hand_out()? {
                bound.announce();
                accept(&mut acceptors, &self.acceptor, &self.shared.draining, bound);
            }
            Ok(())
        };
        // Other members are served until the end, because this member may transfer its leadership.
        let (_peer_drain, peer_draining) = drain::channel();
        let mut peer_acceptors = tokio::task::JoinSet::new();
        for bound in listeners.peers {
            bound.announce_peers();
            accept(&mut peer_acceptors, &self.peer_acceptor, &peer_draining, bound);
        }
        let status = Arc::clone(&self.shared.member.handles.status);
        let gate = &self.shared.gate;
        let member = &self.shared.member;
        milestones::started(config, &member.handles);
        readiness.show(|| "catching up with the cluster".to_owned());
        let ready =
            availability::until_ready(gate, member, &listeners.clients, &mut accept_clients);
        let outcome = tokio::select! {
            opened = ready => {
                opened?;
                config.auth.check(member.handles.reader.auth().is_enabled())?;
                // Scripts connect as soon as they have read the next lines.
                listeners.clients.open()?;
                milestones::ready(&member.handles);
                self.finish_repair(config)?;
                self.confirm_backup();
                gate.set(Access::Open);
                accept_clients()?;
                if config.logging.format == Format::Terminal {
                    greet(config);
                }
                tokio::select! {
                    never = availability::follow(gate, &status) => match never {},
                    never = notify_ready(&status, readiness) => match never {},
                    first = &mut signal => Outcome::Signal(first.ok()),
                    stop = &mut self.ended => Outcome::Ended(stop.ok()),
                }
            }
            first = &mut signal => Outcome::Signal(first.ok()),
            stop = &mut self.ended => Outcome::Ended(stop.ok()),
        };
        if gate.access() != Access::Open
            || matches!(outcome, Outcome::Ended(Some(Stop::Differs(_))))
        {
            // The stop must not wait for requests that wait for the start or for a stalled disk, nor answer from wrong data.
            gate.close_connections();
        }
        self.drain.begin();
        acceptors.shutdown().await;
        if matches!(outcome, Outcome::Ended(Some(Stop::Stalled(_) | Stop::Fault(_)))) {
            // The others elect at once when the port is closed. A process in a hung system call may linger with its sockets.
            peer_acceptors.shutdown().await;
        }
        self.end(config, outcome, signal).await
    }

    /// Stops the member, and decides what the process does next.
    async fn end(
        self,
        config: &Config,
        outcome: Outcome,
        mut signal: oneshot::Receiver<Signal>,
    ) -> Result<End, Exit> {
        if let Outcome::Ended(Some(Stop::Fault(machine::Fault::Storage(fault)))) = &outcome
            && mounts::is_rename(fault)
        {
            tracing::error!("{fault}");
            // The host may have no directory there yet, and a new container would begin an empty store.
            let stopped = self.stop(config, outcome, None).await;
            return signal.await.map_or(stopped, |first| Ok(End::Signal(first)));
        }
        let restart = self.note_repair(config, &outcome)?;
        let end = self.stop(config, outcome, restart).await?;
        // A signal during the stop must not be lost in the restart.
        Ok(signal.try_recv().map_or(end, End::Signal))
    }

    /// Lets the backup begin a chain, even if the member stops right after its first write.
    ///
    /// A ready member has applied an entry that it proposed during this start, so it has all earlier writes.
    fn confirm_backup(&self) {
        if let Some((feed, _)) = &self.backup {
            let index = self.shared.member.handles.status.applied_index();
            feed.confirm(Confirmation { index, asked: self.shared.member.started.into() });
        }
    }

    /// Records that a repair before this start has ended, and publishes the last ones.
    fn finish_repair(&self, config: &Config) -> Result<(), Exit> {
        match node::startup::finish(&OsDisk, &repair_config(config)?) {
            Ok(repairs) => drop(self.shared.metrics.repairs.get_or_init(|| repairs)),
            Err(fault) => tracing::warn!(%fault, "cannot update the journal of repairs"),
        }
        Ok(())
    }

    /// Notes for the next start why the node has ended. Returns the run if that start is to follow at once.
    fn note_repair(&self, config: &Config, outcome: &Outcome) -> Result<Option<EarlierRun>, Exit> {
        let (Outcome::Ended(Some(stop)), handles) = (outcome, &self.shared.member.handles) else {
            return Ok(None);
        };
        let noted = node::startup::after_stop(
            &OsDisk,
            &repair_config(config)?,
            stop,
            &handles.status,
            &handles.reader,
        );
        match noted {
            // Status 0 would say that an operator has removed the member.
            Err(fault) if matches!(stop, Stop::Removed) => {
                Err(Exit::member_stopped(fault.to_string()))
            }
            noted => Ok(noted
                .inspect_err(|fault| tracing::error!(%fault, "cannot begin a repair"))
                .unwrap_or(None)),
        }
    }

    /// Waits for clients, then stops the node, then waits for the disk threads.
    async fn stop(
        self,
        config: &Config,
        outcome: Outcome,
        restart: Option<EarlierRun>,
    ) -> Result<End, Exit> {
        if let Outcome::Ended(Some(Stop::Stalled(waited))) = outcome {
            tokio::time::sleep(STALLED_TIMEOUT).await;
            #[expect(
                clippy::mem_forget,
                reason = "joining threads and closing files would wait for the disk"
            )]
            std::mem::forget(self);
            return Err(stalled(waited));
        }
        let spans = self.shared.spans.clone();
        let Self { acceptor, inbox, ended, disk_threads, serving_threads, _long_threads, .. } =
            self;
        tracing::info!(target: DETAIL, name = config.name, "closing etcd server");
        // Serving threads end when their acceptors are dropped and their connections are closed.
        drop(acceptor);
        let mut timeout =
            if restart.is_some() { RESTART_TIMEOUT } else { config.raft.request_timeout() };
        let is_at_terminal = config.logging.format == Format::Terminal;
        if is_at_terminal {
            tracing::info!("stopping");
            // A person waits.
            timeout = timeout.min(TERMINAL_TIMEOUT);
        }
        let have_finished = tokio::select! {
            is_in_time = joined(serving_threads, timeout) => is_in_time,
            () = self.drain.settled() => true,
        };
        if !have_finished {
            tracing::warn!(?timeout, "clients did not finish in time; their connections are cut");
        }
        let (signal, stop) = match outcome {
            Outcome::Ended(stop) => (None, stop),
            Outcome::Signal(signal) => {
                inbox.send(Event::Stop);
                (signal, ended.await.ok())
            }
        };
        drop(inbox);
        joined(disk_threads, timeout).await;
        if let Some((feed, thread)) = self.backup {
            feed.stop();
            if !joined(vec![thread], BACKUP_TIMEOUT).await {
                tracing::warn!("the backup lacks this member's last changes until it starts again");
            }
        }
        if let Some(spans) = spans {
            spans.stop().await;
        }
        tracing::info!(target: DETAIL, name = config.name, "closed etcd server");
        if is_at_terminal {
            tracing::info!("stopped");
        }
        match stop {
            _ if let Some(run) = restart => Ok(End::Restart(run)),
            Some(Stop::Paused) => {
                Err(Exit::member_stopped("another cluster lists this member".to_owned()))
            }
            Some(Stop::Fault(fault)) => Err(failed(&fault)),
            Some(Stop::LostEntries(lost)) => Err(Exit::member_stopped(lost.to_string())),
            Some(Stop::Differs(difference)) => Err(Exit::member_stopped(difference.to_string())),
            Some(Stop::Stalled(waited)) => Err(stalled(waited)),
            Some(Stop::LeftBehind(other)) => Err(Exit::member_stopped(format!(
                "the cluster at {} continues without this member",
                other.peers.join(", ")
            ))),
            Some(Stop::Requested | Stop::Removed | Stop::Promotion) | None => {
                Ok(signal.map_or(End::Exit, End::Signal))
            }
        }
    }
}

fn spawn_serving_threads(
    config: &Config,
    shared: Shared,
) -> Result<(Acceptor, Vec<JoinHandle<()>>), Exit> {
    let Memory { serving_threads, .. } = config.memory;
    let connections = Arc::clone(&shared.metrics.resources.connections);
    let draining = shared.draining.clone();
    serving_thread::spawn(serving_threads, connections, &draining, |number| shared.serving(number))
        .map_err(no_thread)
}

/// Returns what threads need to have services, and the limits on their connections.
fn access(
    config: &Config,
    process: &Process<'_>,
    node: &Node,
    long_threads: &LongThreads,
    metrics: &Metrics,
    started: Instant,
) -> Result<(MemberAccess, Arc<Limits>), Exit> {
    let limits = node_options::connections(config);
    limits.grow_with_memory(config.memory.answer_memory_bytes_max);
    let options = node_options::services(config, limits.responses.clone()).map_err(start_failed)?;
    let access = MemberAccess {
        inbox: Inbox::default(),
        // The last mailbox belongs to the peer thread.
        mailboxes: (0..=config.memory.serving_threads).map(|_| Mailbox::default()).collect(),
        started,
        long_threads: long_threads.handle(),
        members: member_clients(config, process.connector, node),
        handles: MemberHandles {
            reader: node.reader(),
            status: node.status(),
            ids: node.request_ids(),
            peers: Arc::default(),
            long_work: LongWork::new(long_threads.count()),
            hashes: Arc::default(),
            inspection: Arc::new(inspection::new(config)),
            audit: process.audit.map(|it| Arc::clone(&it.log)),
            pressure: memory::watch(config.memory.limit_bytes, config.memory.limit_source)
                .map_err(no_thread)?,
        },
        options: Arc::new(options),
        stats: Arc::clone(&metrics.services),
    };
    Ok((access, Arc::new(limits)))
}

/// Where received snapshots are stored.
fn snapshot_settings(
    config: &Config,
    disk: &Arc<dyn Disk>,
    data_dir: &DataDir,
) -> snapshot_receive::Settings {
    snapshot_receive::Settings {
        disk: Arc::clone(disk),
        database: data_dir.database(),
        machine: node_options::machine(config),
        backend: node_options::backend(config).options,
    }
}

fn peer_thread(
    config: &Config,
    connector: &Connector,
    shared: &Shared,
    snapshots: snapshot_receive::Settings,
    sockets: tokio::sync::mpsc::Receiver<AcceptedSocket>,
) -> PeerThread {
    let status = &shared.member.handles.status;
    let streams = Arc::<Streams>::default();
    // After `member update`, the settings may still have the old URLs.
    let membership = shared.member.handles.reader.membership();
    let listed = membership.member(status.member()).map(|own| Urls::parse(&own.peer_urls));
    // A member that joins knows no membership yet, but `--initial-cluster` has matched it.
    let initial = || config.initial_members().ok()?.remove(&config.name);
    let mut advertised = listed.or_else(initial).unwrap_or_default();
    advertised.extend(config.urls.advertise_peer.iter().cloned());
    advertised.sort();
    advertised.dedup();
    PeerThread {
        own: Own { member: status.member(), cluster: status.cluster() },
        advertised: texts(&advertised).join(","),
        connector: connector.clone(),
        heartbeat_interval: config.raft.heartbeat_interval,
        shared: shared.clone(),
        snapshots,
        downgrade_interval: config.cluster.downgrade_check_interval,
        corruption: node_options::corruption(config),
        tasks: Vec::new(),
        queued_bytes: Arc::default(),
        outbox: Arc::new(streams.outbox()),
        streams,
        known_members: Vec::new(),
        sockets,
    }
}

/// Accepts connections until draining begins.
fn accept(
    acceptors: &mut tokio::task::JoinSet<()>,
    acceptor: &Acceptor,
    draining: &Draining,
    bound: Bound,
) {
    let Bound { listener, protocols, .. } = bound;
    acceptors.spawn(acceptor.clone().accept(listener, protocols, draining.clone()));
}

fn stalled(waited: Duration) -> Exit {
    Exit::member_stopped(format!(
        "the disk has made no progress for {} s (--disk-stall-exit), and the other members serve without this one; check \
         the device and its file system, then start the member again",
        waited.as_secs()
    ))
}

fn failed(fault: &machine::Fault) -> Exit {
    let remedy = match fault {
        machine::Fault::Storage(storage::Fault::Full { .. }) => {
            ", then restart (with --max-wals 1 to remove old log segments)"
        }
        _ => "",
    };
    Exit::member_stopped(format!("{fault}{remedy}"))
}

fn no_thread(error: impl std::fmt::Display) -> Exit {
    start_failed(format!("cannot start a thread: {error}"))
}

/// Why serving ended.
enum Outcome {
    Signal(Option<Signal>),
    Ended(Option<Stop>),
}

/// Tells systemd when the next member may stop.
async fn notify_ready(status: &SharedStatus, readiness: &Readiness) -> Infallible {
    status.until(|| !status.awaits_vote()).await;
    readiness.ready();
    std::future::pending().await
}

/// Returns the tasks that the member runs for itself.
fn tasks(config: &Config, feed: Option<Feed>) -> Vec<Task> {
    let mut tasks: Vec<Task> = Vec::new();
    if let (Some(feed), Some(backup)) = (feed, &config.backup) {
        let interval = backup.interval;
        tasks.push(Box::new(move |services| {
            Box::pin(backup_thread::confirm(services, feed, interval))
        }));
    }
    tasks
}
