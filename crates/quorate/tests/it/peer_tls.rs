//! TLS between members: certificates that are replaced or revoked while the cluster serves, and members with and without
//! TLS in one cluster.

use std::iter::zip;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lab::testing::authority::Authority;
use lab::testing::client::Client;
use lab::testing::cluster::{Cluster, PAUSE, Place};
use lab::testing::http1;
use lab::testing::server::eventually;
use proto::etcdserverpb::{MemberUpdateRequest, RangeRequest, StatusRequest};
use rcgen::PKCS_ECDSA_P521_SHA512;
use tokio::task::JoinSet;

const HOSTS: &[&str] = &["127.0.0.1", "localhost"];

/// A member reads two streams from each of its two peers.
const STREAMS: usize = 4;
const ESTABLISHED: &str = "established TCP streaming connection";
const RENEWED: &str = "renewed TCP streaming connection";
const LOST: &str = "lost TCP streaming connection";

/// Members read changed files after five seconds at most, and a revoked member has to be disconnected after a minute.
const REVOKED_MAX: Duration = Duration::from_mins(1);

/// A cluster whose members have certificates of `authority`, and trust those in `ca.pem` of its directory.
pub(crate) fn planned(authority: &Authority) -> Cluster {
    let mut cluster = Cluster::planned(3);
    authority.revoke(&[]);
    for (serial, place) in (10..).zip(&mut cluster.places) {
        place.peer = place.peer.replace("http:", "https:");
        authority.sign_member(&place.name, HOSTS, serial);
        place.flags = flags(authority, &place.name);
    }
    cluster
}

fn flags(authority: &Authority, name: &str) -> Vec<String> {
    let file = |flag: &str, name: &str| format!("--peer-{flag}={}", authority.path(name).display());
    vec![
        "--peer-client-cert-auth".to_owned(),
        file("cert-file", &format!("{name}.pem")),
        file("key-file", &format!("{name}.key")),
        file("trusted-ca-file", "ca.pem"),
        file("crl-file", "revoked.crl"),
    ]
}

/// Writes through every member until `ended`. Fails if one write does. Returns the longest time that one took.
fn write(cluster: &Cluster, ended: &Arc<AtomicBool>) -> JoinSet<Duration> {
    let mut writers = JoinSet::new();
    for place in &cluster.places {
        let (url, ended) = (place.client.clone(), Arc::clone(ended));
        writers.spawn(async move {
            let client = Client::connect_to(&url).await;
            let mut longest = Duration::ZERO;
            while !ended.load(Ordering::Relaxed) {
                let began = Instant::now();
                client.put(url.clone(), "x").await.expect("no write fails");
                longest = longest.max(began.elapsed());
                if !lab::testing::is_full_size() {
                    tokio::time::sleep(5 * PAUSE).await;
                }
            }
            longest
        });
    }
    writers
}

/// Returns how often each member has logged `text`.
fn counts(cluster: &Cluster, text: &str) -> Vec<usize> {
    let count = |place: &Place| place.server.as_ref().expect("it runs").log().matches(text).count();
    cluster.places.iter().map(count).collect()
}

/// Changes TLS files, and waits until every member has renewed all its streams.
fn renew(cluster: &Cluster, change: impl FnOnce()) {
    let before = counts(cluster, RENEWED);
    change();
    eventually("renewed streams", || {
        zip(counts(cluster, RENEWED), &before).all(|(now, before)| now >= before + STREAMS)
    });
}

/// The logs show a gap between two streams, however short. An election would show only a long gap,
/// and also follows when the machine gives a member no CPU.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_and_authorities_are_replaced_while_members_serve() {
    let (old, new) = (Authority::new(), Authority::with_keys(&PKCS_ECDSA_P521_SHA512));
    let mut cluster = planned(&old);
    cluster.run_all();
    cluster.wait_for_leader().await;
    eventually("all streams", || counts(&cluster, ESTABLISHED).iter().all(|&it| it >= STREAMS));
    let lost = counts(&cluster, LOST);
    let ended = Arc::default();
    let writers = write(&cluster, &ended);
    let ca = |authority: &Authority| {
        std::fs::read_to_string(authority.path("ca.pem")).expect("it is there")
    };
    let (old_ca, new_ca) = (ca(&old), ca(&new));
    renew(&cluster, || old.write("ca.pem", &format!("{old_ca}{new_ca}")));
    renew(&cluster, || {
        for place in &cluster.places {
            new.sign_member(&place.name, HOSTS, 20);
            // The key is written later: until then the two do not match.
            for kind in ["pem", "key"] {
                let name = format!("{}.{kind}", place.name);
                old.write(&name, &std::fs::read_to_string(new.path(&name)).expect("it is there"));
                std::thread::sleep(PAUSE);
            }
        }
    });
    // The first member may have renewed its streams before the last had its new certificate.
    renew(&cluster, || old.write("ca.pem", &format!("{new_ca}{old_ca}")));
    // A connection for periodic requests is replaced by its next request, and logs nothing.
    tokio::time::sleep(Duration::from_secs(12)).await;
    renew(&cluster, || old.write("ca.pem", &new_ca));
    ended.store(true, Ordering::Relaxed);
    let longest = writers.join_all().await.into_iter().max().unwrap_or_default();
    eprintln!("the longest write took {longest:?}");
    assert_eq!(counts(&cluster, LOST), lost, "a stream has ended before its successor began");
    assert_eq!(counts(&cluster, "no longer accepted"), [0; 3]);
    cluster.check_equal().await;
    for number in 0..3 {
        cluster.kill(number);
        cluster.rerun(number);
    }
    cluster.check_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_member_is_disconnected() {
    let authority = Authority::new();
    let mut cluster = planned(&authority);
    cluster.run_all();
    let leader = cluster.wait_for_leader().await;
    let revoked = (leader + 1) % 3;
    authority.revoke(&[10 + revoked as u64]);
    let began = Instant::now();
    let mut maintenance = cluster.client(revoked).await.maintenance();
    loop {
        let status = maintenance.status(StatusRequest {}).await.expect("it serves").into_inner();
        if status.leader == 0 {
            break;
        }
        assert!(began.elapsed() < REVOKED_MAX, "it is still connected");
        tokio::time::sleep(PAUSE).await;
    }
    eprintln!("disconnected after {:?}", began.elapsed());
    let client = cluster.client(leader).await;
    client.put("k", "v").await.expect("two are enough");
    tokio::time::sleep(Duration::from_secs(1)).await;
    let local = RangeRequest { key: "k".into(), serializable: true, ..RangeRequest::default() };
    let cut_off = cluster.client(revoked).await.kv().range(local).await;
    assert_eq!(cut_off.expect("it serves").into_inner().count, 0);
    authority.revoke(&[]);
    cluster.wait_for_leader().await;
    cluster.check_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_change_to_tls_one_after_the_other() {
    let authority = Authority::new();
    let mut cluster = planned(&authority);
    for place in &mut cluster.places {
        place.peer = place.peer.replace("https:", "http:");
        place.flags.retain(|flag| flag != "--peer-client-cert-auth");
    }
    cluster.run_all();
    for number in 0..3 {
        let id = cluster.id(number).await;
        let url = cluster.places[number].peer.replace("http:", "https:");
        let update = MemberUpdateRequest { id, peer_urls: vec![url.clone()] };
        let updated = cluster.client(number).await.cluster().member_update(update).await;
        updated.expect("it serves");
        cluster.stop(number);
        cluster.places[number].peer = url;
        cluster.places[number].flags = flags(&authority, &cluster.places[number].name);
        cluster.rerun(number);
        cluster.client(number).await.put("k", number.to_string()).await.expect("it serves");
        cluster.check_equal().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn generated_certificates_encrypt_and_verify_nothing() {
    let mut cluster = Cluster::planned(3);
    for place in &mut cluster.places {
        place.peer = place.peer.replace("http:", "https:");
        place.flags = vec!["--peer-auto-tls".to_owned()];
    }
    cluster.run_all();
    cluster.client(0).await.put("k", "v").await.expect("it serves");
    cluster.check_equal().await;
    let server = cluster.places[0].server.as_ref().expect("it runs");
    server.wait_for_line("certificates of other members are not verified");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_peer_port_refuses_unknown_certificates_and_foreign_addresses() {
    let authority = Authority::new();
    let mut cluster = planned(&authority);
    cluster.run_all();
    let server = cluster.places[0].server.as_ref().expect("it runs");
    let address = cluster.places[0].peer.trim_start_matches("https://").parse().expect("valid");
    let status = async |pair| {
        let stream = authority.connect(address, pair, &[]).await.ok()?;
        let head = "GET /version HTTP/1.1\r\nHost: localhost";
        let answer = tokio::spawn(http1::exchange(stream, head, ""));
        answer.await.ok().map(|answer| answer.status)
    };
    let known = authority.sign_member("known", HOSTS, 30);
    assert_eq!(status(Some(&known)).await, Some(200));
    assert_eq!(status(None).await, None);
    server.wait_for_line("rejected connection on peer endpoint");
    let foreign = Authority::new().sign_member("foreign", HOSTS, 31);
    assert_eq!(status(Some(&foreign)).await, None);
    let elsewhere = authority.sign_member("elsewhere", &["10.9.8.7"], 32);
    assert_eq!(status(Some(&elsewhere)).await, None);
    server.wait_for_line("x509: certificate is valid for 10.9.8.7, not 127.0.0.1");
    let named = authority.sign_member("named", &["localhost"], 33);
    assert_eq!(status(Some(&named)).await, Some(200), "the name of this address");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_sides_check_the_name_in_the_certificate() {
    let authority = Authority::new();
    let mut cluster = planned(&authority);
    let names: Vec<String> = cluster.places.iter().map(|place| place.name.clone()).collect();
    for place in &mut cluster.places {
        place.flags.push(format!("--peer-cert-allowed-cn={},{}", names[0], names[1]));
    }
    let all = cluster.list(3);
    for number in 0..3 {
        cluster.run(number, &all, "new");
    }
    assert!(cluster.places[0].server.as_ref().expect("it runs").serves(), "two are enough");
    let third = cluster.places[2].server.as_ref().expect("it runs");
    third.wait_for_line("remote error: tls: bad certificate: the log of the other side");
    third.wait_for_line("own certificate will be refused");
    let first = cluster.places[0].server.as_ref().expect("it runs");
    first.wait_for_line("it has none of the allowed names");
    assert!(!first.log().contains("own certificate will be refused"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_handshakes_and_a_broken_ca_file_do_not_keep_a_member_from_returning() {
    let authority = Authority::new();
    let mut cluster = planned(&authority);
    cluster.run_all();
    cluster.wait_for_leader().await;
    let ca = std::fs::read_to_string(authority.path("ca.pem")).expect("it is there");
    authority.write("ca.pem", &ca[..ca.len() / 2]);
    cluster.places[0].server.as_ref().expect("it runs").wait_for_line("stays in force");
    cluster.check_equal().await;
    authority.write("ca.pem", &ca);
    let address = cluster.places[0].peer["https://".len()..].parse().expect("an address");
    // More than the port accepts at a time.
    let _held = lab::testing::client::silent(address, 600, &[0x16, 3, 1]).await;
    cluster.kill(1);
    cluster.rerun(1);
    cluster.check_equal().await;
}
