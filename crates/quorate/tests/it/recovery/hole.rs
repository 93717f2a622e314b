//! A zero sector among acknowledged entries that the database lacks.

use lab::testing::cluster::Cluster;

use super::directory::{Directory, stamp};

const SECTOR_BYTES: usize = 512;

#[tokio::test]
async fn a_sole_voter_cuts_acknowledged_entries_only_if_it_is_forced() {
    let mut cluster = Cluster::start(1).await;
    let data = cluster.data(0);
    cluster.stop(0);
    let before = Directory::read(&data);
    cluster.rerun(0);
    let client = cluster.client(0).await;
    let mut seen = 0;
    for number in 0..20 {
        let value = "v".repeat(SECTOR_BYTES);
        seen = client.put(format!("key{number}"), value).await.expect("acknowledged");
    }
    cluster.kill(0);
    let mut damaged = before.with_log_of(&Directory::read(&data));
    let log = damaged.0.iter_mut().find(|(path, _)| path.starts_with("member/wal"));
    let log = &mut log.expect("a segment").1.bytes;
    let middle = (log.len() / 2).next_multiple_of(SECTOR_BYTES);
    log[middle..middle + SECTOR_BYTES].fill(0);
    damaged.write(&data);

    let written = stamp(&data);
    cluster.run(0, &cluster.list(1), "new");
    let server = cluster.places[0].server.as_mut().expect("it was started");
    assert!(!server.serves(), "{}", server.log());
    assert_eq!(server.wait_code(), 1);
    server.wait_for_line("but a later record commits");
    assert_eq!(stamp(&data), written);

    cluster.places[0].flags.push("--force-new-cluster".to_owned());
    cluster.rerun(0);
    let kept = cluster.client(0).await.list("key").await.expect("it serves").count;
    assert!((1..20).contains(&kept), "{kept} keys");
    assert!(cluster.client(0).await.put("next", "").await.expect("acknowledged") > seen);
}
