//! Data directories that earlier releases of etcd have left, in `testdata/etcd/`. `interop/migration/takeover/test_members.py` has
//! more, with the real programs.

use std::path::Path;

use lab::testing::client::Client;
use lab::testing::http1;
use lab::testing::server::Setup;
use tempfile::TempDir;

use super::directory::{check, text, utl};
use crate::releases::unpack_directory;

fn recorded(name: &str) -> TempDir {
    unpack_directory(&Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/etcd").join(name))
}

/// The first member of three. The others have joined as learners and were promoted, which its bucket does not say.
#[test]
fn one_of_three_voters_of_3_5_16_does_not_lead_alone() {
    let data = recorded("3.5.16-promoted");
    let members = check(data.path())["members"].as_array().expect("a list").clone();
    assert!(
        members.len() == 3 && members.iter().all(|it| it["isLearner"] == false && it["name"] != ""),
        "{members:?}"
    );
    let server = Setup::new().data_dir(data.path()).spawn();
    server.wait_for_line("no leader: a majority");
    assert!(
        server.log().contains(r#""voters":3"#) && !server.log().contains("elected leader"),
        "{}",
        server.log()
    );
}

/// Restored by etcdctl 3.4.23 with another name and peer URL. Its bucket has only the old member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_of_3_4_serves() {
    let data = recorded("3.4.23-restored");
    let server = Setup::new().data_dir(data.path()).start();
    assert_eq!(
        Client::connect(&server).await.get("key").await.expect("it serves"),
        Some("value".into())
    );
}

/// One member of three that were killed after ten writes. Its commit index is that of the ninth.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_v2_write_of_a_killed_3_5_16_is_converted_but_not_without_its_database() {
    let (data, output) = (recorded("3.5.16-v2-killed"), TempDir::new().expect("a directory"));
    let convert = |to: &Path| {
        utl(&["convert", "--from=v2", "--data-dir", text(data.path()), "--output-dir", text(to)])
    };
    convert(output.path()).expect("converted");
    let server = Setup::new().data_dir(output.path()).flag("--enable-v2").start();
    let response = http1::get(server.address(), "/v2/keys/d").await;
    assert_eq!(response.body.matches(r#""value""#).count(), 10, "{response:?}");

    std::fs::remove_file(data.path().join("member/snap/db")).expect("there");
    let refusal = convert(&data.path().join("new")).expect_err("the keys of v3 are missing");
    assert!(refusal.contains("its database is missing"), "{refusal}");
}
