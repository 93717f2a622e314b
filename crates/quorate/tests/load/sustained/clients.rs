//! Nine ordinary clients, each with its own connection, which time their calls.

use std::time::{Duration, Instant};

use lab::testing::client::{Client, fill, op, within};
use lab::testing::proxy::{grant, keep_alive};
use lab::testing::server::Server;
use lab::testing::watch::open_watch;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    Compare, LeaseKeepAliveRequest, PutRequest, TxnRequest, WatchCreateRequest, compare,
};
use proto::v3lockpb::{LockRequest, UnlockRequest};

const CALL_MAX: Duration = Duration::from_secs(5);
/// Between two calls of a client.
const REST: Duration = Duration::from_millis(4);
const SMALL: &[u8] = &[b'v'; 100];
/// More than one frame holds: such a message has to wait for memory.
static LARGE: [u8; 32 << 10] = [b'v'; 32 << 10];
/// More than a member reads in one piece.
const LISTED_KEYS: usize = 1500;

/// Calls `begin` once all clients are connected, and lets them work for `lead` and `measured`.
/// Every call has to succeed. Returns the p99 of those that end after `lead`.
pub(super) async fn p99(
    server: &Server,
    lead: Duration,
    measured: Duration,
    begin: impl FnOnce(),
) -> Duration {
    let mut clients = Vec::new();
    for _ in 0..9 {
        let client = Client::connect(server).await;
        client.put("small", SMALL).await.expect("acknowledged");
        clients.push(client);
    }
    clients[0].put("large", &LARGE[..]).await.expect("acknowledged");
    fill(&clients[0], "list/", LISTED_KEYS, SMALL.len()).await;
    let create = WatchCreateRequest { key: "watched".into(), ..Default::default() };
    let mut watch = open_watch(&clients[6], create).await;
    let lease = grant(&clients[7], 3600).await;
    let (renewals, mut renewed) = keep_alive(&clients[7], lease).await;

    begin();
    let time = Time { from: Instant::now() + lead, measured };
    let latencies = tokio::join!(
        time.calls("a small put", async |key| put(&clients[0], key, SMALL).await),
        time.calls("a large put", async |key| put(&clients[1], key, &LARGE).await),
        time.calls("a small get", async |_| get(&clients[2], "small").await),
        time.calls("a large get", async |_| get(&clients[3], "large").await),
        time.calls("a list", async |_| {
            assert_eq!(clients[4].list("list/").await.expect("a list").kvs.len(), LISTED_KEYS);
        }),
        time.calls("a transaction", async |key| create_or_replace(&clients[5], key).await),
        time.calls("an event", async |_| {
            put(&clients[6], "watched".to_owned(), SMALL).await;
            assert_eq!(watch.message().await.expect("open").expect("open").events.len(), 1);
        }),
        time.calls("a renewal", async |_| {
            renewals.send(LeaseKeepAliveRequest { id: lease }).await.expect("open");
            assert!(renewed.message().await.expect("open").expect("open").ttl > 0);
        }),
        time.calls("a lock", async |_| {
            let mut locks = clients[8].lock();
            let locked = locks.lock(LockRequest { name: "lock".into(), lease }).await;
            let key = locked.expect("a lock").into_inner().key;
            locks.unlock(UnlockRequest { key }).await.expect("unlocked");
        }),
    );
    let mut latencies = <[_; 9]>::from(latencies).concat();
    latencies.sort_unstable();
    latencies[latencies.len() * 99 / 100]
}

/// When calls are measured.
struct Time {
    from: Instant,
    measured: Duration,
}

impl Time {
    /// Repeats `call` with changing keys until the end. Returns the measured latencies.
    async fn calls(&self, what: &str, mut call: impl AsyncFnMut(String)) -> Vec<Duration> {
        let mut latencies = Vec::new();
        for turn in (0..100).cycle().take_while(|_| self.from.elapsed() < self.measured) {
            let started = Instant::now();
            within(CALL_MAX, what, call(format!("{what}/{turn}"))).await;
            latencies.extend((Instant::now() > self.from).then(|| started.elapsed()));
            tokio::time::sleep(REST).await;
        }
        latencies
    }
}

async fn put(client: &Client, key: String, value: &'static [u8]) {
    client.put(key, value).await.expect("a put");
}

async fn get(client: &Client, key: &'static str) {
    assert!(client.get(key).await.expect("a get").is_some());
}

async fn create_or_replace(client: &Client, key: String) {
    let put = |value: &'static [u8]| {
        let put = PutRequest { key: key.clone().into(), value: value.into(), ..Default::default() };
        vec![op(Request::RequestPut(put))]
    };
    let is_absent = Compare {
        target: compare::CompareTarget::Create.into(),
        key: key.clone().into(),
        target_union: Some(compare::TargetUnion::CreateRevision(0)),
        ..Default::default()
    };
    let txn = TxnRequest { compare: vec![is_absent], success: put(SMALL), failure: put(&LARGE) };
    client.txn(txn).await.expect("a transaction");
}
