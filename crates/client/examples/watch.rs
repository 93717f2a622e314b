//! `watch PREFIX`: keeps a copy of all keys with a prefix, such as a configuration or the instances of a service.
#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use std::collections::BTreeMap;

use client::proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use client::proto::mvccpb::event::EventType;
use client::{Bytes, Client, Config, Error, Watcher, prefix_end};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let prefix = Bytes::from(std::env::args().nth(1).ok_or("give a prefix")?);
    let endpoints = std::env::var("ETCDCTL_ENDPOINTS").unwrap_or_else(|_| "127.0.0.1:2379".into());
    let client = Client::open(Config::new(endpoints.split(',').map(str::to_owned).collect()))?;
    loop {
        match follow(&client, &prefix).await {
            // The missed changes are no longer in the history, so the copy begins again.
            Err(error) if error.is_compacted() => {}
            ended => return Ok(ended?),
        }
    }
}

async fn follow(client: &Client, prefix: &Bytes) -> Result<(), Error> {
    let (key, range_end) = (prefix.clone(), prefix_end(prefix));
    let request =
        RangeRequest { key: key.clone(), range_end: range_end.clone(), ..Default::default() };
    let listed = client.range(request).await?;
    let mut copy: BTreeMap<Bytes, Bytes> =
        listed.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect();
    println!("{copy:?}");

    // The watch begins right after the list, so no change is missed or repeated.
    let start_revision = listed.header.unwrap_or_default().revision + 1;
    let request = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
    let mut watcher = client.watch_stream(false).create(request).await;
    while let Some(response) = watcher.next().await.transpose()? {
        if response.canceled {
            return Err(Watcher::cause(&response));
        }
        for event in response.events {
            let (kind, kv) = (event.r#type(), event.kv.unwrap_or_default());
            match kind {
                EventType::Put => copy.insert(kv.key, kv.value),
                EventType::Delete => copy.remove(&kv.key),
            };
        }
        println!("{copy:?}");
    }
    Err(Error::StreamEnded)
}
