//! Peer URLs that etcd cannot parse.

use lab::testing::cluster::{Cluster, Timers};
use lab::testing::ctl::Ctl;
use lab::testing::server::eventually;
use proto::etcdserverpb::{MemberAddRequest, MemberUpdateRequest};

use super::member;

const INVALID: &str = "etcdserver: given member URLs are invalid";

fn bracketed(url: &str) -> String {
    let (head, port) = url.rsplit_once(':').expect("a port");
    format!("{}]:{port}", head.replace("//", "//["))
}

#[tokio::test]
async fn no_member_gets_a_url_that_crashes_etcd() {
    let cluster = Cluster::start(1).await;
    let id = cluster.id(0).await;
    let mut client = cluster.client(0).await.cluster();
    let own = &cluster.places[0].peer;
    let invalid = [bracketed(own), format!("{own}/"), own.replace("http://", "")];
    for peer_urls in invalid.map(|url| vec![url]).into_iter().chain([Vec::new()]) {
        let add = MemberAddRequest { peer_urls: peer_urls.clone(), is_learner: true };
        assert_eq!(client.member_add(add).await.expect_err("invalid").message(), INVALID);
        let update = MemberUpdateRequest { id, peer_urls };
        assert_eq!(client.member_update(update).await.expect_err("invalid").message(), INVALID);
    }
    let add = format!("member add new --learner --peer-urls={}", bracketed(own));
    Ctl::at(member(&cluster, 0).url()).fails(&add, "invalid IP-literal");
}

#[tokio::test]
async fn a_member_that_has_such_a_url_restarts_and_is_replaced() {
    let mut cluster = Cluster::planned_with(3, Timers::Default);
    let plain = cluster.places[2].peer.clone();
    cluster.places[2].peer = bracketed(&plain);
    cluster.places[2].flags.push(format!("--listen-peer-urls={plain}"));
    cluster.run_all();
    cluster.wait_for_leader().await;
    cluster.stop(2);
    cluster.rerun(2);
    member(&cluster, 2).wait_for_line("etcd cannot parse a peer URL");
    let id = cluster.id(2).await;
    cluster.stop(2);
    // The leader checks what a follower proposes.
    let follower = 1 - cluster.wait_for_leader().await;
    let ctl = Ctl::at(member(&cluster, follower).url()).with("--command-timeout=30s");
    let replace = format!("member replace {id:x}");
    eventually("a replacement", || ctl.start(&replace).wait().code == Some(0));
    let members = cluster.members(follower).await;
    let successor = members.iter().find(|it| it.is_learner).expect("it was added");
    assert_eq!(successor.peer_urls, [bracketed(&plain)]);
    ctl.ok(&format!("member update {:x} --peer-urls={plain}", successor.id));
}
