//! `register ADDRESS`: lists an instance under `/services/web/` for as long as this process runs.
#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use std::time::Duration;

use client::proto::etcdserverpb::PutRequest;
use client::{Client, Config, Error, Session};

const TTL_SECONDS: i64 = 5;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address = std::env::args().nth(1).ok_or("give an address")?;
    let endpoints = std::env::var("ETCDCTL_ENDPOINTS").unwrap_or_else(|_| "127.0.0.1:2379".into());
    let client = Client::open(Config::new(endpoints.split(',').map(str::to_owned).collect()))?;
    loop {
        // After an outage that outlasts the lease, the instance has to register again.
        match register(&client, &address).await {
            Ok(session) => session.lost().await,
            Err(error) => println!("not registered: {error}"),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn register(client: &Client, address: &str) -> Result<Session, Error> {
    let session = Session::open(client, Some(TTL_SECONDS)).await?;
    let (key, value) = (format!("/services/web/{address}").into(), address.to_owned().into());
    client.put(PutRequest { key, value, lease: session.lease(), ..Default::default() }).await?;
    println!("registered {address}");
    Ok(session)
}
