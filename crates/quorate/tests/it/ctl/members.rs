//! Commands about single members report on each, whatever is wrong with another.

use lab::testing::client::Client;
use lab::testing::cluster::Cluster;
use lab::testing::ctl::Ctl;
use lab::testing::server::Setup;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use proto::health::HealthCheckRequest;
use proto::health::health_client::HealthClient;
use rustix::process::Signal;

use super::{endpoints, member, without_quorum};
use crate::leaderless::with_learner;

#[tokio::test]
async fn a_member_that_is_down_hides_no_other() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill(0);
    cluster.wait_for_leader().await;
    let ctl = Ctl::at(member(&cluster, 1).url());
    let check = |ctl: &Ctl| {
        for line in ["endpoint status", "endpoint hashkv", "endpoint health", "defrag"] {
            let out = ctl.fails(&format!("{line} --cluster"), &cluster.places[0].client);
            assert_eq!(out.lines().count(), 2, "{line}: {out}");
        }
    };
    check(&ctl);
    check(&ctl.enable_auth());
}

#[tokio::test]
async fn the_status_of_a_cluster_needs_no_quorum() {
    let sick = without_quorum().await;
    let ctl = Ctl::at(member(&sick, 0).url());
    let out = ctl.fails("endpoint status --cluster", "Connection refused");
    assert!(out.contains("etcdserver: no leader"), "{out}");
}

#[tokio::test]
async fn the_leader_is_moved_while_a_follower_is_frozen() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.wait_for_leader().await;
    let (frozen, target) = ((leader + 1) % 3, cluster.id((leader + 2) % 3).await);
    member(&cluster, frozen).signal(Signal::STOP);
    let out = Ctl::at(&endpoints(&cluster, frozen)).ok(&format!("move-leader {target:x}"));
    assert!(out.ends_with(&format!(" to {target:x}\n")), "{out}");
}

#[tokio::test]
async fn health_is_checked_without_a_user() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    let root = ctl.enable_auth();
    assert!(ctl.ok("endpoint health").contains(" is healthy"));
    root.ok("auth disable");
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
    let alarm = AlarmRequest { action, member_id: 1, alarm };
    Client::connect(&server).await.maintenance().alarm(alarm).await.expect("raised");
    root.ok("auth enable");
    ctl.fails("endpoint health", "ALARM NOSPACE");
}

#[tokio::test]
async fn a_learner_is_maintained_like_other_members() {
    let (cluster, _) = with_learner().await;
    let check = |ctl: &Ctl| {
        for line in ["endpoint status", "endpoint hashkv", "endpoint health", "defrag"] {
            assert_eq!(ctl.ok(&format!("{line} --cluster")).lines().count(), 2, "{line}");
        }
    };
    let learner = Ctl::at(member(&cluster, 1).url());
    check(&learner);
    let mut health = HealthClient::new(cluster.client(1).await.channel());
    health.check(HealthCheckRequest::default()).await.expect("a probe over gRPC is served");
    Ctl::at(member(&cluster, 0).url()).enable_auth();
    check(&learner.with("--user=root:secret"));
}
