//! `election NAME`: of all processes that run this, one works at a time.
#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use std::time::Duration;

use client::{Client, Config, Election, Session};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let name = std::env::args().nth(1).ok_or("give a name")?;
    let endpoints = std::env::var("ETCDCTL_ENDPOINTS").unwrap_or_else(|_| "127.0.0.1:2379".into());
    let client = Client::open(Config::new(endpoints.split(',').map(str::to_owned).collect()))?;
    let session = Session::open(&client, Some(5)).await?;
    let mut election = Election::new(&session, b"/elections/scheduler");
    election.campaign(name.clone().into()).await?;
    tokio::select! {
        () = election.lost() => Err("the leadership was lost".into()),
        () = work(&name) => Ok(election.resign().await?),
    }
}

async fn work(name: &str) {
    for step in 1..=60 {
        println!("{name} leads: step {step}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
