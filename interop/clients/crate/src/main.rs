//! A program on the client crate and an unpatched `h2`: watchers that are far behind keep their connection.

use std::error::Error;
use std::time::Duration;

use client::{Client, Config};
use proto::etcdserverpb::{PutRequest, WatchCreateRequest};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

const STREAMS: usize = 50;
/// Together 30,000 small frames, twice as many as `h2` lets wait with hyper's default window.
const EVENTS: usize = 600;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    // The client would hide a lost connection by opening another one, so a relay sees whether it ends.
    let relay = TcpListener::bind("127.0.0.1:0").await?;
    let address = relay.local_addr()?.to_string();
    tokio::select! {
        ended = forward_one(relay) => Err(format!("the connection has ended: {ended:?}").into()),
        result = fall_behind(address) => result,
    }
}

async fn forward_one(relay: TcpListener) -> Result<(), Box<dyn Error>> {
    let (mut client, _) = relay.accept().await?;
    let mut member = TcpStream::connect(std::env::var("ENDPOINT")?.replace("http://", "")).await?;
    client.set_nodelay(true)?;
    member.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut member).await?;
    Ok(())
}

async fn fall_behind(address: String) -> Result<(), Box<dyn Error>> {
    let client = Client::open(Config::new(vec![address]))?.with_timeout(Duration::from_secs(60));
    let mut watchers = Vec::new();
    for _ in 0..STREAMS {
        let key = "behind".into();
        let request = WatchCreateRequest { key, start_revision: 1, ..Default::default() };
        watchers.push(client.watch_stream(false).create(request).await);
    }
    for _ in 0..EVENTS {
        client.put(PutRequest { key: "behind".into(), ..Default::default() }).await?;
        // The member would join events that follow each other closely.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    for mut watcher in watchers {
        let mut events = 0;
        while events < EVENTS {
            events += watcher.next().await.ok_or("a watcher has ended")??.events.len();
        }
        assert_eq!(events, EVENTS);
    }
    Ok(())
}
