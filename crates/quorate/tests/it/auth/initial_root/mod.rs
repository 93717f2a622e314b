//! `--initial-root-password` and its relatives, which etcd lacks.

mod first_starts;
mod settings;

use std::path::Path;

use lab::testing::auth::{assert_refused, authenticate, signed, token};
use lab::testing::authority::Authority;
use lab::testing::client::Client;
use lab::testing::cluster::Cluster;
use lab::testing::ctl::Ctl;
use lab::testing::http1;
use lab::testing::server::{Server, Setup};
use proto::etcdserverpb::{AuthUserChangePasswordRequest, StatusRequest};
use rcgen::ExtendedKeyUsagePurpose::ClientAuth;
use tempfile::TempDir;

use crate::releases::unpack_directory;

const ROOT: &str = "--initial-root-password=secret";
const ANONYMOUS: &str = "user name is empty";

/// Asserts that the member is closed, and returns `ctl` as root.
fn as_root(server: &Server, password: &str) -> Ctl {
    let anonymous = Ctl::at(server.url());
    anonymous.fails("get key", ANONYMOUS);
    let root = anonymous.with(&format!("--user=root:{password}"));
    root.ok("role get root");
    root
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_keeps_a_new_password() {
    let data = TempDir::new().unwrap();
    let setup = Setup::new().data_dir(data.path()).flag(ROOT);
    let mut server = setup.start();
    let client = Client::connect(&server).await;
    let change = AuthUserChangePasswordRequest {
        name: "root".to_owned(),
        password: "new".to_owned(),
        ..Default::default()
    };
    let change = signed(&token(&client, "root").await, change);
    client.auth().user_change_password(change).await.expect("root may");
    server.kill();
    as_root(&setup.start(), "new");
}

#[test]
fn each_start_enables_authentication_again() {
    let data = TempDir::new().unwrap();
    let setup = Setup::new().data_dir(data.path()).flag(ROOT);
    for line in ["put key value", "user delete root", "role delete root"] {
        let server = setup.start();
        as_root(&server, "secret").ok("auth disable");
        Ctl::at(server.url()).ok(line);
    }
    let server = setup.start();
    Ctl::at(server.url()).fails("get key", "user name is empty");
    as_root(&server, "secret").ok("get key");
}

#[test]
fn a_setup_goes_on_from_each_step_and_keeps_an_existing_password() {
    let steps = [
        "role add app",
        "role grant-permission app read key",
        "user add root:earlier",
        "role add root",
        "user grant-role root root",
    ];
    for (done, password) in [(2, "secret"), (3, "earlier"), (4, "earlier"), (5, "earlier")] {
        let data = TempDir::new().unwrap();
        let setup = Setup::new().data_dir(data.path());
        let mut server = setup.start();
        for line in &steps[..done] {
            Ctl::at(server.url()).ok(line);
        }
        server.kill();
        as_root(&setup.flag(ROOT).start(), password);
    }
}

#[test]
fn an_open_cluster_whose_users_have_changed_is_closed() {
    let data = TempDir::new().unwrap();
    let setup = Setup::new().data_dir(data.path());
    let mut server = setup.start();
    let grant = "role grant-permission app read key";
    for line in ["role add app", grant, grant, "user add old:password", "user delete old"] {
        Ctl::at(server.url()).ok(line);
    }
    server.kill();
    as_root(&setup.flag(ROOT).start(), "secret");
}

#[test]
fn a_root_without_a_password_is_not_locked_out() {
    let data = TempDir::new().unwrap();
    let setup = Setup::new().data_dir(data.path());
    let mut server = setup.start();
    Ctl::at(server.url()).ok("user add root --no-password");
    server.kill();
    let mut closed = setup.clone().flag(ROOT).spawn();
    closed.wait_for_line("root exists without a password");
    closed.kill();
    let server = setup.start();
    Ctl::at(server.url()).ok("user delete root");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_password_of_root_is_replaced() {
    let data = TempDir::new().unwrap();
    let setup = Setup::new().data_dir(data.path());
    let mut server = setup.start();
    let added = http1::post(server.address(), "/v3/auth/user/add", r#"{"name":"root"}"#).await;
    assert_eq!(added.status, 200);
    server.kill();
    let server = setup.flag(ROOT).start();
    as_root(&server, "secret").ok("put key value");
    let login = http1::post(server.address(), "/v3/auth/authenticate", r#"{"name":"root"}"#).await;
    assert_eq!(login.status, 400);
}

#[test]
fn the_data_of_an_open_etcd_is_closed() {
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/etcd/3.4.23-restored");
    let data = unpack_directory(&recorded);
    let server = Setup::new().data_dir(data.path()).flag(ROOT).start();
    assert_eq!(as_root(&server, "secret").ok("get key"), "key\nvalue\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_is_root_without_a_password() {
    let authority = Authority::new();
    let server = authority.setup(true).flag("--initial-root-cert-auth").start();
    for name in ["app", "root"] {
        let pair = authority.sign(name, ClientAuth);
        let stream = authority.connect(server.address(), Some(&pair), &["h2"]).await;
        let client = Client::over_tls(stream.expect("a handshake")).await;
        assert_eq!(client.put("key", "value").await.is_ok(), name == "root");
        authenticate(&client, "root", "").await.expect_err("root has no password");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_stays_closed_until_a_voter_enables_authentication() {
    let mut cluster = Cluster::planned(2);
    cluster.rerun(0);
    let voter = Ctl::at(&cluster.places[0].client);
    voter.ok(&format!("member add m1 --learner --peer-urls={}", cluster.places[1].peer));
    let setup = cluster.setup(1, &cluster.list(2), "existing");
    let replica = setup.flag("--replica").flag(ROOT).spawn();
    replica.wait_for_line("this learner serves no client");
    voter.ok("put key value");
    assert_eq!(http1::get(replica.address(), "/livez").await.status, 200);
    assert_eq!(http1::get(replica.address(), "/health").await.status, 503);
    let status = Client::connect(&replica).await.maintenance().status(StatusRequest {}).await;
    assert_refused(status, "catching up");
    cluster.stop(0);
    cluster.places[0].flags.push(ROOT.to_owned());
    cluster.rerun(0);
    assert!(replica.serves());
    as_root(&replica, "secret");
}
