//! The thread that ships the backup, and the task that tells it how current the member is.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use backup::Time;
use backup::ship::{Confirmation, Feed, Settings, Shipper, Source, Stats};
use node::Node;
use service::Services;
use tokio::time::MissedTickBehavior;

use crate::system::scheduling;

/// Time between two checks whether the member has joined its cluster.
const READY_POLL: Duration = Duration::from_millis(20);

/// Starts the thread. It ends after [`Feed::stop`], when the store has everything.
pub fn spawn(
    settings: Settings,
    node: &Node,
    stats: Arc<Stats>,
) -> io::Result<(Feed, JoinHandle<()>)> {
    let (cluster, member) = (node.status().cluster(), node.status().member());
    let source = Source { reader: node.reader(), cluster, member, clock: Time::now };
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

/// Asks the cluster, once per `interval`, up to when this member has all writes.
pub async fn confirm(services: Services, feed: Feed, interval: Duration) {
    while services.status().leader() == 0 || !services.status().is_announced() {
        tokio::time::sleep(READY_POLL).await;
    }
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let time = Time::now();
        let index = services.confirm_durable().await.ok();
        feed.tick(index.map(|index| Confirmation { index, time }));
    }
}
