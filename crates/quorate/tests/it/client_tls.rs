//! TLS of clients over time: connections end with their certificates, files are followed, and failures name their cause.

use std::fs::{self, File};
use std::time::Duration;

use lab::testing::authority::{Authority, Pair};
use lab::testing::client::{Client, in_time};
use lab::testing::ctl::Ctl;
use lab::testing::http1;
use lab::testing::server::{Server, run_to_end};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const HOSTS: &[&str] = &["localhost"];

/// A connection with gRPC, and one with a watch over HTTP/1.1.
struct Open {
    grpc: Client,
    watch: tokio::task::JoinHandle<()>,
}

impl Open {
    async fn new(authority: &Authority, server: &Server, pair: &Pair) -> Self {
        let connect = async |protocol| {
            authority.connect(server.address(), Some(pair), &[protocol]).await.expect("a handshake")
        };
        let grpc = Client::over_tls(connect("h2").await).await;
        grpc.put("k", "v").await.expect("it is admitted");
        let (mut stream, body) =
            (connect("http/1.1").await, r#"{"create_request":{"key":"aw=="}}"#);
        let head = format!("POST /v3/watch HTTP/1.1\r\nHost: a\r\nContent-Length: {}", body.len());
        stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.expect("it is open");
        let mut status = [0; 12];
        in_time("a response", stream.read_exact(&mut status)).await.expect("it is admitted");
        assert_eq!(&status, b"HTTP/1.1 200");
        let watch = tokio::spawn(async move { drop(stream.read_to_end(&mut Vec::new()).await) });
        Self { grpc, watch }
    }

    async fn assert_closed(self, server: &Server, cause: &str) {
        in_time("the end of the watch", self.watch).await.expect("it does not panic");
        // The two connections may be served by different threads.
        in_time("the end of gRPC", async { while self.grpc.get("k").await.is_ok() {} }).await;
        server.wait_for_line(cause);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_connections_end_with_their_certificates() {
    let (authority, other) = (Authority::new(), Authority::new());
    let ca =
        |authority: &Authority| fs::read_to_string(authority.path("ca.pem")).expect("it is there");
    let own = ca(&authority);
    authority.write("ca.pem", &format!("{own}{}", ca(&other)));
    authority.revoke(&[]);
    let list = format!("--client-crl-file={}", authority.path("revoked.crl").display());
    let server = authority.setup(true).flag(list).start();
    let open = async |pair| Open::new(&authority, &server, &pair).await;
    let good = open(authority.sign_member("good", HOSTS, 7)).await;
    let revoked = open(authority.sign_member("revoked", HOSTS, 8)).await;
    let foreign = open(other.sign_member("foreign", HOSTS, 9)).await;
    // No file changes for this one.
    let short = open(authority.sign_for("short", Duration::from_secs(7))).await;
    short.assert_closed(&server, "certificate has expired").await;
    assert!(!revoked.watch.is_finished() && !foreign.watch.is_finished());
    authority.revoke(&[8]);
    authority.write("ca.pem", &own);
    revoked.assert_closed(&server, "certificate serial 08 revoked").await;
    foreign.assert_closed(&server, "signed by unknown authority").await;
    good.grpc.put("k", "w").await.expect("its only connection is open");
    assert!(!good.watch.is_finished());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_is_read_again_after_a_failure_without_any_handshake() {
    let authority = Authority::new();
    let path = authority.path("revoked.crl");
    authority.revoke(&[7]);
    let repaired = fs::read(&path).expect("it is there");
    authority.revoke(&[]);
    let server =
        authority.setup(true).flag(format!("--client-crl-file={}", path.display())).start();
    // Like `chmod`, which does not stop root, the repair changes neither size nor time.
    let (new, time) = (authority.path("new.crl"), std::time::SystemTime::now());
    fs::write(&new, vec![b'x'; repaired.len()]).expect("written");
    let file = File::options().write(true).open(&new).expect("it is there");
    file.set_modified(time).expect("it is ours");
    fs::rename(&new, &path).expect("renamed");
    server.wait_for_line("stays in force");
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(server.log().matches("stays in force").count(), 1, "the error is the same");
    std::io::Write::write_all(&mut &file, &repaired).expect("written");
    file.set_modified(time).expect("it is ours");
    server.wait_for_line("\"using changed TLS files");
    let lost = authority.sign_member("lost", HOSTS, 7);
    drop(authority.connect(server.address(), Some(&lost), &[]).await);
    server.wait_for_line("certificate serial 07 revoked");
}

#[test]
fn doctor_has_the_date_of_the_certificate_in_use() {
    let authority = Authority::new();
    let setup = authority.setup(false);
    let [short, long] =
        [1, 100].map(|days| authority.sign_for("m", Duration::from_hours(24 * days)));
    authority.write_pair("server", &short);
    authority.write_pair("new", &long);
    let install = |kind| {
        let [new, old] = ["new", "server"].map(|name| authority.path(&format!("{name}.{kind}")));
        fs::rename(new, old).expect("it is there");
    };
    let server = setup.start();
    let ctl = Ctl::at(server.url()).with("--insecure-skip-tls-verify");
    let is_reported = || ctl.start("doctor").wait().out.contains("server.pem expires within");
    install("pem");
    server.wait_for_line("stays in force");
    assert!(is_reported());
    install("key");
    server.wait_for_line("\"using changed TLS files");
    assert!(!is_reported());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_sides_name_the_cause_of_a_failed_handshake() {
    let (authority, other) = (Authority::new(), Authority::new());
    let server = authority.setup(true).start();
    other.sign_member("foreign", HOSTS, 7);
    let flag =
        |name: &str, of: &Authority, file: &str| format!("--{name}={}", of.path(file).display());
    let trusted = flag("cacert", &authority, "ca.pem");
    let foreign = [flag("cert", &other, "foreign.pem"), flag("key", &other, "foreign.key")];
    for (flags, said, logged) in [
        (
            vec![&*trusted],
            "this side needs a client certificate",
            "client didn't provide a certificate",
        ),
        (vec![&trusted, &foreign[0], &foreign[1]], "the other side says why", "has not signed it"),
        (
            vec![&flag("cacert", &other, "foreign.pem")],
            "add its CA to the file",
            "does not trust the CA",
        ),
    ] {
        let ctl = ["ctl", "--command-timeout=2s", "--endpoints", server.url(), "get", "k"];
        let (code, text) = run_to_end(&[&ctl[..], &flags].concat());
        assert!(
            code != Some(0) && text.lines().last().is_some_and(|last| last.contains(said)),
            "{flags:?}: {text}"
        );
        server.wait_for_line(logged);
    }
    let plain = tokio::net::TcpStream::connect(server.address()).await.expect("it listens");
    assert!(http1::raw(plain, b"GET /health HTTP/1.1\r\n\r\n").await.is_none());
    server.wait_for_line("one side uses http, the other https");
    assert!(!server.log().contains("own certificate will be refused"));
    let mistaken = authority.setup(true).flag(flag("trusted-ca-file", &other, "ca.pem")).start();
    mistaken.wait_for_line("this member's own certificate will be refused");
}

/// As halfway through a change of the CA.
#[test]
fn ctl_avoids_an_endpoint_that_refuses_its_certificate() {
    let (authority, other) = (Authority::new(), Authority::new());
    let path = |of: &Authority, file: &str| of.path(file).display().to_string();
    let refusing =
        authority.setup(true).flag(format!("--trusted-ca-file={}", path(&other, "ca.pem"))).start();
    let accepting = authority.setup(true).start();
    authority.sign_member("own", HOSTS, 7);
    let endpoints = format!("{},{}", refusing.url(), accepting.url());
    let [ca, cert, key] = ["ca.pem", "own.pem", "own.key"].map(|file| path(&authority, file));
    for _ in 0..10 {
        let (code, text) = run_to_end(&[
            "ctl",
            "--endpoints",
            &endpoints,
            "--cacert",
            &ca,
            "--cert",
            &cert,
            "--key",
            &key,
            "put",
            "k",
            "v",
        ]);
        assert_eq!(code, Some(0), "{text}");
    }
}

#[test]
fn a_quiet_watch_of_ctl_outlasts_its_first_certificate() {
    let authority = Authority::new();
    authority.revoke(&[]);
    let flag = |name: &str, file: &str| format!("--{name}={}", authority.path(file).display());
    let server = authority.setup(true).flag(flag("client-crl-file", "revoked.crl")).start();
    let ctl = Ctl::at(server.url()).with(&flag("cacert", "ca.pem"));
    let ctl = ctl.with(&flag("cert", "own.pem")).with(&flag("key", "own.key"));
    authority.sign_member("own", HOSTS, 7);
    let mut watch = ctl.start("watch k --rev=1");
    ctl.ok("put k first");
    watch.wait_for("first", 1);
    authority.sign_member("own", HOSTS, 8);
    for line in ["put other 3", "put other 4", "compact 4"] {
        ctl.ok(line);
    }
    authority.revoke(&[7]);
    server.wait_for_line("certificate serial 07 revoked");
    ctl.ok("put k second");
    watch.wait_for("second", 1);
    assert_eq!(watch.read("out"), "PUT\nk\nfirst\nprogress notify: 4\nPUT\nk\nsecond\n");
}
