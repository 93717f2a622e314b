//! `quorate ctl` against real members, also sick ones.

mod causes;
mod certs;
mod command_line;
mod demo;
mod failover;
mod join;
mod locks;
mod members;
mod peer_urls;
mod probes;
mod resumed;
mod revocation;
mod scripts;
mod sides;
mod snapshots;
mod tenants;
mod transfer;
mod typed;
mod unavailable;
mod users;
mod v2;
mod v2_backup;

use lab::testing::cluster::{Cluster, Timers};
use lab::testing::ctl::Ctl;
use lab::testing::server::{Server, eventually};
use rustix::process::Signal;

fn member(cluster: &Cluster, number: usize) -> &Server {
    cluster.places[number].server.as_ref().expect("it runs")
}

/// The client URLs of all members, beginning with that of `first`.
fn endpoints(cluster: &Cluster, first: usize) -> String {
    let mut urls: Vec<&str> = cluster.places.iter().map(|place| &*place.client).collect();
    urls.rotate_left(first);
    urls.join(",")
}

/// Returns a cluster of two, of which only the first member runs.
async fn without_quorum() -> Cluster {
    let mut cluster = Cluster::start_with(2, Timers::Default).await;
    cluster.kill(1);
    let ctl = Ctl::at(member(&cluster, 0).url());
    eventually("no leader", || ctl.ok("endpoint status").contains("no leader"));
    cluster
}

/// Does `work` while a member is frozen.
fn while_frozen(member: &Server, work: impl FnOnce()) {
    member.signal(Signal::STOP);
    work();
    member.signal(Signal::CONT);
}
