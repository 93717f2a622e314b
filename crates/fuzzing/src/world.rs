//! A member without threads and sockets: a node on a disk in memory, and the services of one serving thread around it.
//!
//! What the node, log and backend threads do is done here in between, one after the other, so that a run is a function of its
//! input.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use machine::{BackendJob, EventBatch};
use node::{Completion, Config, Effects, Event, InitialMember, Node, Now, Started, WalJob};
use port::http::HttpOptions;
use port::system::drain::{self, Drain, Draining};
use port::tls::ClientTls;
use proto::raftpb;
use server::config::Environment;
use server::http::serving::Serving;
use server::metrics::Metrics;
use server::node_options;
use server::peer::connect::Connector;
use server::peer::handshake::{self, Own};
use server::peer::http::PeerHttp;
use server::peer::inbox::NodeInbox;
use server::peer::transport::Transport;
use server::peer::{pipeline, snapshot_receive};
use server::runtime::inbox::Inbox;
use server::runtime::long_threads::LongThreads;
use server::runtime::mailbox::Mailbox;
use server::runtime::services::{AskMember, MemberAccess};
use service::MemberHandles;
use service::runtime::MemberError;
use service::worker_pool::LongWork;
use storage::mem::MemDisk;
use storage::wal::Wal;
use storage::{Disk, Fault, snap};

const TICK: Duration = Duration::from_millis(100);
/// Small, so that segments are cut and reserved without 64 MB each.
const SEGMENT_BYTES: u64 = 1 << 16;
const CACHE_BYTES: u64 = 1 << 20;
/// Ticks after which a lone member leads.
const START_TICKS_MAX: usize = 100;
/// Turns of work after which a member that does not come to rest is a bug.
const ROUNDS_MAX: usize = 10_000;
/// How often all tasks are let run before the node has its turn.
const YIELDS: usize = 16;
/// Turns without anything to do, with a pause before each, after which a call waits for something that will not come.
const IDLE_TURNS_MAX: usize = 2;
const IDLE_PAUSE: Duration = Duration::from_micros(300);

/// A node with its disk.
#[derive(Debug)]
pub struct Member {
    /// The node.
    pub node: Node,
    wal: Wal,
    data_dir: storage::datadir::DataDir,
    disk: Arc<dyn Disk>,
    now: Duration,
    wal_jobs: VecDeque<WalJob>,
    backend_jobs: VecDeque<BackendJob>,
    /// What the node answered since it was taken.
    pub completions: Vec<Completion>,
    /// What it published since it was taken.
    pub batches: Vec<Arc<EventBatch>>,
    /// What it sent since it was taken.
    pub messages: Vec<raftpb::Message>,
    /// Whether it has ended.
    pub has_ended: bool,
}

impl Member {
    /// Forms a cluster of `members` and starts the first.
    pub fn start(members: usize) -> Self {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let Started { node, wal, data_dir, effects } =
            Node::start(&disk, config(members), Now::default()).expect("an empty disk is fine");
        let mut member = Self {
            node,
            wal,
            data_dir,
            disk,
            now: Duration::ZERO,
            wal_jobs: VecDeque::new(),
            backend_jobs: VecDeque::new(),
            completions: Vec::new(),
            batches: Vec::new(),
            messages: Vec::new(),
            has_ended: false,
        };
        member.take_in(effects);
        member.settle();
        member
    }

    /// Where a leader's snapshots go.
    pub fn snapshot_settings(&self) -> snapshot_receive::Settings {
        snapshot_receive::Settings {
            disk: Arc::clone(&self.disk),
            database: self.data_dir.database(),
            machine: machine::Options {
                cache_bytes: CACHE_BYTES,
                ..node_options::machine(&defaults())
            },
            backend: storage::backend::Options {
                cache_bytes: CACHE_BYTES,
                ..node_options::backend(&defaults()).options
            },
        }
    }

    /// Lets a tick pass and does what it brings about.
    pub fn tick(&mut self) {
        self.now += TICK;
        let now = Now(self.now);
        self.handle([Event::Tick { now }]);
    }

    /// Gives the node events as one burst, and does all that they bring about.
    pub fn handle(&mut self, events: impl IntoIterator<Item = Event>) {
        if self.has_ended {
            return;
        }
        self.burst(events);
        self.settle();
    }

    fn burst(&mut self, events: impl IntoIterator<Item = Event>) {
        for event in events {
            let effects = self.node.handle(event);
            self.take_in(effects);
        }
        loop {
            let effects = self.node.advance();
            let has_more = effects.has_more;
            self.take_in(effects);
            if !has_more {
                break;
            }
        }
    }

    fn take_in(&mut self, effects: Effects) {
        self.wal_jobs.extend(effects.wal);
        self.backend_jobs.extend(effects.backend);
        self.completions.extend(effects.completions);
        self.batches.extend(effects.events);
        self.messages.extend(effects.messages);
        self.has_ended |= effects.stop.is_some();
    }

    /// Carries out jobs until there are none.
    fn settle(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let done = if let Some(job) = self.wal_jobs.pop_front() {
                let result = self.write(&job);
                Event::WalDone { job: job.job, result: result.map(|()| None) }
            } else if let Some(job) = self.backend_jobs.pop_front() {
                Event::BackendDone(job.run())
            } else {
                return;
            };
            if self.has_ended {
                return;
            }
            self.burst([done]);
        }
        unreachable!("the member comes to rest");
    }

    fn write(&mut self, job: &WalJob) -> Result<(), Fault> {
        if let Some((snapshot, _)) = &job.snapshot {
            snap::save(&*self.disk, self.data_dir.snap(), snapshot)?;
        }
        self.wal.append(&job.entries, job.hard_state.as_ref())?;
        if let Some((_, mark)) = &job.snapshot {
            self.wal.append_snapshot_record(mark)?;
        }
        job.release(&mut self.wal)?;
        self.wal.sync()
    }
}

fn config(members: usize) -> Config {
    let mut config = node_options::node(&defaults(), false, 0).expect("the defaults are valid");
    "m0".clone_into(&mut config.name);
    config.data_dir = PathBuf::from("/m0.etcd");
    config.wal.segment_bytes = SEGMENT_BYTES;
    config.machine.cache_bytes = CACHE_BYTES;
    config.backend.options.cache_bytes = CACHE_BYTES;
    let member = |number: usize| InitialMember {
        name: format!("m{number}"),
        peer_urls: vec![format!("http://127.0.0.1:{}", 2380 + number)],
    };
    config.bootstrap.members = (0..members).map(member).collect();
    config
}

fn defaults() -> server::config::Config {
    let loaded = server::config::load(&["etcd".to_owned()], &Environment::new());
    loaded.expect("the defaults are valid").config
}

/// A lone member that leads, and its services.
#[derive(Debug)]
pub struct World {
    member: Member,
    access: MemberAccess,
    /// The services, and what else connections need.
    pub serving: Rc<Serving>,
    /// Never drains.
    pub draining: Draining,
    _drain: Drain,
}

impl World {
    /// Starts the member and waits until it leads.
    pub fn new() -> Self {
        let mut member = Member::start(1);
        let status = member.node.status();
        for _ in 0..START_TICKS_MAX {
            if status.leader() != 0 && status.is_announced() {
                break;
            }
            member.tick();
        }
        assert!(status.is_announced(), "a lone member leads");
        thread_local! {
            static LONG_THREADS: LongThreads = LongThreads::new().expect("threads");
        }
        let metrics = metrics();
        let limits = node_options::connections(&defaults());
        let options = node_options::services(&defaults(), limits.responses.clone());
        let access = MemberAccess {
            inbox: Inbox::default(),
            mailboxes: Arc::new([Mailbox::default()]),
            started: Instant::now(),
            long_threads: LONG_THREADS.with(LongThreads::handle),
            members: Arc::new(no_members),
            handles: MemberHandles {
                reader: member.node.reader(),
                status,
                ids: member.node.request_ids(),
                peers: Arc::default(),
                long_work: LongWork::new(LONG_THREADS.with(LongThreads::count)),
                hashes: Arc::default(),
                pressure: Arc::default(),
                inspection: Arc::default(),
                audit: None,
            },
            options: Arc::new(options.expect("the defaults are valid")),
            stats: Arc::clone(&metrics.services),
        };
        let (drain, draining) = drain::channel();
        let serving = Serving {
            draining: draining.clone(),
            gate: Arc::default(),
            services: access.services(0),
            metrics,
            limits: Arc::new(limits),
            spans: None,
        };
        Self { member, access, serving: Rc::new(serving), draining, _drain: drain }
    }

    /// Runs `work` with everything that a serving thread has around it, until it is done or waits for what will not come.
    pub fn run(mut self, work: impl Future<Output = ()> + 'static) {
        thread_local! {
            static RUNTIME: tokio::runtime::Runtime = tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .max_blocking_threads(1)
                .build()
                .expect("a runtime");
        }
        RUNTIME.with(|runtime| {
            let tasks = tokio::task::LocalSet::new();
            tasks.block_on(runtime, self.turns(work));
        });
    }

    async fn turns(&mut self, work: impl Future<Output = ()> + 'static) {
        self.access.connect(0, &self.serving.services);
        self.serving.services.start_queues();
        let mut work = tokio::task::spawn_local(work);
        let mut idle = 0;
        while idle < IDLE_TURNS_MAX {
            for _ in 0..YIELDS {
                tokio::task::yield_now().await;
            }
            if work.is_finished() {
                return (&mut work).await.expect("a call does not panic");
            }
            if self.turn() {
                idle = 0;
            } else {
                idle += 1;
                tokio::time::sleep(IDLE_PAUSE).await;
            }
        }
    }

    /// Gives the node the events that wait for it. Returns false if there were none.
    fn turn(&mut self) -> bool {
        let events: Vec<Event> = self.access.inbox.take();
        if events.is_empty() {
            return false;
        }
        self.member.handle(events);
        let mailbox = &self.access.mailboxes[0];
        for batch in self.member.batches.drain(..) {
            mailbox.publish(&batch);
        }
        mailbox.complete(&mut self.member.completions);
        true
    }

    /// What the peer port serves.
    pub fn peer_port(&self) -> Rc<PeerHttp> {
        let MemberAccess { inbox, handles, started, .. } = self.access.clone();
        let services = self.serving.services.clone();
        let own = self.own();
        let introduction = handshake::introduction(own, "http://127.0.0.1:2380");
        let tls = &defaults().tls;
        let tls = ClientTls::new(&tls.peer, tls, None).expect("the defaults are valid");
        let connector = Connector::new(Arc::new(tls), TICK);
        let settings = pipeline::Settings { introduction, connector, heartbeat_interval: TICK };
        let network = Arc::default();
        let node_inbox =
            NodeInbox::new(inbox, Arc::default(), handles.peers, Arc::clone(&network), started);
        let transport =
            Transport::new(own, &services, node_inbox, Arc::default(), settings, Vec::new());
        let snapshots = self.member.snapshot_settings();
        Rc::new(PeerHttp::new(Rc::new(transport), services, snapshots, network))
    }

    /// Who the member is, as its peers know it.
    pub fn own(&self) -> Own {
        let status = &self.access.handles.status;
        Own { member: status.member(), cluster: status.cluster() }
    }

    /// What a listener serves.
    pub fn http_options() -> Arc<HttpOptions> {
        Arc::new(HttpOptions { metrics_only: false, gateway: true, ..HttpOptions::metrics_only() })
    }
}

/// Reaches no other member: there is none.
fn no_members() -> Rc<AskMember> {
    Rc::new(|_member, _request, _deadline| {
        Box::pin(async { Err(MemberError::NoAnswer(ErrorKind::NotConnected.into())) })
    })
}

impl Default for World {
    fn default() -> Self {
        Self::new()
    }
}

fn metrics() -> Arc<Metrics> {
    thread_local! {
        static METRICS: Arc<Metrics> =
            Arc::new(Metrics::new(&defaults()).expect("names are unique"));
    }
    METRICS.with(Arc::clone)
}
