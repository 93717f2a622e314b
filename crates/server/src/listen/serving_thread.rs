//! Serving threads. Each has a runtime, its connections and its own handler.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use port::system::connections::Connections;
use port::system::drain::Draining;
use port::system::scheduling;
use service::ThreadRole;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, LocalSet};

use super::accept::{AcceptedSocket, Acceptor};
use super::negotiate;
use crate::http::handler::Handler;
use crate::http::serving::{Limits, Serving};
use crate::metrics::Metrics;
use crate::runtime::services::MemberAccess;
use crate::spans::Spans;

/// Threads in one serving thread's pool for work that may touch the disk.
pub const BLOCKING_THREADS_MAX: usize = 8;

/// What the serving threads of a member share.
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

impl Shared {
    /// Creates the services of thread number `number`, and connects them with the node.
    pub fn serving(self, number: u8) -> Serving {
        let services = self.member.services(number);
        self.member.connect(number, &services);
        services.start_tasks(ThreadRole::Clients);
        let Self { limits, metrics, spans, .. } = self;
        Serving { services, metrics, limits, spans }
    }
}

/// Starts `count` serving threads, which together serve at most what `connections` admits. Each calls `handler` with its number,
/// within its runtime.
pub fn spawn<H: Handler>(
    count: usize,
    connections: Arc<Connections>,
    draining: &Draining,
    handler: impl FnOnce(u8) -> H + Clone + Send + 'static,
) -> io::Result<(Acceptor, Vec<JoinHandle<()>>)> {
    let (acceptor, receivers) = Acceptor::new(count, connections);
    let mut threads = Vec::new();
    for (number, sockets) in receivers.into_iter().enumerate() {
        let (handler, draining) = (handler.clone(), draining.clone());
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .on_thread_start(scheduling::prefer_latency)
            .build()?;
        let number = u8::try_from(number).expect("serving threads are bounded by configuration");
        let thread = thread::Builder::new().name(format!("serve-{number}"));
        threads.push(thread.spawn(move || {
            scheduling::prefer_latency();
            let served = async { run(Rc::new(handler(number)), draining, sockets).await };
            LocalSet::new().block_on(&runtime, served);
        })?);
    }
    Ok((acceptor, threads))
}

/// Serves connections until the acceptors have ended and all connections are closed.
async fn run(
    handler: Rc<impl Handler>,
    draining: Draining,
    mut sockets: mpsc::Receiver<AcceptedSocket>,
) {
    let mut connections = JoinSet::new();
    while let Some(accepted) = sockets.recv().await {
        while connections.try_join_next().is_some() {}
        let handler = Rc::clone(&handler);
        connections.spawn_local(negotiate::serve(accepted, handler, draining.clone()));
    }
    while connections.join_next().await.is_some() {}
}
