//! Long histories, long lists, full stores and floods of the v2 API.

use lab::testing::client::in_time;
use lab::testing::cluster::{Cluster, PAUSE, Timers};
use lab::testing::server::{Setup, free_port};
use lab::testing::v2::{V2, send};
use proto::etcdserverpb::MoveLeaderRequest;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// More than a watcher reads at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_gets_a_long_history() {
    let server = Setup::new().flag(V2).start();
    let address = server.address();
    let form = format!("value={}", "x".repeat(200_000));
    for number in 0..20 {
        assert_eq!(send(address, "PUT", &format!("/a/{number}"), &form).await.0, 201);
    }
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    let wait = "GET /v2/keys/a?wait=true&stream=true&recursive=true&waitIndex=2 HTTP/1.1";
    stream.write_all(format!("{wait}\r\nHost: x\r\n\r\n").as_bytes()).await.expect("room to send");
    let mut lines = BufReader::new(stream).lines();
    in_time("the last event", async {
        while !lines.next_line().await.expect("an open stream").expect("an event").contains("/a/19")
        {
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_lists_are_whole_and_deep_paths_are_refused() {
    let server = Setup::new().flag(V2).start();
    let address = server.address();
    let value = "x".repeat(20_000);
    let mut puts = JoinSet::new();
    for number in 0..400 {
        let form = format!("value={value}");
        puts.spawn(async move { send(address, "PUT", &format!("/l/{number}/v"), &form).await.0 });
    }
    assert!(puts.join_all().await.iter().all(|status| *status == 201));
    let (_, all) = send(address, "GET", "/l?recursive=true", "").await;
    let nodes = all["node"]["nodes"].as_array().expect("a list");
    assert_eq!(nodes.len(), 400);
    assert!(nodes.iter().all(|node| node["nodes"][0]["value"].as_str() == Some(&value)));
    let (_, flat) = send(address, "GET", "/l", "").await;
    assert!(flat["node"]["nodes"][399].get("nodes").is_none());
    let deep = "/a".repeat(10_000);
    let (status, error) = send(address, "PUT", &deep, "value=1").await;
    assert_eq!((status, &error["errorCode"]), (400, &210.into()));
    assert!(server.serves());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rewriting_nodes_never_fills_the_store() {
    // The second store is full to nine tenths before.
    for filled in [0, 36] {
        let server = Setup::new().flag(V2).flag("--quota-backend-bytes=4000000").start();
        let address = server.address();
        let put = async move |path: String, len| {
            let form = format!("noValueOnSuccess=true&value={}", "x".repeat(len));
            let (status, answer) = send(address, "PUT", &path, &form).await;
            assert!(status < 300, "{filled}: {answer}");
        };
        for number in 0..filled {
            put(format!("/filled/{number}"), 100_000).await;
        }
        let len = if filled == 0 { 100_000 } else { 10_000 };
        let writers = (0..8).map(|writer| async move {
            for _ in 0..15 {
                put(format!("/{writer}"), len).await;
            }
        });
        writers.collect::<JoinSet<_>>().join_all().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_thousand_revisions_stay_while_there_is_room() {
    let server = Setup::new().flag(V2).flag("--quota-backend-bytes=2000000").start();
    let (address, form) = (server.address(), format!("value={}", "x".repeat(1000)));
    for _ in 0..1700 {
        assert!(send(address, "PUT", "/a", &form).await.0 < 300);
    }
    server.wait_for_line("compacted the history");
    assert_eq!(send(address, "GET", "/a?wait=true&waitIndex=2", "").await.1["errorCode"], 401);
    assert_eq!(send(address, "GET", "/a?wait=true&waitIndex=702", "").await.1["action"], "set");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_the_leader_do_not_starve_those_of_a_distant_follower() {
    let mut cluster = Cluster::planned_with(3, Timers::Default);
    for place in &mut cluster.places {
        place.flags = vec![V2.to_owned()];
    }
    let (distant, port) = (&mut cluster.places[2], free_port());
    distant.flags.push(format!("--listen-peer-urls=http://127.0.0.1:{port}"));
    let proxy = TcpListener::bind(&distant.peer["http://".len()..]).await.expect("a free port");
    tokio::spawn(async move {
        while let Ok((peer, _)) = proxy.accept().await {
            tokio::spawn(delay_responses(peer, port));
        }
    });
    cluster.run_all();
    let to = MoveLeaderRequest { target_id: cluster.id(0).await };
    let elected = cluster.client(cluster.wait_for_leader().await).await;
    elected.maintenance().move_leader(to).await.expect("it is there");
    let [leader, follower] =
        [0, 2].map(|number| cluster.places[number].server.as_ref().expect("it runs").address());
    let mut busy = JoinSet::new();
    for line in ["POST /v2/keys/queue", "PUT /v2/keys/file"].repeat(4) {
        // Without waiting for responses, so that the leader is never without a request.
        let (mut from, mut to) = TcpStream::connect(leader).await.expect("it listens").into_split();
        let requests = format!("{line} HTTP/1.1\r\nHost: x\r\n\r\n").repeat(100_000);
        busy.spawn(async move {
            let mut sink = tokio::io::sink();
            tokio::join!(to.write_all(requests.as_bytes()), tokio::io::copy(&mut from, &mut sink))
        });
    }
    for _ in 0..10 {
        assert_eq!(send(follower, "POST", "/queue", "value=x").await.0, 201);
        assert!([200, 404].contains(&send(follower, "DELETE", "/file", "").await.0));
    }
    busy.shutdown().await;
}

/// Connects `client` to `port`, and delays what comes from there: a member's streams to its peers.
async fn delay_responses(client: TcpStream, port: u16) -> std::io::Result<()> {
    let (mut requests, mut to_client) = client.into_split();
    let (mut responses, mut to_server) =
        TcpStream::connect(("127.0.0.1", port)).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut requests, &mut to_server).await });
    let mut buffer = Vec::with_capacity(1 << 20);
    while responses.read_buf(&mut buffer).await? > 0 {
        tokio::time::sleep(PAUSE).await;
        to_client.write_all(&buffer).await?;
        buffer.clear();
    }
    Ok(())
}
