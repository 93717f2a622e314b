//! A process that was paused handles nothing with the time from before.

use lab::testing::client::in_time;
use lab::testing::cluster::{Cluster, PAUSE, Timers};
use proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest};
use rustix::process::Signal;
use tokio_stream::wrappers::ReceiverStream;

/// The serving thread and the node thread race after the pause, so there are several rounds.
const ROUNDS: i64 = 4;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_does_not_renew_a_revoked_lease() {
    let mut cluster = Cluster::start_with(3, Timers::Default).await;
    for id in 1..=ROUNDS {
        let leader = cluster.wait_for_leader().await;
        let mut lease = cluster.client(leader).await.lease();
        lease.lease_grant(LeaseGrantRequest { ttl: 60, id }).await.expect("granted");
        let (requests, stream) = tokio::sync::mpsc::channel(1);
        requests.send(LeaseKeepAliveRequest { id }).await.expect("open");
        let mut answers =
            lease.lease_keep_alive(ReceiverStream::new(stream)).await.expect("open").into_inner();
        assert_eq!(answers.message().await.expect("renewed").map(|answer| answer.ttl), Some(60));

        let paused = cluster.places[leader].server.take().expect("it runs");
        paused.signal(Signal::STOP);
        let successor = cluster.wait_for_leader().await;
        cluster
            .client(successor)
            .await
            .lease()
            .lease_revoke(LeaseRevokeRequest { id })
            .await
            .expect("revoked");
        requests.send(LeaseKeepAliveRequest { id }).await.expect("open");
        // Lets the request reach the socket.
        tokio::time::sleep(PAUSE).await;
        paused.signal(Signal::CONT);
        cluster.places[leader].server = Some(paused);
        let answer = in_time("an answer or an error", answers.message()).await;
        assert!(
            !answer.is_ok_and(|answer| answer.is_some_and(|answer| answer.ttl > 0)),
            "round {id}"
        );
    }
}
