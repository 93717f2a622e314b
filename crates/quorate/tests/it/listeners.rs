//! What listeners serve, over what, and for whom.

use std::net::SocketAddr;
use std::path::Path;

use hyper_util::rt::TokioIo;
use lab::testing::authority::Authority;
use lab::testing::client::{Client, in_time};
use lab::testing::http1;
use lab::testing::server::{Setup, free_port, run_to_end};
use rcgen::ExtendedKeyUsagePurpose;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tonic::transport::{Channel, Endpoint};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_port_serves_grpc_and_http() {
    let server = Setup::new().start();
    let client = Client::connect(&server).await;
    client.put("foo", "bar").await.expect("acknowledged");
    let health = http1::get(server.address(), "/health").await;
    assert_eq!((health.status, &*health.body), (200, r#"{"health":"true","reason":""}"#));
    let range = http1::post(server.address(), "/v3/kv/range", r#"{"key":"Zm9v"}"#).await;
    assert_eq!(range.json()["kvs"][0]["value"], "YmFy");
    assert_eq!(range.header("content-type"), Some("application/json"));
    let old = http1::post(server.address(), "/v3beta/kv/range", r#"{"key":"Zm9v"}"#).await;
    assert_eq!(old.json()["count"], "1");
    let missing = http1::get(server.address(), "/nothing").await;
    assert_eq!((missing.status, &*missing.body), (404, "404 page not found\n"));
    let wrong = http1::post(server.address(), "/health", "").await;
    assert_eq!((wrong.status, wrong.header("allow")), (405, Some("GET")));
    let unknown = http1::post(server.address(), "/v3/nothing", "").await;
    assert_eq!((unknown.status, &unknown.json()["message"]), (404, &"Not Found".into()));
    let method = http1::get(server.address(), "/v3/kv/put").await;
    assert_eq!((method.status, &method.json()["code"]), (501, &12.into()));
    for path in ["/livez/", "/readyz/", "/livez/none"] {
        assert_eq!(http1::get(server.address(), path).await.status, 404, "{path}");
    }
    let moved = http1::get(server.address(), "/v3?a=b").await;
    assert_eq!((moved.status, moved.header("location")), (307, Some("/v3/?a=b")));
    let vars = http1::get(server.address(), "/debug/vars").await;
    assert_eq!(vars.header("content-type"), Some("application/json; charset=utf-8"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_metrics_listener_serves_metrics_and_health_only() {
    let address: SocketAddr = format!("127.0.0.1:{}", free_port()).parse().expect("valid");
    let server = Setup::new()
        .flag(format!("--listen-metrics-urls=http://{address}"))
        .flag("--host-whitelist=none")
        .start();
    let metrics = http1::get(address, "/metrics").await;
    assert_eq!(metrics.status, 200);
    assert!(metrics.body.contains("etcd_server_has_leader 1"), "{}", metrics.body);
    for path in ["/health", "/livez", "/readyz", "/readyz/linearizable_read"] {
        assert_eq!(http1::get(address, path).await.status, 200, "{path}");
    }
    for path in ["/version", "/debug/vars", "/v3/kv/range", "/"] {
        assert_eq!(http1::get(address, path).await.status, 404, "{path}");
    }
    drop(server);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_and_http_can_have_ports_of_their_own() {
    let http: SocketAddr = format!("127.0.0.1:{}", free_port()).parse().expect("valid");
    let server = Setup::new().flag(format!("--listen-client-http-urls=http://{http}")).start();
    let client = Client::connect(&server).await;
    client.put("foo", "bar").await.expect("acknowledged");
    assert_eq!(http1::get(http, "/health").await.status, 200);
    let range = http1::post(http, "/v3/kv/range", r#"{"key":"Zm9v"}"#).await;
    assert_eq!(range.json()["count"], "1");
    let stream = TcpStream::connect(server.address()).await.expect("it listens");
    let answer = http1::raw(stream, b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(answer.is_none(), "the gRPC port has no pages: {answer:?}");
    let endpoint = Endpoint::from_shared(format!("http://{http}")).expect("a URL");
    let refused = match endpoint.connect().await {
        Ok(channel) => Client::over(channel).put("a", "b").await.is_err(),
        Err(_) => true,
    };
    assert!(refused, "the HTTP port has no gRPC");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_same_address_for_grpc_and_http_is_refused() {
    let url = format!("http://127.0.0.1:{}", free_port());
    let setup = Setup::new().client_url(&url).flag(format!("--listen-client-http-urls={url}"));
    let mut server = setup.spawn();
    assert_eq!(server.wait_code(), 1, "{}", server.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hosts_and_origins_are_checked() {
    let server = Setup::new()
        .flag("--host-whitelist=good.example,127.0.0.1")
        .flag("--cors=http://page.example:80")
        .start();
    let ask = async |host: &str, origin: &str, method: &str| {
        let head = format!("{method} /version HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}");
        http1::request(server.address(), &head, "").await
    };
    let good = ask("good.example:2379", "http://page.example", "GET").await;
    assert_eq!(good.status, 200);
    assert_eq!(good.header("access-control-allow-origin"), Some("http://page.example"));
    let preflight = ask("good.example", "http://page.example", "OPTIONS").await;
    assert_eq!((preflight.status, &*preflight.body), (200, ""));
    assert_eq!(
        preflight.header("access-control-allow-methods"),
        Some("POST, GET, OPTIONS, PUT, DELETE")
    );
    let unknown = ask("127.0.0.1", "http://unknown.example", "GET").await;
    assert_eq!((unknown.status, unknown.header("access-control-allow-origin")), (200, None));
    let rebound = ask("evil.example", "http://page.example", "GET").await;
    assert_eq!(rebound.status, 421);
    assert!(rebound.body.contains("--host-whitelist \"evil.example\""), "{}", rebound.body);
    // gRPC on a plain port is not looked at.
    Client::connect(&server).await.put("a", "1").await.expect("acknowledged");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unix_sockets_serve_and_outlive_a_crash() {
    let directory = TempDir::new().expect("a temporary directory");
    let path = directory.path().join("client.sock:1");
    let setup = Setup::new()
        .client_url(format!("unix://{}", path.display()))
        .data_dir(&directory.path().join("data"));
    for round in 0..2 {
        let mut server = setup.start();
        let client = Client::over(unix_channel(&path).await);
        client.put("a", round.to_string()).await.expect("acknowledged");
        let stream = UnixStream::connect(&path).await.expect("it listens");
        let health = http1::exchange(stream, "GET /health HTTP/1.1\r\nHost: a", "").await;
        assert_eq!(health.status, 200);
        // The socket file stays in the way of the next start.
        server.kill();
        assert!(path.exists());
    }
}

async fn unix_channel(path: &Path) -> Channel {
    let path = path.to_owned();
    let connector = tower::service_fn(move |_: http::Uri| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    let endpoint = Endpoint::from_static("http://unix");
    in_time("a connection", endpoint.connect_with_connector(connector)).await.expect("it serves")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_serves_grpc_and_http_by_what_the_client_offers() {
    let authority = Authority::new();
    let server = authority.setup(false).start();
    let stream = authority.connect(server.address(), None, &["h2"]).await.expect("a handshake");
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let client = Client::over_tls(stream).await;
    client.put("foo", "bar").await.expect("acknowledged");
    for protocols in [&["http/1.1"][..], &[]] {
        let stream =
            authority.connect(server.address(), None, protocols).await.expect("a handshake");
        let head = "GET /health HTTP/1.1\r\nHost: localhost";
        assert_eq!(http1::exchange(stream, head, "").await.status, 200);
    }
    // Plain text on a TLS port gets no answer of HTTP.
    let stream = TcpStream::connect(server.address()).await.expect("it listens");
    let answer = http1::raw(stream, b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(answer.is_none(), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_address_speaks_tls_and_plain_text_if_both_are_asked_for() {
    let authority = Authority::new();
    let address: SocketAddr = format!("127.0.0.1:{}", free_port()).parse().expect("valid");
    for urls in [
        format!("http://{address},https://{address}"),
        format!("https://{address},http://{address}"),
    ] {
        let _server = authority.setup(false).client_url(urls).start();
        let stream = authority.connect(address, None, &["h2"]).await.expect("a handshake");
        let secured = Client::over_tls(stream).await;
        secured.put("foo", "tls").await.expect("acknowledged");
        let plain = Client::connect_to(&format!("http://{address}")).await;
        assert_eq!(plain.get("foo").await.expect("readable").as_deref(), Some(&b"tls"[..]));
        let stream = authority.connect(address, None, &["http/1.1"]).await.expect("a handshake");
        let head = "GET /health HTTP/1.1\r\nHost: localhost";
        assert_eq!(http1::exchange(stream, head, "").await.status, 200);
        assert_eq!(http1::get(address, "/health").await.status, 200);
        // Silent clients do not block others, and closed connections leave nothing behind.
        let silent = TcpStream::connect(address).await.expect("it listens");
        drop(TcpStream::connect(address).await.expect("it listens"));
        plain.put("foo", "plain").await.expect("acknowledged");
        drop(silent);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mutual_tls_lets_known_clients_in_only() {
    let authority = Authority::new();
    let server = authority.setup(true).start();
    let known = authority.sign("alice", ExtendedKeyUsagePurpose::ClientAuth);
    let stream = authority.connect(server.address(), Some(&known), &["h2"]).await;
    let client = Client::over_tls(stream.expect("a handshake")).await;
    client.put("foo", "bar").await.expect("acknowledged");
    let unknown = Authority::new().sign("alice", ExtendedKeyUsagePurpose::ClientAuth);
    let misused = authority.sign("alice", ExtendedKeyUsagePurpose::ServerAuth);
    for pair in [None, Some(&unknown), Some(&misused)] {
        // With TLS 1.3 the refusal arrives after the client's side of the handshake.
        let Ok(stream) = authority.connect(server.address(), pair, &["http/1.1"]).await else {
            continue;
        };
        let answer = http1::raw(stream, b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert!(answer.is_none(), "{answer:?}");
    }
    client.put("foo", "baz").await.expect("the known one is not disturbed");
}

/// GHSA-3wh4-j44w-pg92: the revocation list did not count where only gRPC is served.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoked_clients_are_refused_by_each_listener() {
    let authority = Authority::new();
    let hosts = ["localhost"];
    let [revoked, valid] = [7, 8].map(|serial| authority.sign_member("alice", &hosts, serial));
    authority.revoke(&[7]);
    let http = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let server = authority
        .setup(true)
        .flag(format!("--client-crl-file={}", authority.path("revoked.crl").display()))
        .flag(format!("--listen-client-http-urls=https://{http}"))
        .start();
    for (address, protocol) in [(server.address(), "h2"), (http, "http/1.1")] {
        let serves = async |pair| {
            // With TLS 1.3 the refusal arrives after the client's side of the handshake.
            let stream = authority.connect(address, Some(pair), &[protocol]).await.ok()?;
            let request: &[u8] = match protocol {
                "h2" => b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0",
                _ => b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n",
            };
            first_bytes(stream, request).await
        };
        assert!(serves(&valid).await.is_some(), "{protocol}");
        assert!(serves(&revoked).await.is_none(), "{protocol}");
    }
}

/// Sends bytes and returns the first ones of the response, if there is any.
async fn first_bytes(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &[u8],
) -> Option<Vec<u8>> {
    stream.write_all(request).await.ok()?;
    let mut first = vec![0; 9];
    in_time("a response or the end", stream.read_exact(&mut first)).await.ok()?;
    Some(first)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_certificate_can_be_authority_server_and_client() {
    let authority = Authority::new();
    let [certificate, key] =
        ["ca.pem", "ca.key"].map(|name| authority.path(name).display().to_string());
    let server = Setup::new()
        .client_url(format!("https://127.0.0.1:{}", free_port()))
        .flag(format!("--cert-file={certificate}"))
        .flag(format!("--key-file={key}"))
        .flag(format!("--trusted-ca-file={certificate}"))
        .flag("--client-cert-auth")
        .start();
    let put = |authority: &str| {
        let files = ["--cacert", authority, "--cert", &certificate, "--key", &key];
        run_to_end(
            &[&["ctl", "--endpoints", server.url()], &files[..], &["put", "a", "b"]].concat(),
        )
    };
    assert_eq!(put(&certificate).0, Some(0));
    let other = Authority::new().path("ca.pem").display().to_string();
    assert_ne!(put(&other).0, Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_goes_on_after_a_response_that_precedes_the_body() {
    let server = Setup::new().start();
    let mut stream = TcpStream::connect(server.address()).await.expect("it listens");
    let head = "POST /v3alpha/kv/range HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n";
    stream.write_all(head.as_bytes()).await.expect("it is open");
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.expect("a response");
    assert_eq!(&status, b"HTTP/1.1 404");
    let next = b"{}GET /version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(next).await.expect("it is still open");
    let mut rest = String::new();
    stream.read_to_string(&mut rest).await.expect("the second response");
    assert!(rest.contains("etcdserver"), "{rest}");
}
