//! Serving threads. Each has a runtime, its connections and its own handler.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use process::scheduling;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::accept::{AcceptedSocket, Acceptor};
use super::negotiate;
use crate::http::handler::Handler;
use crate::system::connections::Connections;
use crate::system::drain::Draining;
use crate::system::{local_tasks, pauses};

/// Threads in one serving thread's pool for work that may touch the disk.
pub const BLOCKING_THREADS_MAX: usize = 8;

/// Starts `count` serving threads, which together serve at most what `connections` admits. Each calls `handler` with its number,
/// within its runtime.
pub fn spawn<H: Handler>(
    count: usize,
    connections: Arc<Connections>,
    draining: &Draining,
    handler: impl FnOnce(u8) -> H + Clone + Send + 'static,
) -> io::Result<(Acceptor, Vec<JoinHandle<()>>)> {
    pauses::watch()?;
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
            local_tasks::block_on(&runtime, served);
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
    let mut closing = std::pin::pin!(handler.gate().closing());
    loop {
        let accepted = tokio::select! {
            // A stop closes the connections, and then the acceptors.
            biased;
            () = &mut closing => {
                closing.set(handler.gate().closing());
                connections.abort_all();
                continue;
            }
            accepted = sockets.recv() => accepted,
        };
        let Some(accepted) = accepted else { break };
        while connections.try_join_next().is_some() {}
        let handler = Rc::clone(&handler);
        connections.spawn_local(negotiate::serve(accepted, handler, draining.clone()));
    }
    while connections.join_next().await.is_some() {}
}

/// Joins `threads`. Returns false if that takes longer than `timeout`.
pub async fn joined(threads: Vec<JoinHandle<()>>, timeout: Duration) -> bool {
    let done = Arc::new(AtomicBool::new(false));
    let (sender, receiver) = oneshot::channel();
    let flag = Arc::clone(&done);
    let joiner = thread::Builder::new().name("join".to_owned()).spawn(move || {
        for thread in threads {
            // Fails if the thread has panicked, which has ended the process already.
            drop(thread.join());
        }
        flag.store(true, Ordering::Release);
        // Fails after the timeout.
        let _late = sender.send(());
    });
    if joiner.is_err() {
        return false;
    }
    tokio::time::timeout(timeout, receiver).await.is_ok() || done.load(Ordering::Acquire)
}
