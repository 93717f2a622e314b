//! A member whose data is not that of the others is found out: at its start, by the leader from time to time, and at
//! compactions.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use lab::testing::client::Client;
use lab::testing::cluster::{Cluster, PAUSE};
use lab::testing::server::{Server, TIMEOUT};
use machine::schema;
use prost::Message as _;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, PutRequest, alarm_request::AlarmAction,
};
use proto::mvccpb::KeyValue;
use storage::Disk;
use storage::backend::{Backend, Op, Options, TableId, WriteBatch};
use storage::datadir::DataDir;
use storage::os::OsDisk;
use tonic::Code;

const READY: &str = "ready to serve";

/// Commits what `change` returns to the database of a member that does not run.
fn change_database(data: &Path, change: impl FnOnce(&Backend) -> Vec<(TableId, Op)>) {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let data = DataDir::open(&*disk, data, None).expect("it is not in use");
    let backend =
        Backend::open(disk, &data.database(), schema::TABLES, Options::default()).expect("whole");
    backend.commit(&WriteBatch::new(change(&backend))).expect("the disk takes it");
}

/// Gives `key` another value, as a damaged disk could.
fn spoil(data: &Path, key: &str) {
    change_database(data, |backend| spoilt(backend, key));
}

fn spoilt(backend: &Backend, key: &str) -> Vec<(TableId, Op)> {
    let records = backend.reader().expect("it opens").range(schema::KEY, ..);
    let records = records.map(|record| record.expect("whole"));
    let changed = records.filter_map(|(place, record)| {
        let mut record = KeyValue::decode(record).expect("a record");
        (record.key == key.as_bytes()).then(|| {
            record.value = "spoilt".into();
            (schema::KEY, Op::Put(place, Bytes::from(record.encode_to_vec())))
        })
    });
    let changed: Vec<_> = changed.collect();
    assert_eq!(changed.len(), 1, "the key is there once");
    changed
}

async fn alarms(client: &Client) -> Vec<AlarmMember> {
    let ask = AlarmRequest { action: AlarmAction::Get.into(), ..AlarmRequest::default() };
    client.maintenance().alarm(ask).await.expect("it serves").into_inner().alarms
}

/// Waits until an alarm is set; returns all.
async fn alarmed(client: &Client) -> Vec<AlarmMember> {
    let started = Instant::now();
    loop {
        let found = alarms(client).await;
        if !found.is_empty() {
            return found;
        }
        assert!(started.elapsed() < TIMEOUT, "no alarm");
        tokio::time::sleep(PAUSE).await;
    }
}

fn corrupt(member_id: u64) -> AlarmMember {
    AlarmMember { member_id, alarm: AlarmType::Corrupt.into() }
}

/// Starts three members with `flags` and data; one that does not lead is stopped. Returns its number and id.
async fn with_one_stopped(flags: &[&str]) -> (Cluster, usize, u64) {
    let mut cluster = Cluster::planned(3);
    for place in &mut cluster.places {
        place.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    }
    cluster.run_all();
    let leader = cluster.wait_for_leader().await;
    let client = cluster.client(leader).await;
    for key in ["a", "k", "z"] {
        client.put(key, "good").await.expect("it serves");
    }
    cluster.check_equal().await;
    let bad = (leader + 1) % 3;
    let id = cluster.id(bad).await;
    cluster.stop(bad);
    (cluster, bad, id)
}

/// Like [`with_one_stopped`], but that member runs again, and gets other keys only after its start.
async fn with_one_diverged(flags: &[&str]) -> (Cluster, usize, u64) {
    const LEASE: i64 = 7;
    let (mut cluster, bad, id) = with_one_stopped(flags).await;
    let lease = proto::leasepb::Lease { id: LEASE, ttl: 1000, ..Default::default() };
    let stored = Op::Put(schema::lease_key(LEASE), schema::message_value(&lease));
    change_database(&cluster.data(bad), |_backend| vec![(schema::LEASE, stored)]);
    cluster.rerun(bad);
    server(&cluster, bad).wait_for_line("all voters have the same keys");
    let put = PutRequest { key: "leased".into(), lease: LEASE, ..PutRequest::default() };
    cluster.client(bad).await.kv().put(put).await.expect("only this member has the lease");
    (cluster, bad, id)
}

fn server(cluster: &Cluster, member: usize) -> &Server {
    cluster.places[member].server.as_ref().expect("it was started")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_differs_from_the_majority_stops_and_is_not_repaired() {
    let (mut cluster, bad, _) = with_one_stopped(&["--auto-repair=full"]).await;
    spoil(&cluster.data(bad), "k");
    for reason in ["has other keys than the majority", "has stopped because its data differs"] {
        cluster.run(bad, &cluster.list(3), "new");
        let mut refused = cluster.places[bad].server.take().expect("it was started");
        assert_eq!(refused.wait_code(), 1);
        let log = refused.log();
        assert!(log.contains(reason) && !log.contains(READY), "{log}");
    }
    assert!(!cluster.data(bad).join("member/member.damaged").exists());
    let client = cluster.client((bad + 1) % 3).await;
    client.put("k", "v").await.expect("the majority goes on");
    assert_eq!(alarms(&client).await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_difference_without_a_majority_raises_the_alarm_until_the_third_member_decides() {
    let (mut cluster, bad, _) = with_one_stopped(&[]).await;
    let (absent, good) = ((bad + 1) % 3, (bad + 2) % 3);
    cluster.stop(absent);
    spoil(&cluster.data(bad), "k");
    cluster.rerun(bad);
    let log = server(&cluster, bad).log();
    let alarm = log.find("run `quorate ctl compare`");
    assert!(alarm.is_some() && alarm < log.find(READY), "{log}");
    assert_eq!(alarmed(&cluster.client(good).await).await, [corrupt(0)]);

    cluster.rerun(absent);
    let odd = cluster.places[bad].server.as_mut().expect("it runs");
    assert_eq!(odd.wait_code(), 1);
    odd.wait_for_line("has other keys than the majority");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_differs_and_stays_up_is_named_by_the_alarm() {
    let (mut cluster, bad, id) = with_one_diverged(&[]).await;
    let good = (bad + 1) % 3;
    cluster.stop(good);
    cluster.rerun(good);
    assert_eq!(alarmed(&cluster.client(good).await).await, [corrupt(id)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_gate_of_etcd_finds_different_data_before_the_member_takes_part() {
    let (mut cluster, bad, id) = with_one_stopped(&[]).await;
    spoil(&cluster.data(bad), "k");
    let flag = "--feature-gates=InitialCorruptCheck=true";
    cluster.places[bad].flags.push(flag.to_owned());
    let members = cluster.list(3);
    cluster.run(bad, &members, "new");
    let mut refused = cluster.places[bad].server.take().expect("it was started");
    assert_eq!(refused.wait_code(), 1);
    refused.wait_for_line("found different hash values from remote peer");
    refused.wait_for_line(&format!("{id:x} found data inconsistency with peers"));
    // One that is sound passes.
    let other = (bad + 1) % 3;
    cluster.stop(other);
    cluster.places[other].flags.push(flag.to_owned());
    cluster.rerun(other);
    let sound = cluster.places[other].server.as_ref().expect("it runs");
    sound.wait_for_line("initial corruption checking passed; no corruption");
    assert_eq!(alarms(&cluster.client(other).await).await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_data_is_detected_by_the_leader() {
    let (mut cluster, bad, id) = with_one_diverged(&["--corrupt-check-time=500ms"]).await;
    let client = cluster.client((bad + 1) % 3).await;
    assert_eq!(alarmed(&client).await, [corrupt(id)]);
    let refused = client.put("k", "v").await.expect_err("the alarm");
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::DataLoss, "etcdserver: corrupt cluster")
    );
    let compact = CompactionRequest { revision: 2, physical: false };
    let refused = client.kv().compact(compact).await.expect_err("the alarm");
    assert_eq!(refused.message(), "etcdserver: corrupt cluster");
    assert_eq!(client.get("a").await.expect("reads go on"), Some("good".into()));

    // Without it, the others may go on.
    cluster.kill(bad);
    cluster.wait_for_leader().await;
    let clear = AlarmRequest {
        action: AlarmAction::Deactivate.into(),
        member_id: id,
        alarm: AlarmType::Corrupt.into(),
    };
    let cleared = client.maintenance().alarm(clear).await.expect("it serves").into_inner();
    assert_eq!(cleared.alarms, [corrupt(id)]);
    assert_eq!(alarms(&client).await, []);
    client.put("k", "v").await.expect("no alarm any more");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_data_is_detected_at_a_compaction() {
    let flags = ["--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=500ms"];
    let (cluster, _, id) = with_one_diverged(&flags).await;
    let leader = cluster.wait_for_leader().await;
    let client = cluster.client(leader).await;
    let compact = |revision| {
        let mut kv = client.kv();
        async move { kv.compact(CompactionRequest { revision, physical: true }).await }
    };
    let revision = client.put("a", "more").await.expect("it was not detected yet");
    compact(revision).await.expect("it was not detected yet");
    assert_eq!(alarmed(&client).await, [corrupt(id)]);
    let server = cluster.places[leader].server.as_ref().expect("it runs");
    server.wait_for_line("Detected compaction hash mismatch");
    let refused = client.put("a", "v").await.expect_err("the alarm");
    assert_eq!(refused.message(), "etcdserver: corrupt cluster");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equal_data_raises_no_alarm() {
    let mut cluster = Cluster::planned(3);
    for place in &mut cluster.places {
        let flags = [
            "--feature-gates=CompactHashCheck=true,InitialCorruptCheck=true",
            "--compact-hash-check-time=300ms",
            "--corrupt-check-time=300ms",
        ];
        place.flags = flags.map(str::to_owned).into();
    }
    cluster.run_all();
    let leader = cluster.wait_for_leader().await;
    let client = cluster.client(leader).await;
    for number in 0..5 {
        let revision = client.put(format!("k{}", number % 2), "x").await.expect("it serves");
        let compact = CompactionRequest { revision, physical: true };
        client.kv().compact(compact).await.expect("it serves");
        // Checks run beside writes.
        for number in 0..100 {
            client.put(format!("more{number}"), "x").await.expect("it serves");
        }
    }
    let server = cluster.places[leader].server.as_ref().expect("it runs");
    server.wait_for_line("successfully checked hash on whole cluster");
    server.wait_for_line("finished peer corruption check");
    assert_eq!(alarms(&client).await, []);
    cluster.check_equal().await;
}
