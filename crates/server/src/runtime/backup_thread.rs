//! The thread that ships the backup, and the task that tells it how current the member is.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use backup::Time;
use backup::ship::{Confirmation, Feed, Settings, Shipper, Source, Stats, WallClock};
use node::Node;
use process::scheduling;
use service::Services;
use tokio::time::{Instant, MissedTickBehavior};

/// Time between two confirmations. Together with that between two commits, it has to stay below the second that a restore
/// by time may lack.
const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(200);

/// Starts the thread. It ends after [`Feed::stop`], when the store has everything.
pub fn spawn(
    settings: Settings,
    node: &Node,
    stats: Arc<Stats>,
) -> io::Result<(Feed, JoinHandle<()>)> {
    let (cluster, member) = (node.status().cluster(), node.status().member());
    let source =
        Source { reader: node.reader(), cluster, member, clock: WallClock(Arc::new(Time::now)) };
    let (shipper, feed) = Shipper::new(settings, source, stats);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .thread_name("backup-io")
        .build()?;
    let thread = thread::Builder::new().name("backup".into()).spawn(move || {
        // The threads that it starts inherit this.
        scheduling::prefer_throughput();
        runtime.block_on(shipper.run());
        runtime.shutdown_background();
    })?;
    Ok((feed, thread))
}

/// Asks the cluster up to when this member has all writes, and ends an `interval` when they are durable.
pub async fn confirm(services: Services, feed: Feed, interval: Duration) {
    let status = services.status();
    status.until(|| status.leader() != 0 && status.is_announced()).await;
    tokio::task::spawn_local(confirm_often(services.clone(), feed.clone()));
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let asked = Instant::now();
        let index = services.confirm_durable().await.ok();
        feed.tick(index.map(|index| Confirmation { index, asked }));
    }
}

async fn confirm_often(services: Services, feed: Feed) {
    loop {
        let asked = Instant::now();
        if services.status().leader() != 0 && services.read_index().await.is_ok() {
            feed.confirm(Confirmation { index: services.status().applied_index(), asked });
        }
        tokio::time::sleep_until(asked + CONFIRMATION_INTERVAL).await;
    }
}
