//! Errors name their cause, not only the deadline.

use lab::testing::authority::Authority;
use lab::testing::ctl::Ctl;
use lab::testing::server::Setup;
use rustix::process::Signal;

use super::{endpoints, member, without_quorum};

#[tokio::test]
async fn a_missed_deadline_names_what_is_wrong_with_each_endpoint() {
    let (sick, frozen) = (without_quorum().await, Setup::new().start());
    frozen.signal(Signal::STOP);
    let (leaderless, dead) = (member(&sick, 0).url(), &sick.places[1].client);
    let causes = format!(
        "context deadline exceeded: {leaderless}: etcdserver: no leader; {dead}: Connection refused; \
         {}: no answer to a new connection",
        frozen.url()
    );
    Ctl::at(&format!("{},{}", endpoints(&sick, 0), frozen.url())).fails("put k v", &causes);
    Ctl::at(leaderless).fails("put k v", "etcdserver: no leader");
    let login = Ctl::at(dead).etcdctl().with("--user=a:b").with("--dial-timeout=1s");
    login.fails("get k", "context deadline exceeded: Connection refused");
}

#[test]
fn a_port_with_tls_is_recognized_as_one() {
    let authority = Authority::new();
    let server = authority.setup(false).start();
    let ctl = Ctl::at(&server.url().replace("https:", "http:"));
    ctl.fails("put k v", "use https:// in the endpoint, and --cacert");
    ctl.etcdctl().fails("get k --command-timeout=2s", "use https:// in the endpoint, and --cacert");
}

#[test]
fn a_lease_that_cannot_be_renewed_is_not_called_expired() {
    let server = Setup::new().start();
    server.signal(Signal::STOP);
    let out = Ctl::at(server.url()).fails("lease keep-alive 7", "was not renewed in time");
    assert_eq!(out, "");
}
