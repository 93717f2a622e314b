//! How long a get takes while heavy work goes on beside it.
//!
//! One server with a million keys, each written twice. A writer puts 500 times a second and two readers get random keys
//! one after the other, all the time. The heavy work comes one after another, each with a client of its own whose thread has
//! the least priority: it stands for a client on another machine, which would not take the readers' processors.

use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use lab::grpc::Connection;
use lab::random::Random;
use lab::workspace;
use prost::Message;
use proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, PutRequest, RangeRequest, RangeResponse, SnapshotRequest,
};

use super::Pair;
use super::server::{Server, Target};
use super::table::{Row, Table, percentile_ms};

const RANGE: &str = "/etcdserverpb.KV/Range";
const PREFIX: &str = "/registry/pods/";
const KEYS: usize = 1_000_000;
const VALUE_BYTES: usize = 256;
const READERS: u32 = 2;
const PUTS_PER_SECOND: u32 = 500;
const LISTS: usize = 4;
const IDLE: Duration = Duration::from_secs(10);
/// Between two works: what the last one has left behind settles.
const PAUSE: Duration = Duration::from_secs(3);
/// Gets that the work has held up are answered within this time.
const LAST_GETS: Duration = Duration::from_millis(100);
const MEMORY_SAMPLES: Duration = Duration::from_millis(10);

/// What goes on beside the gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Nothing,
    Compaction,
    Defragmentation,
    Snapshot,
    Lists,
}

const WORKS: [Work; 5] =
    [Work::Nothing, Work::Compaction, Work::Defragmentation, Work::Snapshot, Work::Lists];

impl Work {
    fn name(self) -> String {
        match self {
            Self::Nothing => "nothing".to_owned(),
            Self::Compaction => "compaction of a million revisions".to_owned(),
            Self::Defragmentation => "defragmentation".to_owned(),
            Self::Snapshot => "snapshot".to_owned(),
            Self::Lists => format!("{LISTS} lists of all keys"),
        }
    }
}

/// Latencies of gets since they were last taken.
type Gets = Arc<Mutex<Vec<Duration>>>;

/// `rate` limits the gets per second of all readers together.
pub(super) async fn measure(pair: &Pair, rate: Option<NonZeroU32>) -> Result<Table> {
    let headings =
        &["beside", "p99 of a get, ms", "longest get, ms", "takes, s", "more memory, MiB"];
    let mut table = Table::new(headings, pair);
    table
        .add(async |side| rows(&Server::start(pair, side, 1, Target::All).await?, rate).await)
        .await?;
    Ok(table)
}

async fn rows(server: &Server, rate: Option<NonZeroU32>) -> Result<Vec<Row>> {
    for _twice in 0..2 {
        server.fill(PREFIX, KEYS, VALUE_BYTES, 0).await?;
    }
    let (gets, port) = (Gets::default(), server.port(0));
    let load = std::thread::Builder::new().name("load".to_owned()).spawn({
        let gets = Arc::clone(&gets);
        move || workspace::block_on(load(port, rate, gets))
    })?;
    let mut rows = Vec::new();
    for work in WORKS {
        std::thread::sleep(PAUSE);
        take(&gets);
        let (seconds, grown_mib) = beside(work, server)?;
        std::thread::sleep(LAST_GETS);
        let mut latencies = take(&gets);
        ensure!(!load.is_finished(), "{:?}", load.join().map_err(|_panic| "the load panicked"));
        let per_second =
            f64::from(u32::try_from(latencies.len())?) / (seconds + LAST_GETS.as_secs_f64());
        workspace::warn(&format!("    {}: {per_second:.0} gets per second", work.name()));
        let [p99, longest] = [990, 1000].map(|permille| percentile_ms(&mut latencies, permille));
        rows.push((work.name(), vec![p99, longest, seconds, grown_mib]));
    }
    Ok(rows)
}

/// Takes the latencies so far.
fn take(gets: &Gets) -> Vec<Duration> {
    std::mem::take(&mut *gets.lock().unwrap_or_else(std::sync::PoisonError::into_inner))
}

/// Does the work; returns how long it took in seconds, and by how many MiB the server's memory grew at most.
fn beside(work: Work, server: &Server) -> Result<(f64, f64)> {
    let port = server.port(0);
    let before = server.anonymous_mib()?;
    let started = Instant::now();
    let heavy = std::thread::spawn(move || {
        workspace::least_priority()?;
        workspace::block_on(carry_out(work, port))
    });
    let mut most = before;
    while !heavy.is_finished() {
        most = most.max(server.anonymous_mib()?);
        std::thread::sleep(MEMORY_SAMPLES);
    }
    match heavy.join() {
        Ok(result) => result.with_context(|| work.name())?,
        Err(_panic) => bail!("the client for {} panicked", work.name()),
    }
    Ok((started.elapsed().as_secs_f64(), most - before))
}

async fn carry_out(work: Work, port: u16) -> Result<()> {
    let connection = Connection::open(port).await?;
    match work {
        Work::Nothing => tokio::time::sleep(IDLE).await,
        Work::Compaction => {
            let probe = RangeRequest { key: "none".into(), ..RangeRequest::default() };
            let answer = connection.call(RANGE, &probe.encode_to_vec(), None).await?;
            let message = answer.messages.first().context("no answer")?;
            let header = RangeResponse::decode(message.clone())?.header.context("no header")?;
            let request = CompactionRequest { revision: header.revision, physical: true };
            drain(&connection, "/etcdserverpb.KV/Compact", &request).await?;
        }
        Work::Defragmentation => {
            let request = DefragmentRequest::default();
            drain(&connection, "/etcdserverpb.Maintenance/Defragment", &request).await?;
        }
        Work::Snapshot => {
            let request = SnapshotRequest::default();
            let bytes = drain(&connection, "/etcdserverpb.Maintenance/Snapshot", &request).await?;
            ensure!(bytes > KEYS * VALUE_BYTES, "a snapshot of {bytes} bytes");
        }
        Work::Lists => {
            let mut lists = tokio::task::JoinSet::new();
            for _ in 0..LISTS {
                lists.spawn_local(list(port));
            }
            while let Some(listed) = lists.join_next().await {
                listed??;
            }
        }
    }
    Ok(())
}

async fn list(port: u16) -> Result<()> {
    let connection = Connection::open(port).await?;
    let mut end = PREFIX.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    let request =
        RangeRequest { key: PREFIX.into(), range_end: end.into(), ..RangeRequest::default() };
    let bytes = drain(&connection, RANGE, &request).await?;
    ensure!(bytes > KEYS * VALUE_BYTES, "a list of {bytes} bytes");
    Ok(())
}

/// Makes a call and lets go of what comes back; returns how many bytes that were.
async fn drain(connection: &Connection, path: &str, request: &impl Message) -> Result<usize> {
    connection.drain(path, &request.encode_to_vec()).await
}

/// The gets and puts that go on all the time. Ends only with an error.
async fn load(port: u16, rate: Option<NonZeroU32>, gets: Gets) -> Result<()> {
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn_local(write(port));
    for seed in 0..READERS {
        tasks.spawn_local(read(port, seed.into(), rate, Arc::clone(&gets)));
    }
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(())
}

async fn write(port: u16) -> Result<()> {
    let connection = Connection::open(port).await?;
    let mut random = Random::new(99);
    let mut turns = tokio::time::interval(Duration::from_secs(1) / PUTS_PER_SECOND);
    loop {
        turns.tick().await;
        let put = PutRequest {
            key: key(&mut random),
            value: vec![b'x'; VALUE_BYTES].into(),
            ..PutRequest::default()
        };
        let answer = connection.call("/etcdserverpb.KV/Put", &put.encode_to_vec(), None).await?;
        ensure!(answer.code == "0", "a put failed: {answer:?}");
    }
}

async fn read(port: u16, seed: u64, rate: Option<NonZeroU32>, gets: Gets) -> Result<()> {
    let connection = Connection::open(port).await?;
    let mut random = Random::new(seed);
    let period = rate.map(|rate| Duration::from_secs(READERS.into()) / rate.get());
    let mut turns = period.map(|period| tokio::time::interval(period.max(Duration::from_nanos(1))));
    loop {
        if let Some(turns) = &mut turns {
            turns.tick().await;
        }
        let get = RangeRequest { key: key(&mut random), ..RangeRequest::default() };
        let get = get.encode_to_vec();
        let started = Instant::now();
        let answer = connection.call(RANGE, &get, None).await?;
        let took = started.elapsed();
        ensure!(answer.code == "0", "a get failed: {answer:?}");
        gets.lock().unwrap_or_else(std::sync::PoisonError::into_inner).push(took);
    }
}

fn key(random: &mut Random) -> bytes::Bytes {
    format!("{PREFIX}{:012}", random.below(KEYS)).into()
}
