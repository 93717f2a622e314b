//! Connections, and the threads that carry them. Work runs on the thread of its connection, so that requests which are ready
//! together leave in one write.

use client::{Client, RawConnection};
use tokio::runtime::{Builder, Handle};

use super::command::Load;
use crate::exit::{BAD_CONNECTION, ERROR, Failure};

/// A connection and the runtime of its thread.
#[derive(Debug)]
pub(super) struct Lane {
    pub(super) endpoint: String,
    pub(super) connection: RawConnection,
    pub(super) runtime: Handle,
}

/// Opens the connections. The threads run until the process exits.
pub(super) async fn open(
    client: &Client,
    load: &Load,
    timeout: std::time::Duration,
) -> Result<Vec<Lane>, Failure> {
    let mut runtimes = Vec::new();
    for _ in 0..load.threads.min(load.connections) {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtimes.push(runtime.handle().clone());
        let run = move || runtime.block_on(std::future::pending::<()>());
        std::thread::Builder::new().name("bench".to_owned()).spawn(run)?;
    }
    let mut lanes = Vec::new();
    let places = client.endpoints().iter().cycle().zip(runtimes.iter().cycle());
    for (endpoint, runtime) in places.take(load.connections) {
        let (client, address) = (client.with_timeout(timeout), endpoint.clone());
        let opened = runtime.spawn(async move { client.raw_connection(&address).await });
        let connection =
            opened.await.map_err(|error| Failure::new(ERROR, error))?.map_err(|error| {
                let number = lanes.len() + 1;
                Failure::new(BAD_CONNECTION, format!("connection {number}, to {endpoint}: {error}"))
            })?;
        lanes.push(Lane { endpoint: endpoint.clone(), connection, runtime: runtime.clone() });
    }
    Ok(lanes)
}
