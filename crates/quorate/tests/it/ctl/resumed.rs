//! Commands that continue after an interruption.

use std::net::SocketAddr;

use lab::frames::{DATA, END_STREAM};
use lab::testing::cluster::Cluster;
use lab::testing::ctl::Ctl;
use lab::testing::proxy::{RELAYED, SHARED, proxy};
use lab::testing::server::{Setup, eventually};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::member;

#[test]
fn a_resumed_mirror_keeps_the_prefix() {
    let servers = [Setup::new().start(), Setup::new().start()];
    let source = Ctl::at(servers[0].url());
    let destination = Ctl::at(servers[1].url());
    destination.ok("put config theirs");
    source.ok("put app/config copied");
    let _mirror = source.start(&format!("make-mirror --prefix=app/ --rev=2 {}", servers[1].url()));
    eventually("a copy", || destination.ok("get a z").contains("copied"));
    assert_eq!(destination.ok("get a z"), "app/config\ncopied\nconfig\ntheirs\n");
}

#[tokio::test]
async fn an_observer_continues_after_a_compaction() {
    let mut cluster = Cluster::start(1).await;
    let ctl = Ctl::at(member(&cluster, 0).url());
    ctl.ok("put chief/1 first");
    let mut observer = ctl.start("elect --listen chief");
    observer.wait_for("first", 1);
    observer.signal(Signal::STOP);
    cluster.kill(0);
    cluster.rerun(0);
    for line in ["del chief/1", "put chief/2 missed", "put chief/2 second", "compact 5"] {
        ctl.ok(line);
    }
    observer.signal(Signal::CONT);
    observer.wait_for("second", 1);
    assert_eq!(observer.read("out"), "chief/1\nfirst\nchief/2\nsecond\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_watch_behind_the_proxy_outlasts_auth_enable() {
    for mode in [RELAYED, SHARED] {
        let server = Setup::new().start();
        let (proxy, _client) = proxy(server.url(), &[mode]).await;
        let ctl = Ctl::at(server.url());
        ctl.ok("user add root:secret");
        ctl.ok("user grant-role root root");
        let mut watch = Ctl::at(proxy.url()).with("--user=root:secret").start("watch k --rev=1");
        ctl.ok("put k first");
        watch.wait_for("first", 1);
        for line in ["put other 3", "put other 4", "compact 4", "auth enable"] {
            ctl.ok(line);
        }
        ctl.with("--user=root:secret").ok("put k second");
        watch.wait_for("second", 1);
    }
}

/// Relays a connection, and ends the stream that carries `last` without a status, as HAProxy does.
async fn end_stream_at(last: &str, client: TcpStream, member: SocketAddr) -> std::io::Result<()> {
    let (mut requests, mut client) = client.into_split();
    let (mut responses, mut member) = TcpStream::connect(member).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut requests, &mut member).await });
    loop {
        let mut frame = vec![0; 9];
        responses.read_exact(&mut frame).await?;
        frame.resize(9 + u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize, 0);
        responses.read_exact(&mut frame[9..]).await?;
        if frame[3] == DATA && String::from_utf8_lossy(&frame).contains(last) {
            frame[4] |= END_STREAM;
        }
        client.write_all(&frame).await?;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_continues_after_its_stream_has_ended_without_a_status() {
    let server = Setup::new().start();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, member) = (format!("http://{}", listener.local_addr().unwrap()), server.address());
    tokio::spawn(async move {
        while let Ok((client, _address)) = listener.accept().await {
            tokio::spawn(end_stream_at("first", client, member));
        }
    });
    let mut watch = Ctl::at(&url).start("watch k --rev=1");
    for value in ["first", "second"] {
        Ctl::at(server.url()).ok(&format!("put k {value}"));
        watch.wait_for(value, 1);
    }
    assert_eq!(watch.read("out"), "PUT\nk\nfirst\nPUT\nk\nsecond\n");
}
