//! Members of one cluster, as processes on one machine: what one acknowledges, all have; any one may go; members come and
//! leave while the others serve.

use std::time::{Duration, Instant};

use bytes::Bytes;
use lab::testing::client::{Client, in_time};
use lab::testing::cluster::{Cluster, PAUSE, Timers};
use lab::testing::http1::exchange;
use lab::testing::server::TIMEOUT;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, MemberAddRequest,
    MemberPromoteRequest, MemberRemoveRequest, MoveLeaderRequest, PutRequest, WatchCreateRequest,
    WatchRequest, watch_request,
};
use rustix::process::Signal;
use tokio::net::TcpStream;
use tokio_stream::StreamExt as _;
use tonic::{Code, Response, Status};

/// Puts until it is acknowledged, as a client does that tries again; returns how long it took.
async fn put_eventually(client: &Client, key: &str, value: &str) -> Duration {
    let started = Instant::now();
    while let Err(status) = client.put(key.to_owned(), value.to_owned()).await {
        assert!(started.elapsed() < TIMEOUT, "{status}");
        tokio::time::sleep(PAUSE).await;
    }
    started.elapsed()
}

/// Writes until that fails; returns what was acknowledged.
async fn write_on(client: Client, prefix: String) -> Vec<String> {
    let mut written = Vec::new();
    loop {
        let key = format!("{prefix} {}", written.len());
        if client.put(key.clone(), key.clone()).await.is_err() {
            return written;
        }
        written.push(key);
    }
}

/// Repeats a membership change until the member has been connected to the others for long enough to accept it.
async fn when_settled<T>(ask: impl AsyncFn() -> Result<Response<T>, Status>) -> T {
    let started = Instant::now();
    loop {
        match ask().await {
            Ok(answer) => return answer.into_inner(),
            Err(status) => {
                let is_early = status.message() == "etcdserver: unhealthy cluster";
                assert!(is_early && started.elapsed() < TIMEOUT, "{status}");
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_single_member_may_fail() {
    let mut cluster = Cluster::start(3).await;
    for number in 0..3 {
        let client = cluster.client(number).await;
        client.put(format!("from {number}"), "x").await.expect("every member takes writes");
    }
    cluster.check_equal().await;
    for round in 0..2 {
        let leader = cluster.wait_for_leader().await;
        cluster.kill(leader);
        let other = cluster.running().next().expect("two are left");
        let client = cluster.client(other).await;
        let took = put_eventually(&client, &format!("without {leader}, {round}"), "x").await;
        eprintln!("a write after the leader's end took {took:?}");
        cluster.rerun(leader);
        cluster.check_equal().await;
    }
    let client = cluster.client(0).await;
    assert_eq!(client.list("from").await.expect("it serves").kvs.len(), 3);
    assert_eq!(client.list("without").await.expect("it serves").kvs.len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_when_all_crash() {
    let mut cluster = Cluster::start(3).await;
    let mut acknowledged = Vec::new();
    for round in 0..3 {
        let mut writers = tokio::task::JoinSet::new();
        for number in 0..3 {
            let client = cluster.client(number).await;
            writers.spawn(write_on(client, format!("key {round} {number}")));
        }
        let (reader, prefix) = (cluster.client(0).await, format!("key {round}"));
        in_time("some writes", async {
            while reader.list(&prefix).await.expect("it serves").count < 30 {
                tokio::time::sleep(PAUSE).await;
            }
        })
        .await;
        for number in 0..3 {
            cluster.kill(number);
        }
        acknowledged.extend(writers.join_all().await.into_iter().flatten());
        cluster.run_all();
        cluster.wait_for_leader().await;
        cluster.check_equal().await;
    }
    let client = cluster.client(1).await;
    let there = client.list("key").await.expect("it serves").kvs;
    let there: std::collections::BTreeSet<_> =
        there.into_iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect();
    assert!(acknowledged.len() > 30, "{} are too few to show anything", acknowledged.len());
    for key in acknowledged {
        assert!(there.contains(&key), "{key} was acknowledged and is lost");
    }
}

/// Returns the new lease of `key`, unless that has expired before the put.
async fn put_with_lease(
    client: &Client,
    key: &'static str,
    grant: LeaseGrantRequest,
) -> Option<i64> {
    let granted = client.lease().lease_grant(grant).await.expect("it serves").into_inner();
    assert_eq!(granted.ttl, grant.ttl);
    let put = PutRequest { key: key.into(), lease: granted.id, ..PutRequest::default() };
    let refused = client.kv().put(put).await.err();
    assert!(refused.iter().all(|status| status.code() == Code::NotFound), "{refused:?}");
    refused.is_none().then_some(granted.id)
}

/// Renews a new lease of the key `k` for longer than its TTL. Returns false if this client was too
/// slow for that. The lease must not expire sooner than a TTL after a renewal was sent.
async fn keeps_key_beyond_ttl(client: &Client) -> bool {
    const TTL: Duration = Duration::from_secs(8);
    let ttl = TTL.as_secs() as i64;
    let mut renewed = Instant::now();
    let lease = put_with_lease(client, "k", LeaseGrantRequest { ttl, id: 0 }).await;
    let end = Instant::now() + TTL + Duration::from_secs(2);
    while let Some(id) = lease {
        let sent = Instant::now();
        let renewals = tokio_stream::iter([id, 8].map(|id| LeaseKeepAliveRequest { id }));
        let answers = client.lease().lease_keep_alive(renewals).await.expect("it serves");
        let mut answers = answers.into_inner();
        let kept = answers.message().await.expect("it serves").expect("one for each");
        let unknown = answers.message().await.expect("it serves").expect("one for each");
        assert_eq!((kept.id, unknown.id, unknown.ttl), (id, 8, 0));
        if kept.ttl != ttl || client.get("k").await.expect("it serves").is_none() {
            break;
        }
        if sent > end {
            return true;
        }
        renewed = sent;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    assert!(renewed.elapsed() >= TTL, "the lease has expired after {:?}", renewed.elapsed());
    false
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_survive_the_loss_of_any_member_and_expire() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.wait_for_leader().await;
    let follower = cluster.running().find(|number| *number != leader).expect("two");
    let client = cluster.client(follower).await;
    let began = Instant::now();
    assert!(put_with_lease(&client, "long", LeaseGrantRequest { ttl: 600, id: 7 }).await.is_some());
    let asked = LeaseTimeToLiveRequest { id: 7, keys: true };
    let times = client.lease().lease_time_to_live(asked).await.expect("it serves").into_inner();
    assert_eq!((times.granted_ttl, &times.keys[..]), (600, &["long".into()][..]));
    let ttl_min = 599 - began.elapsed().as_secs() as i64;
    assert!((ttl_min..=600).contains(&times.ttl), "{}", times.ttl);
    let unknown = LeaseTimeToLiveRequest { id: 8, keys: false };
    let times = client.lease().lease_time_to_live(unknown).await.expect("it serves").into_inner();
    assert_eq!((times.ttl, times.granted_ttl), (-1, 0));
    in_time("timely renewals", async { while !keeps_key_beyond_ttl(&client).await {} }).await;
    cluster.kill(leader);
    let client = cluster.client(follower).await;
    let deadline = Instant::now() + TIMEOUT;
    loop {
        // There may be no leader yet.
        if client.get("k").await.is_ok_and(|value| value.is_none()) {
            break;
        }
        assert!(Instant::now() < deadline, "the new leader forgets the lease");
        tokio::time::sleep(PAUSE).await;
    }
    assert!(client.get("long").await.expect("it serves").is_some());
    cluster.check_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_join_and_leave_while_the_others_serve() {
    let mut cluster = Cluster::planned_with(3, Timers::Default);
    let members = cluster.list(1);
    cluster.run(0, &members, "new");
    assert!(cluster.places[0].server.as_ref().expect("it runs").serves());
    let client = cluster.client(0).await;
    client.put("before", "x").await.expect("it serves");
    let mut changes = client.cluster();

    // A voter.
    let peer = cluster.places[1].peer.clone();
    let add =
        |url: &str, is_learner| MemberAddRequest { peer_urls: vec![url.to_owned()], is_learner };
    let bad = changes.member_add(add("10.0.0.1:2380", false)).await.expect_err("no URL");
    assert_eq!(
        (bad.code(), bad.message()),
        (Code::InvalidArgument, "etcdserver: given member URLs are invalid")
    );
    let added = changes.member_add(add(&peer, false)).await.expect("it may").into_inner();
    assert_eq!(added.members.len(), 2);
    let members = cluster.list(2);
    cluster.run(1, &members, "existing");
    assert!(cluster.places[1].server.as_ref().expect("it runs").serves());
    cluster.check_equal().await;

    // A learner, which may get a vote when it has caught up.
    let peer = cluster.places[2].peer.clone();
    let added = when_settled(async || changes.clone().member_add(add(&peer, true)).await).await;
    let learner = added.member.expect("the new one").id;
    let promote = MemberPromoteRequest { id: learner };
    let early = changes.member_promote(promote).await.expect_err("it does not run yet");
    assert_eq!(
        early.message(),
        "etcdserver: can only promote a learner member which is in sync with leader"
    );
    let members = cluster.list(3);
    cluster.run(2, &members, "existing");
    assert!(cluster.places[2].server.as_ref().expect("it runs").serves());
    // Through every member: followers ask the leader.
    let leader = cluster.wait_for_leader().await;
    let follower = usize::from(leader == 0);
    let mut through = cluster.client(follower).await.cluster();
    in_time("a promotion", async {
        while through.member_promote(promote).await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
    })
    .await;
    // It learns of it a moment later, and refuses reads until then.
    let promoted = cluster.client(2).await;
    in_time("a read through it", async {
        while promoted.get("any").await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
    })
    .await;
    let members = cluster.members(2).await;
    assert_eq!(members.iter().filter(|member| !member.is_learner).count(), 3);
    assert!(members.iter().all(|member| !member.name.is_empty()), "{members:?}");
    cluster.check_equal().await;

    // One goes, and stops by itself.
    let leader = cluster.wait_for_leader().await;
    let goes = if leader == 1 { 2 } else { 1 };
    let name = cluster.places[goes].name.clone();
    let id = members.iter().find(|member| member.name == name).expect("a member").id;
    let mut through = cluster.client(leader).await.cluster();
    let remove = MemberRemoveRequest { id };
    let left = when_settled(async || through.clone().member_remove(remove).await).await;
    assert_eq!(left.members.len(), 2);
    let mut gone = cluster.places[goes].server.take().expect("it runs");
    gone.wait();
    gone.wait_for_line("removed");
    let client = cluster.client(leader).await;
    client.put("after", "x").await.expect("two are enough for two");
    cluster.check_equal().await;
    let again = through.member_remove(MemberRemoveRequest { id }).await.expect_err("it is gone");
    assert_eq!(again.message(), "etcdserver: member not found");
}

/// Leadership is transferred before the removal is proposed. The caller still gets the result, and no error about a lost leader or
/// a stopping member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_can_be_removed_through_any_member() {
    for asks_itself in [true, false] {
        let mut cluster = Cluster::start(3).await;
        let leader = cluster.wait_for_leader().await;
        let id = cluster.id(leader).await;
        let other = (leader + 1) % 3;
        let asked = if asks_itself { leader } else { other };
        let through = cluster.client(asked).await.cluster();
        let remove = MemberRemoveRequest { id };
        let left = when_settled(async || through.clone().member_remove(remove).await).await;
        assert_eq!(left.members.len(), 2);
        assert!(left.members.iter().all(|member| member.id != id), "{left:?}");
        put_eventually(&cluster.client(other).await, "after", "x").await;
        let mut gone = cluster.places[leader].server.take().expect("it runs");
        gone.wait();
        gone.wait_for_line("removed");
        cluster.check_equal().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_away_for_long_gets_a_snapshot() {
    let mut cluster = Cluster::start_forgetful(3).await;
    let leader = cluster.wait_for_leader().await;
    let away = (leader + 1) % 3;
    let client = cluster.client(leader).await;
    let granted = client.lease().lease_grant(LeaseGrantRequest { ttl: 600, id: 7 }).await;
    granted.expect("it serves");
    for round in 0..2 {
        cluster.kill(away);
        for number in 0..100 {
            let key = format!("k{round} {number}");
            let put = PutRequest { key: key.into(), lease: 7, ..PutRequest::default() };
            client.kv().put(put).await.expect("two are enough");
        }
        if round == 0 {
            cluster.rerun_from_snapshot(away).await;
        } else {
            // The log may still have what comes behind the snapshot.
            cluster.rerun(away);
        }
        cluster.check_equal().await;
        let behind = cluster.client(away).await;
        let count = behind.list("k").await.map(|all| all.kvs.len());
        assert_eq!(count.expect("it serves"), 100 * (round + 1));
        behind.put("through", "it").await.expect("it takes writes");
    }
    // What was installed is what a restart finds.
    cluster.kill(away);
    cluster.rerun(away);
    cluster.check_equal().await;
    let client = cluster.client(away).await;
    let asked = LeaseTimeToLiveRequest { id: 7, keys: true };
    let times = client.lease().lease_time_to_live(asked).await.expect("it serves").into_inner();
    assert_eq!((times.granted_ttl, times.keys.len()), (600, 200));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_of_many_pieces_is_stored_whole() {
    let mut cluster = Cluster::start_forgetful(3).await;
    let leader = cluster.wait_for_leader().await;
    let (client, away) = (cluster.client(leader).await, (leader + 1) % 3);
    cluster.kill(away);
    // About 6 MB that do not compress, in values of which some are longer than a piece.
    let mut state = 1_u64;
    for number in 0..60 {
        let mut value = Vec::new();
        while value.len() < if number % 20 == 7 { 1_200_000 } else { 40_000 } {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            value.extend_from_slice(&state.to_be_bytes()[..4]);
        }
        let key = format!("k{number}").into();
        let put = PutRequest { key, value: value.into(), ..PutRequest::default() };
        client.kv().put(put).await.expect("two are enough");
    }
    cluster.rerun_from_snapshot(away).await;
    cluster.check_equal().await;
    cluster.kill(away);
    cluster.rerun(away);
    cluster.check_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_of_a_member_that_gets_a_snapshot_miss_nothing() {
    let cluster = Cluster::start_forgetful(3).await;
    let leader = cluster.wait_for_leader().await;
    let away = (leader + 1) % 3;
    let mut watch = cluster.client(away).await.watch();
    let create = WatchCreateRequest {
        key: "a".into(),
        range_end: "b".into(),
        ..WatchCreateRequest::default()
    };
    let union = Some(watch_request::RequestUnion::CreateRequest(create));
    let requests = tokio_stream::iter([WatchRequest { request_union: union }]);
    // The stream of requests stays open.
    let requests = requests.chain(tokio_stream::pending());
    let mut events = watch.watch(requests).await.expect("it serves").into_inner();
    let created = events.message().await.expect("it serves").expect("the answer");
    assert!(created.created);
    let server = cluster.places[away].server.as_ref().expect("it runs");
    let client = cluster.client(leader).await;
    // More than the sockets between the members hold: what they hold reaches the member without a snapshot.
    let value = Bytes::from(vec![b'x'; 128 << 10]);
    let (mut written, mut seen, mut last) = (0, 0, 0);
    for _ in 0..5 {
        server.signal(Signal::STOP);
        let began = Instant::now();
        // Longer than a stream waits for its reader.
        while began.elapsed() < Duration::from_secs(9) {
            client.put(format!("a{written}"), value.clone()).await.expect("two are enough");
            written += 1;
            tokio::time::sleep(PAUSE).await;
        }
        server.signal(Signal::CONT);
        while seen < written {
            let answer = in_time("an event", events.message()).await.expect("it serves");
            for event in answer.expect("it goes on").events {
                let kv = event.kv.expect("always there");
                assert_eq!(kv.key, format!("a{seen}").as_bytes(), "in order, none twice");
                assert!(kv.mod_revision > last);
                last = kv.mod_revision;
                seen += 1;
            }
        }
        // On a slow disk, few entries were written, and the sockets held all of them.
        if server.log().contains("applied snapshot") {
            break;
        }
    }
    server.wait_for_line("applied snapshot");
    cluster.check_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_new_cluster_continues_with_one_member() {
    let mut cluster = Cluster::start(3).await;
    cluster.client(0).await.put("k", "v").await.expect("it serves");
    cluster.check_equal().await;
    for number in 0..3 {
        cluster.kill(number);
    }
    cluster.places[1].flags.push("--force-new-cluster".to_owned());
    cluster.rerun(1);
    let client = cluster.client(1).await;
    assert!(client.get("k").await.expect("it serves").is_some());
    client.put("alone", "v").await.expect("it is the only voter");
    let members = cluster.members(1).await;
    assert_eq!(members.iter().map(|member| &member.name[..]).collect::<Vec<_>>(), ["m1"]);
    cluster.kill(1);
    cluster.places[1].flags.clear();
    cluster.rerun(1);
    assert!(cluster.client(1).await.get("alone").await.expect("it serves").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_lost_its_data_does_not_form_the_cluster_again() {
    let mut cluster = Cluster::start(3).await;
    let id = cluster.id(1).await;
    cluster.kill(1);
    std::fs::remove_dir_all(cluster.data(1)).expect("its data");
    let members = cluster.list(3);
    cluster.run(1, &members, "new");
    let mut refused = cluster.places[1].server.take().expect("it was started");
    assert_eq!(refused.wait_code(), 1);
    refused.wait_for_line(&format!("member {id:x} has already been bootstrapped"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_on_request() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.wait_for_leader().await;
    let members = cluster.members(leader).await;
    let id_of = |number: usize| {
        let name = &cluster.places[number].name;
        members.iter().find(|member| member.name == *name).expect("a member").id
    };
    let to = (leader + 1) % 3;
    let mut follower = cluster.client(to).await.maintenance();
    let back = MoveLeaderRequest { target_id: id_of(leader) };
    let refused = follower.move_leader(back).await.expect_err("it does not lead");
    assert_eq!(refused.message(), "etcdserver: not leader");
    let mut leads = cluster.client(leader).await.maintenance();
    let unknown = MoveLeaderRequest { target_id: 1 };
    let refused = leads.move_leader(unknown).await.expect_err("no member has this id");
    assert_eq!(refused.message(), "etcdserver: bad leader transferee");
    let on = MoveLeaderRequest { target_id: id_of(to) };
    in_time("a move of leadership", leads.move_leader(on)).await.expect("it leads");
    assert_eq!(cluster.wait_for_leader().await, to);
    cluster.check_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_peer_port_responds_like_etcd() {
    let cluster = Cluster::start(3).await;
    let members = cluster.members(0).await;
    let own = members.iter().find(|member| member.name == "m0").expect("a member").id;
    let other = members.iter().find(|member| member.name == "m1").expect("a member").id;
    let address = cluster.places[0].peer.trim_start_matches("http://").to_owned();
    let ask = |head: String| {
        let address = address.clone();
        async move {
            let stream = TcpStream::connect(&address).await.expect("it listens");
            exchange(stream, &format!("{head}\r\nHost: {address}"), "").await
        }
    };
    let listed = ask("GET /members HTTP/1.1".to_owned()).await;
    let id = listed.header("x-etcd-cluster-id").expect("always there").to_owned();
    let ids: Vec<u64> =
        listed.json().as_array().expect("a list").iter().filter_map(|m| m["id"].as_u64()).collect();
    assert_eq!(ids, members.iter().map(|member| member.id).collect::<Vec<_>>());
    // The leader asks the others first.
    in_time("a cluster version", async {
        while ask("GET /version HTTP/1.1".to_owned()).await.json()["etcdcluster"] != "3.7.0" {
            tokio::time::sleep(PAUSE).await;
        }
    })
    .await;
    let probe = ask("GET /raft/probing HTTP/1.1".to_owned()).await;
    assert_eq!(probe.json()["OK"], true);
    let enabled = ask("GET /downgrade/enabled HTTP/1.1".to_owned()).await;
    assert_eq!((enabled.status, &enabled.body[..]), (200, "false"));

    let introduced = |path: &str, id: &str, to: u64| {
        format!(
            "GET {path} HTTP/1.1\r\nX-Server-From: 1\r\nX-Server-Version: 3.7.1\r\n\
             X-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: {id}\r\nX-Raft-To: {to:x}"
        )
    };
    let stream = |from: u64| format!("/raft/stream/msgapp/{from:x}");
    for (head, status, text) in [
        (introduced("/nothing", &id, own), 404, "404 page not found\n"),
        (introduced("/raft", &id, own), 405, "Method Not Allowed\n"),
        (introduced(&stream(other), "1", own), 412, "cluster ID mismatch\n"),
        (introduced("/raft/stream/other/1", &id, own), 404, "invalid path\n"),
        (introduced("/raft/stream/msgapp/x", &id, own), 404, "invalid from\n"),
        (introduced(&stream(1), &id, own), 404, "error sender not found\n"),
        (introduced(&stream(other), &id, other), 412, "to field mismatch\n"),
        ("GET /raft/stream/msgapp/1 HTTP/1.1".to_owned(), 412, "incompatible version\n"),
    ] {
        let refused = ask(head.clone()).await;
        assert_eq!((refused.status, &refused.body[..]), (status, text), "{head}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_keeps_the_ttl_that_a_member_with_a_higher_minimum_has_granted() {
    let mut cluster = Cluster::planned(2);
    cluster.places[1].flags.push("--election-timeout=40000".into());
    cluster.run_all();
    let client = cluster.client(1).await;
    if cluster.wait_for_leader().await == 1 {
        let request = MoveLeaderRequest { target_id: cluster.id(0).await };
        client.maintenance().move_leader(request).await.expect("moved");
    }
    let granted = client.lease().lease_grant(LeaseGrantRequest { ttl: 1, id: 7 }).await;
    assert_eq!(granted.expect("granted").get_ref().ttl, 60);
    let asked = LeaseTimeToLiveRequest { id: 7, keys: false };
    let times = client.lease().lease_time_to_live(asked).await.expect("it serves");
    assert_eq!(times.get_ref().granted_ttl, 60);
}
