//! What a member refuses that has no vote, or knows no leader.

use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::time::{Duration, Instant};

use lab::testing::client::{Client, in_time};
use lab::testing::cluster::{Cluster, PAUSE, Timers};
use lab::testing::http1;
use lab::testing::proxy::proxy;
use lab::testing::server::TIMEOUT;
use proto::etcdserverpb::{
    AlarmRequest, LeaseGrantRequest, LeaseKeepAliveRequest, MemberAddRequest, MemberPromoteRequest,
    MoveLeaderRequest, RangeRequest, SnapshotRequest, StatusRequest, WatchCreateRequest,
    WatchRequest, WatchResponse, watch_request,
};
use proto::v3lockpb::LockRequest;
use rustix::process::Signal;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;
use tonic::{Code, Request, Status, Streaming};

/// Marks a request as one that needs a leader.
fn led<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().expect("a value"));
    request
}

fn led_if<T>(is_led: bool, message: T) -> Request<T> {
    if is_led { led(message) } else { Request::new(message) }
}

async fn watch(client: &Client, is_led: bool) -> Result<Streaming<WatchResponse>, Status> {
    let create = WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() };
    let union = Some(watch_request::RequestUnion::CreateRequest(create));
    let requests = tokio_stream::iter([WatchRequest { request_union: union }]);
    let requests = led_if(is_led, requests.chain(tokio_stream::pending()));
    let mut events = client.watch().watch(requests).await?.into_inner();
    assert!(events.message().await?.expect("the answer").created);
    Ok(events)
}

#[track_caller]
fn is_refused<T>(answer: Result<T, Status>) {
    let refused = answer.err().expect("a learner refuses it");
    let (code, text) = (refused.code(), refused.message());
    assert_eq!(
        (code, text),
        (Code::FailedPrecondition, "etcdserver: rpc not supported for learner")
    );
}

/// Starts a voter and a learner; returns the learner's id, too.
pub(crate) async fn with_learner() -> (Cluster, u64) {
    let mut cluster = Cluster::planned_with(2, Timers::Default);
    let members = cluster.list(1);
    cluster.run(0, &members, "new");
    assert!(cluster.places[0].server.as_ref().expect("it runs").serves());
    let client = cluster.client(0).await;
    client.put("k", "v").await.expect("it serves");
    let peer_urls = vec![cluster.places[1].peer.clone()];
    let add = MemberAddRequest { peer_urls, is_learner: true };
    let added = client.cluster().member_add(add).await.expect("it may").into_inner();
    let members = cluster.list(2);
    cluster.run(1, &members, "existing");
    assert!(cluster.places[1].server.as_ref().expect("it runs").serves());
    (cluster, added.member.expect("the new one").id)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_serves_only_what_needs_no_vote() {
    let (cluster, id) = with_learner().await;
    let learner = cluster.client(1).await;
    is_refused(learner.get("k").await);
    is_refused(learner.put("k", "w").await);
    is_refused(learner.lease().lease_grant(LeaseGrantRequest { ttl: 5, id: 7 }).await);
    is_refused(learner.maintenance().alarm(AlarmRequest::default()).await);
    is_refused(learner.maintenance().move_leader(MoveLeaderRequest { target_id: id }).await);
    is_refused(watch(&learner, false).await);
    let renewals = tokio_stream::iter([LeaseKeepAliveRequest { id: 7 }]);
    is_refused(learner.lease().lease_keep_alive(renewals).await);

    let status = learner.maintenance().status(StatusRequest {}).await.expect("it serves this");
    assert!(status.into_inner().is_learner);
    let local = RangeRequest { key: "k".into(), serializable: true, ..RangeRequest::default() };
    in_time("what the voter has", async {
        while learner.kv().range(local.clone()).await.expect("it serves this").get_ref().count == 0
        {
            tokio::time::sleep(PAUSE).await;
        }
    })
    .await;
    let snapshot = learner.maintenance().snapshot(SnapshotRequest {}).await;
    let mut snapshot = snapshot.expect("it serves this").into_inner();
    while snapshot.message().await.expect("whole").is_some() {}
    let address = cluster.places[1].server.as_ref().expect("it runs").address();
    let ready = http1::get(address, "/readyz").await;
    assert_eq!(ready.status, 503);
    assert!(ready.body.contains("[-]non_learner failed: not supported for learner"), "{ready:?}");
    assert_eq!(http1::get(address, "/livez").await.status, 200);
    assert_eq!(http1::get(address, "/health").await.status, 200);

    let voter = cluster.client(0).await;
    in_time("a vote", async {
        while voter.cluster().member_promote(MemberPromoteRequest { id }).await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
    })
    .await;
    // It learns of it a moment later.
    in_time("a write through it", async {
        while learner.put("k", "w").await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
    })
    .await;
    cluster.check_equal().await;
}

/// Without the wait, clients that opened their watches again after the loss of a leader got `no leader`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_watch_waits_for_the_next_leader() {
    const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
    let mut cluster = Cluster::planned_with(3, Timers::Default);
    for place in &mut cluster.places {
        let flags = ["--heartbeat-interval=100", "--election-timeout=5000"];
        place.flags = flags.map(str::to_owned).into();
    }
    cluster.run_all();
    let leader = cluster.wait_for_leader().await;
    let (left, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let client = cluster.client(left).await;
    // A stopped process does not notice that the leader is gone, and does not vote.
    let other = cluster.places[other].server.take().expect("it runs");
    other.signal(Signal::STOP);
    cluster.kill(leader);
    in_time("no leader", async {
        let errors = async || {
            let status = client.maintenance().status(StatusRequest {}).await;
            status.expect("it serves").into_inner().errors
        };
        while errors().await != ["etcdserver: no leader"] {
            tokio::time::sleep(PAUSE).await;
        }
    })
    .await;
    let opened = Instant::now();
    let (watched, ()) = tokio::join!(watch(&client, true), async {
        tokio::time::sleep(PAUSE).await;
        other.signal(Signal::CONT);
    });
    // On a busy machine the election may take longer than the watch waits.
    assert!(watched.is_ok() || opened.elapsed() >= ELECTION_TIMEOUT, "refused at once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_require_a_leader_fail_without_one() {
    let mut cluster = Cluster::planned_with(3, Timers::Default);
    for place in &mut cluster.places {
        let flags = ["--heartbeat-interval=50", "--election-timeout=500"];
        place.flags = flags.map(str::to_owned).into();
    }
    cluster.run_all();
    let leader = cluster.wait_for_leader().await;
    let (left, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let client = cluster.client(left).await;
    client.lease().lease_grant(LeaseGrantRequest { ttl: 600, id: 7 }).await.expect("it serves");
    let mut cut = watch(&client, true).await.expect("there is a leader");
    let mut kept = watch(&client, false).await.expect("it serves");
    let renewals = tokio_stream::iter([LeaseKeepAliveRequest { id: 7 }]);
    let renewals = led(renewals.chain(tokio_stream::pending()));
    let renewed = client.lease().lease_keep_alive(renewals).await.expect("there is a leader");
    let mut renewed = renewed.into_inner();
    assert_eq!(renewed.message().await.expect("it serves").expect("one").ttl, 600);

    // Before the kills, which wait for the exits.
    let killed = Instant::now();
    cluster.kill(leader);
    cluster.kill(other);
    let is_leaderless = |status: &Status| {
        assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: no leader"));
    };
    is_leaderless(&in_time("its end", cut.message()).await.expect_err("no leader"));
    // Three checks without a leader are two election timeouts at least.
    assert!(killed.elapsed() > Duration::from_millis(900), "{:?}", killed.elapsed());
    is_leaderless(&in_time("its end", renewed.message()).await.expect_err("no leader"));
    is_leaderless(&watch(&client, true).await.expect_err("no leader"));
    let get = RangeRequest { key: "k".into(), serializable: true, ..RangeRequest::default() };
    is_leaderless(&client.kv().range(led(get.clone())).await.expect_err("no leader"));
    client.kv().range(get).await.expect("no leader is needed");
    let status = client.maintenance().status(StatusRequest {}).await.expect("it serves");
    assert_eq!(status.get_ref().errors, ["etcdserver: no leader"]);
    let address = cluster.places[left].server.as_ref().expect("it runs").address();
    let health = http1::get(address, "/health").await;
    assert_eq!(health.status, 503);
    assert_eq!(health.body, "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n");
    assert_eq!(http1::get(address, "/health?serializable=true").await.status, 200);
    assert_eq!(http1::get(address, "/livez").await.status, 200);
    let metrics = http1::get(address, "/metrics").await.body;
    assert!(metrics.contains("\netcd_server_has_leader 0\n"));

    cluster.rerun(other);
    let started = Instant::now();
    while client.put("k", "v").await.is_err() {
        assert!(started.elapsed() < TIMEOUT, "no leader");
        tokio::time::sleep(PAUSE).await;
    }
    let event = in_time("an event", kept.message()).await.expect("it goes on");
    assert_eq!(event.expect("it goes on").events.len(), 1);
    watch(&client, true).await.expect("there is a leader");
}

async fn wait_for_metric(address: SocketAddr, series: &str, value: usize) {
    let line = format!("\n{series} {value}\n");
    in_time(&line, async {
        while !http1::get(address, "/metrics").await.body.contains(&line) {
            tokio::time::sleep(PAUSE).await;
        }
    })
    .await;
}

/// Starts one write for each way to the log. The lock needs the lease 7.
fn start_writes(client: &Client, proxied: &Client, address: SocketAddr) -> JoinSet<()> {
    let mut writes = JoinSet::new();
    for own in [client.clone(), proxied.clone()] {
        writes.spawn(async move { drop(own.put("grpc", "v").await) });
    }
    let (mut lock, request) = (client.lock(), LockRequest { name: "l".into(), lease: 7 });
    writes.spawn(async move { drop(lock.lock(request).await) });
    writes
        .spawn(async move { drop(http1::post(address, "/v3/kv/put", r#"{"key":"YQ=="}"#).await) });
    let head = format!("PUT /v2/keys/a?value=v HTTP/1.1\r\nHost: {address}");
    writes.spawn(async move { drop(http1::request(address, &head, "").await) });
    writes
}

/// Such a write could overwrite what its client has written at another member since.
async fn check_canceled_writes(has_audit_log: bool) {
    const PENDING: &str = "etcd_server_proposals_pending";
    let folder = tempfile::tempdir().expect("a folder");
    let mut cluster = Cluster::planned_with(2, Timers::Default);
    for place in &mut cluster.places {
        place.flags.push("--enable-v2".to_owned());
        if has_audit_log {
            place.flags.push(format!("--audit-log={}", folder.path().join(&place.name).display()));
        }
    }
    cluster.run_all();
    let leader = cluster.wait_for_leader().await;
    let follower = 1 - leader;
    let client = cluster.client(follower).await;
    let address = cluster.places[follower].server.as_ref().expect("it runs").address();
    client.lease().lease_grant(LeaseGrantRequest { id: 7, ttl: 600 }).await.expect("granted");
    let (_proxy, proxied) = proxy(&cluster.places[follower].client, &[]).await;
    let revision = proxied.put("k", "v").await.expect("it serves");
    cluster.kill(leader);
    wait_for_metric(address, "etcd_server_has_leader", 0).await;

    // The first write times out first. So while it waits, no other has ended by its timeout.
    let own = client.clone();
    let first = tokio::spawn(async move { own.put("first", "v").await });
    wait_for_metric(address, PENDING, 1).await;
    let mut writes = start_writes(&client, &proxied, address);
    wait_for_metric(address, PENDING, 1 + writes.len()).await;
    writes.abort_all();
    wait_for_metric(address, PENDING, 1).await;
    assert!(!first.is_finished());
    first.abort();
    wait_for_metric(address, PENDING, 0).await;

    cluster.rerun(leader);
    cluster.wait_for_leader().await;
    assert_eq!(client.put("k", "w").await.expect("it serves"), revision + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canceled_writes_are_not_applied_when_a_leader_returns() {
    check_canceled_writes(false).await;
}

/// The audit log keeps waiting for the outcomes of canceled writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canceled_writes_are_not_applied_with_an_audit_log_either() {
    check_canceled_writes(true).await;
}

/// A starting member first leaves connections in the kernel's backlog. Later it accepts them, to
/// answer probes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_writes_that_are_abandoned_during_a_start_are_not_applied() {
    let mut cluster = Cluster::planned_with(2, Timers::Default);
    for place in &mut cluster.places {
        place.flags.push("--enable-v2".to_owned());
    }
    cluster.run_all();
    let address = cluster.places[0].server.as_ref().expect("it runs").address();
    for answers_probes in [false, true] {
        let revision = cluster.client(0).await.put("k", "v").await.expect("it serves");
        cluster.kill(0);
        cluster.kill(1);
        cluster.run(0, &cluster.list(2), "new");
        in_time("an open port", async {
            while TcpStream::connect(address).await.is_err() {
                tokio::time::sleep(PAUSE).await;
            }
        })
        .await;
        if answers_probes {
            wait_for_metric(address, "etcd_server_has_leader", 0).await;
        }
        for (line, body) in [("POST /v3/kv/put", r#"{"key":"YQ=="}"#), ("PUT /v2/keys/a", "")] {
            // Once there is a leader, that looks like a script that waits for its response.
            if line.contains("v2") && !answers_probes {
                continue;
            }
            let length = body.len();
            let request =
                format!("{line} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}");
            let mut stream = TcpStream::connect(address).await.expect("it listens");
            stream.write_all(request.as_bytes()).await.expect("it has room");
        }
        cluster.rerun(1);
        cluster.wait_for_leader().await;
        assert_eq!(cluster.client(0).await.put("k", "v").await.expect("it serves"), revision + 1);
    }
}

/// The call outlives its connection, so the serving thread drops it at its own end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_stops_cleanly_while_an_abandoned_renewal_waits_for_the_leader() {
    let mut cluster = Cluster::start_with(2, Timers::Default).await;
    let leader = cluster.wait_for_leader().await;
    let follower = 1 - leader;
    let client = cluster.client(follower).await;
    client.lease().lease_grant(LeaseGrantRequest { id: 7, ttl: 60 }).await.expect("granted");
    cluster.kill(leader);
    let mut server = cluster.places[follower].server.take().expect("it runs");

    // The end of this runtime closes the connection, as the end of a client's process does.
    let process = tokio::runtime::Runtime::new().expect("a runtime");
    let url = server.url().to_owned();
    let client = process.spawn(async move { Client::connect_to(&url).await });
    let client = client.await.expect("connected");
    let renewals = tokio_stream::iter([LeaseKeepAliveRequest { id: 7 }]);
    let open = renewals.chain(tokio_stream::pending());
    let renewal =
        async { client.lease().lease_keep_alive(open).await?.into_inner().message().await };
    let answer = tokio::time::timeout(Duration::from_millis(400), renewal).await;
    process.shutdown_background();
    answer.expect_err("the renewal waits for a leader");

    server.signal(Signal::TERM);
    assert_eq!(server.wait().signal(), Some(Signal::TERM.as_raw()), "{}", server.log());
}
