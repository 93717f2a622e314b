//! Nine ordinary clients, each with a connection of its own, and what they measure.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use lab::grpc::{Connection, Frames, Sender};
use prost::Message;
use proto::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest,
    RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, WatchResponse, compare,
    request_op, watch_request,
};
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use tokio::task::JoinSet;

pub(super) const PUT: &str = "/etcdserverpb.KV/Put";
pub(super) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(super) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";
const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const LEASE_KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const LOCK: &str = "/v3lockpb.Lock/Lock";
const UNLOCK: &str = "/v3lockpb.Lock/Unlock";

/// How long a client waits for an answer, which then counts as an error.
const TIMEOUT: Duration = Duration::from_secs(5);
/// What a client rests between two requests.
const REST: Duration = Duration::from_millis(4);
const SMALL_BYTES: usize = 100;
/// More than one HTTP/2 frame holds: such a message has to wait for memory.
const LARGE_BYTES: usize = 32 << 10;
/// Keys of the list, more than are read in one piece.
const LISTED_KEYS: usize = 1500;
/// Longer than any run.
const LEASE_TTL: i64 = 24 * 3600;

/// What a client does again and again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    SmallPut,
    LargePut,
    SmallGet,
    LargeGet,
    List,
    Txn,
    /// Writes a key, and waits until its watch shows that.
    Watch,
    KeepAlive,
    /// Takes a lock and gives it back.
    Lock,
}

const KINDS: [Kind; 9] = [
    Kind::SmallPut,
    Kind::LargePut,
    Kind::SmallGet,
    Kind::LargeGet,
    Kind::List,
    Kind::Txn,
    Kind::Watch,
    Kind::KeepAlive,
    Kind::Lock,
];

/// What the clients have measured.
#[derive(Debug, Default)]
pub(super) struct Stats {
    latencies: Vec<Duration>,
    /// By what was said, with the kind of the request.
    pub(super) errors: BTreeMap<String, usize>,
}

impl Stats {
    pub(super) fn is_empty(&self) -> bool {
        self.latencies.is_empty()
    }

    pub(super) fn refused(&self) -> usize {
        self.errors.values().sum()
    }

    /// The latency in milliseconds that so many of 1,000 requests do not exceed.
    pub(super) fn at(&self, permille: usize) -> f64 {
        let mut sorted = self.latencies.clone();
        sorted.sort_unstable();
        let last = sorted.len().saturating_sub(1);
        let found = sorted.get((sorted.len() * permille / 1000).min(last));
        found.map_or(0.0, |latency| latency.as_secs_f64() * 1e3)
    }

    pub(super) fn add(&mut self, more: Self) {
        self.latencies.extend(more.latencies);
        for (text, times) in more.errors {
            *self.errors.entry(text).or_default() += times;
        }
    }
}

/// Running clients.
pub(super) struct Clients {
    shared: Rc<Shared>,
    tasks: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    is_over: Cell<bool>,
    stats: RefCell<Stats>,
}

impl Clients {
    /// Writes what the clients read, and starts them when each has been served once.
    pub(super) async fn start(port: u16) -> Result<Self> {
        let connection = Connection::open(port).await?;
        put(&connection, "small", SMALL_BYTES).await?;
        put(&connection, "large", LARGE_BYTES).await?;
        fill(&connection, "list/", LISTED_KEYS, SMALL_BYTES).await?;
        let shared = Rc::new(Shared::default());
        let mut tasks = JoinSet::new();
        for kind in KINDS {
            let mut client = Client::new(port, kind);
            client.turn().await.with_context(|| format!("{kind:?}"))?;
            tasks.spawn_local(client.work(Rc::clone(&shared)));
        }
        Ok(Self { shared, tasks })
    }

    /// Returns what was measured since this was last called.
    pub(super) fn take(&self) -> Stats {
        self.shared.stats.take()
    }

    /// Ends the clients when their last requests are answered; returns what these have measured.
    pub(super) async fn stop(mut self) -> Stats {
        self.shared.is_over.set(true);
        while self.tasks.join_next().await.is_some() {}
        self.take()
    }
}

struct Client {
    port: u16,
    kind: Kind,
    turns: u64,
    open: Option<Open>,
}

/// A connection, and its stream if the client has one.
struct Open {
    connection: Connection,
    stream: Option<(Sender, Frames)>,
}

impl Client {
    fn new(port: u16, kind: Kind) -> Self {
        Self { port, kind, turns: 0, open: None }
    }

    async fn work(mut self, shared: Rc<Shared>) {
        while !shared.is_over.get() {
            let started = Instant::now();
            let turn = tokio::time::timeout(TIMEOUT, self.turn()).await;
            let took = started.elapsed();
            let failure = match turn {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(format!("{:?}: {error:#}", self.kind)),
                Err(_elapsed) => Some(format!("{:?}: no answer within {TIMEOUT:?}", self.kind)),
            };
            {
                let mut stats = shared.stats.borrow_mut();
                stats.latencies.push(took);
                if let Some(failure) = failure {
                    *stats.errors.entry(failure).or_default() += 1;
                    // The next turn begins with a new connection.
                    self.open = None;
                }
            }
            tokio::time::sleep(REST).await;
        }
    }

    /// Makes one request, or a pair that belongs together.
    async fn turn(&mut self) -> Result<()> {
        if self.open.is_none() {
            self.open = Some(Open::new(self.port, self.kind).await?);
        }
        let Some(Open { connection, stream }) = &mut self.open else { return Ok(()) };
        self.turns += 1;
        let key = format!("{:?}/{}", self.kind, self.turns % 100);
        match self.kind {
            Kind::SmallPut => put(connection, &key, SMALL_BYTES).await,
            Kind::LargePut => put(connection, &key, LARGE_BYTES).await,
            Kind::SmallGet => get(connection, "small", "", 1).await,
            Kind::LargeGet => get(connection, "large", "", 1).await,
            Kind::List => get(connection, "list/", "list0", LISTED_KEYS).await,
            Kind::Txn => write_if_absent(connection, &key).await,
            Kind::Watch => {
                let (_, events) = stream.as_mut().context("no stream")?;
                put(connection, "watched", SMALL_BYTES).await?;
                let response = events.next().await?.context("the watch has ended")?;
                let response = WatchResponse::decode(response)?;
                ensure!(!response.events.is_empty(), "the watch says {response:?}");
                Ok(())
            }
            Kind::KeepAlive => {
                let (requests, answers) = stream.as_mut().context("no stream")?;
                requests.send(&LeaseKeepAliveRequest { id: lease(self.kind) }.encode_to_vec())?;
                let answer = answers.next().await?.context("the stream has ended")?;
                let ttl = LeaseKeepAliveResponse::decode(answer)?.ttl;
                ensure!(ttl > 0, "the lease is gone");
                Ok(())
            }
            Kind::Lock => {
                let request = LockRequest { name: "lock".into(), lease: lease(self.kind) };
                let answer = call(connection, LOCK, &request).await?;
                let key = LockResponse::decode(answer)?.key;
                call(connection, UNLOCK, &UnlockRequest { key }).await?;
                Ok(())
            }
        }
    }
}

impl Open {
    async fn new(port: u16, kind: Kind) -> Result<Self> {
        let connection = Connection::open(port).await?;
        if matches!(kind, Kind::KeepAlive | Kind::Lock) {
            let grant = LeaseGrantRequest { ttl: LEASE_TTL, id: lease(kind) };
            // It is there already after a broken connection.
            connection.call(LEASE_GRANT, &grant.encode_to_vec(), None).await?;
        }
        let stream = match kind {
            Kind::Watch => {
                let create =
                    WatchCreateRequest { key: "watched".into(), ..WatchCreateRequest::default() };
                let union = Some(watch_request::RequestUnion::CreateRequest(create));
                let (mut requests, response) = connection.stream(WATCH).await?;
                requests.send(&WatchRequest { request_union: union }.encode_to_vec())?;
                let mut events = Frames::new(response.await?.into_body());
                events.next().await?.context("no watch")?;
                Some((requests, events))
            }
            Kind::KeepAlive => {
                let (mut requests, response) = connection.stream(LEASE_KEEP_ALIVE).await?;
                // Some servers answer nothing before the first message.
                requests.send(&LeaseKeepAliveRequest { id: lease(kind) }.encode_to_vec())?;
                let mut answers = Frames::new(response.await?.into_body());
                answers.next().await?.context("no renewal")?;
                Some((requests, answers))
            }
            _ => None,
        };
        Ok(Self { connection, stream })
    }
}

fn lease(kind: Kind) -> i64 {
    if kind == Kind::Lock { 11 } else { 12 }
}

/// Makes a call that has to succeed; returns its answer.
async fn call(connection: &Connection, path: &str, request: &impl Message) -> Result<bytes::Bytes> {
    let answer = connection.call(path, &request.encode_to_vec(), None).await?;
    ensure!(answer.code == "0", "code {}, {}", answer.code, answer.text);
    answer.messages.into_iter().next().context("no message")
}

pub(super) async fn put(connection: &Connection, key: &str, bytes: usize) -> Result<()> {
    call(connection, PUT, &put_request(key, bytes)).await?;
    Ok(())
}

fn put_request(key: &str, bytes: usize) -> PutRequest {
    let value = vec![b'v'; bytes].into();
    PutRequest { key: key.to_owned().into(), value, ..PutRequest::default() }
}

async fn get(connection: &Connection, key: &str, end: &str, count: usize) -> Result<()> {
    let (key, range_end) = (key.to_owned().into(), end.to_owned().into());
    let request = RangeRequest { key, range_end, ..RangeRequest::default() };
    let answer = call(connection, RANGE, &request).await?;
    let found = proto::etcdserverpb::RangeResponse::decode(answer)?.kvs.len();
    ensure!(found == count, "{found} keys instead of {count}");
    Ok(())
}

async fn write_if_absent(connection: &Connection, key: &str) -> Result<()> {
    let absent = Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Create.into(),
        key: key.to_owned().into(),
        target_union: Some(compare::TargetUnion::CreateRevision(0)),
        range_end: bytes::Bytes::new(),
    };
    let put = |bytes| op(put_request(key, bytes));
    let request = TxnRequest {
        compare: vec![absent],
        success: vec![put(SMALL_BYTES)],
        failure: vec![put(LARGE_BYTES)],
    };
    call(connection, TXN, &request).await?;
    Ok(())
}

fn op(put: PutRequest) -> RequestOp {
    RequestOp { request: Some(request_op::Request::RequestPut(put)) }
}

/// Writes `count` keys of `bytes` each below `prefix`, many at a time.
pub(super) async fn fill(
    connection: &Connection,
    prefix: &str,
    count: usize,
    bytes: usize,
) -> Result<()> {
    const KEYS_PER_TXN: usize = 100;
    let numbers: Vec<usize> = (0..count).collect();
    for numbers in numbers.chunks(KEYS_PER_TXN) {
        let puts =
            numbers.iter().map(|number| op(put_request(&format!("{prefix}{number}"), bytes)));
        let request = TxnRequest { success: puts.collect(), ..TxnRequest::default() };
        call(connection, TXN, &request).await?;
    }
    Ok(())
}
