//! The twin runs' application for etcd-client.
//! `interop/programs/twins/applications.py` describes its settings and its output.

use std::time::Duration;

use etcd_client::{Client, ConnectOptions, Error};
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_millis(750);
const TIMEOUT: Duration = Duration::from_secs(5);
const TTL: i64 = 15;

fn setting(name: &str) -> String {
    std::env::var(name).expect("the runner sets all variables")
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let mut client = connect().await;
    tokio::spawn(hold_lease(client.clone()));
    let mut watcher = client.clone();
    tokio::spawn(async move {
        loop {
            println!("ended {:?}", watch(&mut watcher).await);
            sleep(INTERVAL).await;
        }
    });
    loop {
        match put_and_get(&mut client).await {
            Ok(()) => println!("ok"),
            Err(error) => println!("error {error}"),
        }
        sleep(INTERVAL).await;
    }
}

async fn connect() -> Client {
    let (endpoints, login) = (setting("ENDPOINTS"), setting("LOGIN"));
    let endpoints: Vec<&str> = endpoints.split(',').collect();
    let mut options = ConnectOptions::new().with_timeout(TIMEOUT);
    if !login.is_empty() {
        options = options.with_user(&login, &login).with_auto_token_refresh(true);
    }
    loop {
        match Client::connect(&endpoints, Some(options.clone())).await {
            Ok(client) => return client,
            Err(error) => println!("error {error}"),
        }
        sleep(INTERVAL).await;
    }
}

async fn put_and_get(client: &mut Client) -> Result<(), Error> {
    client.put(setting("KEY"), "", None).await?;
    client.get(setting("KEY"), None).await?;
    Ok(())
}

async fn watch(client: &mut Client) -> Result<(), Error> {
    let mut stream = client.watch(setting("KEY"), None).await?;
    while let Some(response) = stream.message().await? {
        if response.canceled() {
            return Err(Error::WatchError(response.cancel_reason().to_owned()));
        }
        // The runner waits for `watching` before it lets this client reach the other members.
        println!("{}", if response.created() { "watching" } else { "seen" });
    }
    Ok(())
}

async fn hold_lease(mut client: Client) {
    loop {
        sleep(INTERVAL).await;
        let Ok(lease) = client.lease_grant(TTL, None).await else { continue };
        loop {
            // Opening the stream renews the lease once.
            match timeout(TIMEOUT, client.lease_keep_alive(lease.id())).await {
                Ok(Ok(_)) => println!("renewed"),
                Ok(Err(error)) if error.to_string().contains("lease not found") => break,
                _ => {}
            }
            sleep(2 * INTERVAL).await;
        }
        println!("lost the lease has expired");
    }
}
