//! Serving threads. Each has a runtime, its connections and its own services.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use service::ThreadRole;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, LocalSet};

use super::accept::{AcceptedSocket, Acceptor};
use super::negotiate;
use crate::http::serving::{Limits, Serving};
use crate::metrics::Metrics;
use crate::runtime::services::MemberAccess;
use crate::spans::Spans;
use crate::system::connections::Connections;
use crate::system::drain::Draining;
use crate::system::scheduling;

/// Threads in one serving thread's pool for work that may touch the disk.
pub const BLOCKING_THREADS_MAX: usize = 8;

/// What serving threads share.
#[derive(Debug, Clone)]
pub struct Shared {
    /// Handles to the node and its state.
    pub member: MemberAccess,
    /// Limits on connections and their requests.
    pub limits: Arc<Limits>,
    /// Metrics.
    pub metrics: Arc<Metrics>,
    /// Distributed tracing, if it is enabled.
    pub spans: Option<Spans>,
    /// Begins when the member stops.
    pub draining: Draining,
}

/// Starts `count` serving threads, which together serve at most what `connections` admits. There is a mailbox for each.
pub fn spawn(
    shared: &Shared,
    count: usize,
    connections: Arc<Connections>,
) -> io::Result<(Acceptor, Vec<JoinHandle<()>>)> {
    let (acceptor, receivers) = Acceptor::new(count, connections);
    let mut threads = Vec::new();
    for (number, sockets) in receivers.into_iter().enumerate() {
        let shared = shared.clone();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .on_thread_start(scheduling::prefer_latency)
            .build()?;
        let number = u8::try_from(number).expect("serving threads are bounded by configuration");
        let thread = thread::Builder::new().name(format!("serve-{number}"));
        threads.push(thread.spawn(move || {
            scheduling::prefer_latency();
            LocalSet::new().block_on(&runtime, run(number, shared, sockets));
        })?);
    }
    Ok((acceptor, threads))
}

/// Serves connections until the acceptors have ended and all connections are closed.
async fn run(number: u8, shared: Shared, mut sockets: mpsc::Receiver<AcceptedSocket>) {
    let services = shared.member.services(number);
    let [_sending, delivering] = shared.member.connect(number, &services);
    services.start_tasks(ThreadRole::Clients);
    let Shared { limits, metrics, spans, draining, .. } = shared;
    let serving = Rc::new(Serving { services, metrics, limits, spans });
    let mut connections = JoinSet::new();
    while let Some(accepted) = sockets.recv().await {
        while connections.try_join_next().is_some() {}
        let serving = Rc::clone(&serving);
        connections.spawn_local(negotiate::serve(accepted, serving, draining.clone()));
    }
    while connections.join_next().await.is_some() {}
    delivering.abort();
}
