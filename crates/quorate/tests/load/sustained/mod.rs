//! A client misbehaves without pause, and connects again when it is cut off. Ordinary clients of
//! the same member get no error.
//!
//! With `QUORATE_FLOOD_SECONDS`, their p99 is also compared with a baseline: the same load while
//! that client floods another member, and so takes about the same CPU time. That needs an idle
//! machine and `--test-threads=1`.

mod clients;
mod v2;
mod v3;

use std::net::SocketAddr;
use std::time::Duration;

use lab::testing::cluster::{Cluster, PAUSE, Timers};
use lab::testing::server::Server;
use lab::workspace;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// The p99 of ordinary calls over that of the baseline.
const RATIO_MAX: u32 = 5;
/// Is not measured: with the least priority, some floods take that long to have an effect.
const LEAD: Duration = Duration::from_secs(3);
/// How long a flood lasts without a baseline.
const BRIEF: Duration = Duration::from_secs(1);
/// A member needs new files while it is flooded.
const SNAPSHOTS: [&str; 2] = ["--snapshot-count=400", "--snapshot-catchup-entries=400"];

#[derive(Clone, Copy)]
struct Flood {
    members: usize,
    flags: &'static [&'static str],
    /// A line of shell that limits the members.
    limit: &'static str,
    /// How many tasks misbehave at once.
    tasks: u32,
    /// Whether the flood begins [`LEAD`] before the ordinary clients, which would notice that.
    causes_election: bool,
}

const FLOOD: Flood =
    Flood { members: 1, flags: &[], limit: "true", tasks: 1, causes_election: false };

/// The flooded member, as one task sees it.
#[derive(Clone, Copy)]
struct Target {
    client: SocketAddr,
    peer: SocketAddr,
    task: u32,
}

/// One round of misbehavior. An error means that the member has refused it, as it may.
trait Round: AsyncFn(Target) -> Result<(), Refusal> + Clone + Send + 'static {}

impl<T: AsyncFn(Target) -> Result<(), Refusal> + Clone + Send + 'static> Round for T {}

type Refusal = Box<dyn std::error::Error>;

impl Flood {
    async fn check(self, round: impl Round) {
        self.check_after(async |_| {}, round).await;
    }

    /// `prepare` writes what the flood reads.
    #[expect(clippy::print_stderr, reason = "results for `--nocapture`")]
    async fn check_after(self, prepare: impl AsyncFn(&Server), round: impl Round) {
        let mut own = self.start(&prepare).await;
        if let Ok(seconds) = std::env::var("QUORATE_FLOOD_SECONDS") {
            let time = Duration::from_secs(seconds.parse().expect("a number"));
            let other = self.start(&prepare).await;
            let baseline = self.p99(&own, &other, LEAD, time, round.clone()).await;
            let flooded = self.p99(&own, &own, LEAD, time, round).await;
            eprintln!("a p99 of {flooded:?}, and {baseline:?} as the baseline");
            assert!(flooded <= RATIO_MAX * baseline, "ordinary clients are delayed");
        } else {
            self.p99(&own, &own, Duration::ZERO, BRIEF, round).await;
        }
        assert!(own.places.iter_mut().flat_map(|place| &mut place.server).all(Server::is_running));
    }

    async fn start(self, prepare: &impl AsyncFn(&Server)) -> Cluster {
        let mut cluster = Cluster::planned_with(self.members, Timers::Default);
        for number in 0..self.members {
            let setup = cluster.setup(number, &cluster.list(self.members), "new");
            let flags = SNAPSHOTS.iter().chain(self.flags);
            let setup = flags.fold(setup.after_shell(self.limit), |setup, flag| setup.flag(*flag));
            cluster.places[number].server = Some(setup.spawn());
        }
        assert!(cluster.places.iter().flat_map(|place| &place.server).all(Server::serves));
        prepare(first(&cluster)).await;
        cluster
    }

    /// Returns the p99 of the clients of `own`, while `round` is repeated at `flooded`.
    async fn p99(
        self,
        own: &Cluster,
        flooded: &Cluster,
        lead: Duration,
        time: Duration,
        round: impl Round,
    ) -> Duration {
        let peer = flooded.places[0].peer["http://".len()..].parse().expect("an address");
        let client = first(flooded).address();
        let (is_over, over) = tokio::sync::oneshot::channel::<()>();
        let flood = move || {
            // As if it ran on another machine.
            workspace::least_priority().expect("any thread may");
            workspace::block_on(async {
                let mut tasks = JoinSet::new();
                for task in 0..self.tasks {
                    tasks.spawn_local(repeat(round.clone(), Target { client, peer, task }));
                }
                tokio::select! {
                    _ = over => Ok(()),
                    Some(Err(panic)) = tasks.join_next() => Err(panic.into()),
                }
            })
        };
        let mut flood = Some(flood);
        let mut thread = None;
        let mut begin = || thread = thread.take().or_else(|| flood.take().map(std::thread::spawn));
        if self.causes_election {
            begin();
            tokio::time::sleep(LEAD).await;
        }
        let p99 = Box::pin(clients::p99(first(own), lead, time, begin)).await;
        drop(is_over);
        thread.expect("begun").join().expect("no panic").expect("the flood goes on");
        p99
    }
}

fn first(cluster: &Cluster) -> &Server {
    cluster.places[0].server.as_ref().expect("it runs")
}

async fn repeat(round: impl Round, target: Target) {
    loop {
        if round(target).await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Sends `request` on a new connection, and reads until the member closes it.
async fn exchange(address: SocketAddr, request: &[u8]) -> Result<(), Refusal> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(request).await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    Ok(())
}

/// Returns an HTTP/1.1 request. `head` is its first line and further headers.
fn request(head: &str, body: &[u8]) -> Vec<u8> {
    let length = body.len();
    let head = format!("{head}\r\nHost: a\r\nConnection: close\r\nContent-Length: {length}");
    [head.as_bytes(), b"\r\n\r\n", body].concat()
}
