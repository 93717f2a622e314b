//! Handshakes over real connections, with certificates that are generated for the test.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use ::client::tls::{RuleVerifier, Rules, read_pair};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
};
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, HandshakeKind};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use super::server::client_common_name;
use super::*;

/// A certificate authority, and a directory for its certificates.
struct Authority {
    directory: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        fs::write(directory.path().join("ca.pem"), certificate.pem()).unwrap();
        Self { directory, issuer: Issuer::new(params, key) }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Signs a certificate for localhost and writes it and its key into files with that name.
    fn sign(&self, file: &str, common_name: &str, serial: u64) -> (PathBuf, PathBuf) {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.serial_number = Some(SerialNumber::from(serial));
        self.sign_params(file, &params)
    }

    fn sign_params(&self, file: &str, params: &CertificateParams) -> (PathBuf, PathBuf) {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let paths = (self.path(&format!("{file}.pem")), self.path(&format!("{file}.key")));
        fs::write(&paths.0, certificate.pem()).unwrap();
        fs::write(&paths.1, key.serialize_pem()).unwrap();
        paths
    }

    fn revoke(&self, serial: u64) -> PathBuf {
        let time = rcgen::date_time_ymd(2026, 1, 1);
        let list = CertificateRevocationListParams {
            this_update: time,
            next_update: rcgen::date_time_ymd(2096, 1, 1),
            crl_number: SerialNumber::from(1_u64),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: SerialNumber::from(serial),
                revocation_time: time,
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let path = self.path("revoked.crl");
        fs::write(&path, list.signed_by(&self.issuer).unwrap().der()).unwrap();
        path
    }

    fn info(&self) -> TlsInfo {
        let (cert, key) = self.sign("server", "server", 2);
        TlsInfo { cert_file: Some(cert), key_file: Some(key), ..TlsInfo::default() }
    }
}

fn options(suites: &[&str], min: TlsVersion, max: TlsVersion) -> Tls {
    Tls {
        client: TlsInfo::default(),
        peer: TlsInfo::default(),
        cipher_suites: suites.iter().map(|name| (*name).to_owned()).collect(),
        version_min: min,
        version_max: max,
        self_signed_validity_years: 1,
    }
}

fn any() -> Tls {
    options(&[], TlsVersion::V12, TlsVersion::V13)
}

/// The result of a handshake on both sides.
struct Met {
    client_name: Option<String>,
    server_certificate: Vec<u8>,
    protocol: Option<Vec<u8>>,
    version: rustls::ProtocolVersion,
    is_resumed: bool,
}

/// A client with an optional certificate. It stores its sessions.
fn client_config(client: Option<&(PathBuf, PathBuf)>) -> Arc<ClientConfig> {
    let provider = Arc::new(suites::provider(&[]).unwrap());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(RuleVerifier::new(Rules::default())));
    let mut config = match client {
        Some((cert, key)) => {
            let pair = SingleCertAndKey::from(read_pair(cert, key, &provider).unwrap());
            builder.with_client_cert_resolver(Arc::new(pair))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config)
}

/// Connects to `server` with an optional client certificate. Returns `None` if the handshake fails.
fn meet(server: &ServerTls, client: Option<&(PathBuf, PathBuf)>) -> Option<Met> {
    meet_again(server, &client_config(client))
}

/// Connects a client that may have a session.
fn meet_again(server: &ServerTls, client: &Arc<ClientConfig>) -> Option<Met> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address: SocketAddr = listener.local_addr().unwrap();
        let accepted = async {
            let (stream, remote) = listener.accept().await.unwrap();
            let mut stream = server.accept(stream, &remote).await?;
            stream.write_all(b"x").await.ok()?;
            let (_io, connection) = stream.get_ref();
            Some((client_common_name(connection), connection.alpn_protocol().map(<[u8]>::to_vec)))
        };
        let connected = async {
            let stream = TcpStream::connect(address).await.unwrap();
            let name = ServerName::try_from("localhost").unwrap();
            let mut stream =
                TlsConnector::from(Arc::clone(client)).connect(name, stream).await.ok()?;
            // With TLS 1.3 the client finishes before the server has checked its certificate.
            stream.read_u8().await.ok()?;
            let (_io, connection) = stream.get_ref();
            let certificate = connection.peer_certificates()?.first()?.to_vec();
            let is_resumed = connection.handshake_kind() == Some(HandshakeKind::Resumed);
            Some((certificate, connection.protocol_version()?, is_resumed))
        };
        let (server_side, client_side) = tokio::join!(accepted, connected);
        let ((client_name, protocol), (server_certificate, version, is_resumed)) =
            server_side.zip(client_side)?;
        Some(Met { client_name, server_certificate, protocol, version, is_resumed })
    })
}

fn server(info: &TlsInfo, tls: &Tls) -> ServerTls {
    ServerTls::new(info, tls, Endpoint::Client).unwrap()
}

#[test]
fn versions_and_protocols_are_negotiated() {
    let authority = Authority::new();
    let info = authority.info();
    let met = meet(&server(&info, &any()), None).expect("a handshake");
    assert_eq!(met.protocol.as_deref(), Some(b"h2".as_slice()));
    assert_eq!(met.version, rustls::ProtocolVersion::TLSv1_3);
    assert_eq!(met.client_name, None);
    let suite = ["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "TLS_RSA_WITH_AES_128_CBC_SHA"];
    let old = options(&suite, TlsVersion::V12, TlsVersion::V12);
    let met = meet(&server(&info, &old), None).expect("a handshake");
    assert_eq!(met.version, rustls::ProtocolVersion::TLSv1_2);
}

#[test]
fn changed_files_are_used_at_the_next_handshake() {
    let authority = Authority::new();
    let info = authority.info();
    let server = server(&info, &any());
    let before = meet(&server, None).expect("a handshake").server_certificate;
    assert_eq!(before, meet(&server, None).expect("another").server_certificate);
    authority.sign("server", "server", 3);
    let after = meet(&server, None).expect("a handshake").server_certificate;
    assert_ne!(before, after);
    let shown = || meet(&server, None).expect("a handshake").server_certificate;
    let key = info.key_file.as_ref().unwrap();
    fs::write(key, "half a key").unwrap();
    assert_eq!(shown(), after, "the former pair stays in force");
    fs::remove_file(key).unwrap();
    assert_eq!(shown(), after);
    authority.sign("server", "server", 4);
    assert_ne!(shown(), after);
}

#[test]
fn a_file_that_hangs_stops_handshakes_only_if_it_is_the_revocation_list() {
    // Opening a pipe without a writer blocks.
    let hang = |path: &Path| {
        fs::remove_file(path).unwrap();
        assert!(std::process::Command::new("mkfifo").arg(path).status().unwrap().success());
    };
    let authority = Authority::new();
    let (trusted, revoked) = (authority.path("ca.pem"), authority.revoke(1));
    let (trusted_ca_file, crl_file) = (Some(trusted.clone()), Some(revoked.clone()));
    let server = server(&TlsInfo { trusted_ca_file, crl_file, ..authority.info() }, &any());
    let clients = [authority.sign("first", "m1", 7), authority.sign("second", "m1", 8)];
    let meets = |client: usize| meet(&server, Some(&clients[client]));
    hang(&trusted);
    let before = meets(0).expect("a handshake").server_certificate;
    authority.revoke(7);
    authority.sign("server", "server", 3);
    assert!(meets(0).is_none(), "the new list is in force");
    assert_ne!(meets(1).expect("a handshake").server_certificate, before);
    hang(&revoked);
    assert!(meets(1).is_none());
    // As after a new mount, the read of the old file never returns.
    fs::remove_file(&revoked).unwrap();
    authority.revoke(8);
    assert!((0..3).any(|_attempt| meets(0).is_some()), "the new file is read");
    assert!(meets(1).is_none());
}

#[test]
fn changed_authorities_and_revocation_lists_are_used() {
    let (old, new) = (Authority::new(), Authority::new());
    let trusted = old.path("trusted.pem");
    let trust = |authorities: &[&Authority]| {
        let texts = authorities.iter().map(|each| fs::read(each.path("ca.pem")).unwrap());
        fs::write(&trusted, texts.collect::<Vec<_>>().concat()).unwrap();
    };
    trust(&[&old]);
    let crl_file = Some(old.revoke(1));
    let info = TlsInfo { trusted_ca_file: Some(trusted.clone()), crl_file, ..old.info() };
    let server = server(&info, &any());
    let (first, second) = (old.sign("first", "m1", 7), new.sign("second", "m1", 8));
    let accepted = || [&first, &second].map(|client| meet(&server, Some(client)).is_some());
    assert_eq!(accepted(), [true, false]);
    trust(&[&old, &new]);
    assert_eq!(accepted(), [true, true]);
    let bundle = fs::read_to_string(&trusted).unwrap();
    for broken in ["", "-----BEGIN CERTIFICATE-----\nhalf", &bundle[..bundle.len() * 3 / 4]] {
        fs::write(&trusted, broken).unwrap();
        assert_eq!(accepted(), [true, true], "the former ones stay in force");
    }
    old.revoke(7);
    assert_eq!(accepted(), [false, true]);
    fs::write(old.path("revoked.crl"), "half a list").unwrap();
    assert_eq!(accepted(), [false, true], "the former list stays in force");
    trust(&[&new]);
    old.revoke(1);
    assert_eq!(accepted(), [false, true]);
}

#[test]
fn client_certificates_are_required_and_verified() {
    let authority = Authority::new();
    let info = TlsInfo { trusted_ca_file: Some(authority.path("ca.pem")), ..authority.info() };
    let server = server(&info, &any());
    let client = authority.sign("client", "alice", 7);
    let met = meet(&server, Some(&client)).expect("a handshake");
    assert_eq!(met.client_name.as_deref(), Some("alice"));
    assert!(meet(&server, None).is_none(), "none is shown");
    let other = Authority::new();
    let unknown = other.sign("client", "alice", 7);
    assert!(meet(&server, Some(&unknown)).is_none(), "signed by an unknown CA");
}

#[test]
fn expired_early_and_oversized_certificates_are_refused() {
    let authority = Authority::new();
    let ca = authority.path("ca.pem");
    for (years, copies, is_valid) in [
        (2000..2096, 1, true),
        (2000..2001, 1, false),
        (2095..2096, 1, false),
        (2000..2096, 1000, false),
    ] {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.not_before = rcgen::date_time_ymd(years.start, 1, 1);
        params.not_after = rcgen::date_time_ymd(years.end, 1, 1);
        let client = authority.sign_params("client", &params);
        fs::write(&client.0, fs::read(&client.0).unwrap().repeat(copies)).unwrap();
        for trusted in [&ca, &client.0] {
            let info = TlsInfo { trusted_ca_file: Some(trusted.clone()), ..authority.info() };
            let met = meet(&server(&info, &any()), Some(&client));
            assert_eq!(
                met.is_some(),
                is_valid,
                "{years:?}, {copies} copies, {}",
                trusted.display()
            );
        }
    }
}

#[test]
fn the_error_about_a_key_without_line_breaks_does_not_quote_it() {
    let authority = Authority::new();
    let info = authority.info();
    let key = info.key_file.as_ref().unwrap();
    fs::write(key, fs::read_to_string(key).unwrap().replace('\n', " ")).unwrap();
    let error = ServerTls::new(&info, &any(), Endpoint::Client).unwrap_err().to_string();
    assert!(error.ends_with("check its line breaks, and that it is complete"), "{error}");
}

#[test]
fn revoked_certificates_are_refused() {
    let authority = Authority::new();
    let info = TlsInfo {
        trusted_ca_file: Some(authority.path("ca.pem")),
        crl_file: Some(authority.revoke(7)),
        ..authority.info()
    };
    let server = server(&info, &any());
    let (good, revoked) = (authority.sign("good", "a", 8), authority.sign("revoked", "a", 7));
    assert!(meet(&server, Some(&good)).is_some());
    assert!(meet(&server, Some(&revoked)).is_none());
    authority.revoke(8);
    assert!(meet(&server, Some(&good)).is_none());
    assert!(meet(&server, Some(&revoked)).is_some());
}

#[test]
fn a_revoked_certificate_does_not_live_on_in_a_resumed_session() {
    for version in [TlsVersion::V12, TlsVersion::V13] {
        let authority = Authority::new();
        let info = TlsInfo {
            trusted_ca_file: Some(authority.path("ca.pem")),
            crl_file: Some(authority.revoke(1)),
            ..authority.info()
        };
        let tls = options(&[], version, version);
        let server = server(&info, &tls);
        let client = client_config(Some(&authority.sign("client", "alice", 7)));
        assert!(meet_again(&server, &client).is_some_and(|met| !met.is_resumed));
        assert!(meet_again(&server, &client).is_some_and(|met| !met.is_resumed));
        authority.revoke(7);
        assert!(meet_again(&server, &client).is_none(), "revoked");
        // Without client certificates there is nothing to check again.
        let info = TlsInfo { trusted_ca_file: None, crl_file: None, ..info };
        let server = self::server(&info, &tls);
        assert!(meet_again(&server, &client).is_some_and(|met| !met.is_resumed));
        assert!(meet_again(&server, &client).is_some_and(|met| met.is_resumed));
    }
}

#[test]
fn names_can_be_demanded() {
    let authority = Authority::new();
    let ca = TlsInfo { trusted_ca_file: Some(authority.path("ca.pem")), ..authority.info() };
    let client = authority.sign("client", "alice", 7);
    let names = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
    for (cns, hostnames, met) in [
        (names(&["bob", "alice"]), vec![], true),
        (names(&["bob"]), vec![], false),
        (vec![], names(&["example.com", "localhost"]), true),
        (vec![], names(&["example.com"]), false),
    ] {
        let info = TlsInfo { allowed_cns: cns, allowed_hostnames: hostnames, ..ca.clone() };
        assert_eq!(meet(&server(&info, &any()), Some(&client)).is_some(), met, "{info:?}");
    }
}

#[test]
fn generated_certificates_are_kept_and_unusable_ones_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let url = Url::parse("https://127.0.0.1:2379").unwrap();
    let auto = TlsInfo { auto: true, ..TlsInfo::default() };
    let generated = || {
        let info = with_generated(&auto, Endpoint::Client, directory.path(), &[&url], 1).unwrap();
        let certificate = fs::read(info.cert_file.as_ref().unwrap()).unwrap();
        (info, certificate)
    };
    let (info, first) = generated();
    assert!(meet(&server(&info, &any()), None).is_some());
    assert_eq!(info.cert_file, Some(directory.path().join("fixtures/client/cert.pem")));
    assert_eq!(generated().1, first);
    // A file with a permissive mode must not pass it on to its replacement.
    let key = info.key_file.as_ref().unwrap();
    fs::write(key, "no key").unwrap();
    fs::set_permissions(key, fs::Permissions::from_mode(0o644)).unwrap();
    let (info, second) = generated();
    assert_ne!(second, first);
    let mode = fs::metadata(info.key_file.as_ref().unwrap()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert!(meet(&server(&info, &any()), None).is_some());
}

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der))
}

#[test]
fn certificates_of_version_1_are_shown_and_accepted() {
    let authority = Authority::new();
    // Signatures of Ed25519 have a fixed length, so the certificate can be changed in place.
    let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let issuer = Issuer::new(CertificateParams::default(), &key);
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "old");
    let [root, leaf] = [CertificateParams::default(), params].map(|params| {
        let mut der = params.signed_by(&key, &issuer).unwrap().der().to_vec();
        let version = der.windows(5).position(|bytes| bytes == [0xa0, 3, 2, 1, 2]).unwrap();
        der[version + 4] = 0;
        let (start, end) = (2 + usize::from(der[1] & 0x7f), der.len() - 64);
        // The algorithm and the head of the signature take ten bytes.
        let signature = rcgen::SigningKey::sign(&key, &der[start..end - 10]).unwrap();
        pem("CERTIFICATE", &[&der[..end], &signature].concat())
    });
    let pair = (authority.path("old.pem"), authority.path("old.key"));
    fs::write(authority.path("ca.pem"), root).unwrap();
    fs::write(&pair.0, leaf).unwrap();
    fs::write(&pair.1, key.serialize_pem()).unwrap();
    let info = TlsInfo {
        cert_file: Some(pair.0.clone()),
        key_file: Some(pair.1.clone()),
        trusted_ca_file: Some(authority.path("ca.pem")),
        ..TlsInfo::default()
    };
    for version in [TlsVersion::V12, TlsVersion::V13] {
        let met = meet(&server(&info, &options(&[], version, version)), Some(&pair));
        assert_eq!(met.expect("a handshake").client_name.as_deref(), Some("old"));
    }
}

#[test]
fn a_client_needs_the_key_of_its_certificate() {
    let authority = Authority::new();
    let info = TlsInfo { trusted_ca_file: Some(authority.path("ca.pem")), ..authority.info() };
    let provider = suites::provider(&[]).unwrap();
    let [own, stolen] = ["own", "stolen"].map(|name| {
        let (cert, key) = authority.sign(name, name, 7);
        read_pair(&cert, &key, &provider).unwrap()
    });
    for version in [TlsVersion::V12, TlsVersion::V13] {
        let server = server(&info, &options(&[], version, version));
        for (chain, is_met) in [(&own.cert, true), (&stolen.cert, false)] {
            let pair = rustls::sign::CertifiedKey::new(chain.clone(), Arc::clone(&own.key));
            let mut config = Arc::unwrap_or_clone(client_config(None));
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(pair));
            assert_eq!(meet_again(&server, &Arc::new(config)).is_some(), is_met);
        }
    }
}

#[test]
fn files_may_have_the_forms_that_etcd_takes() {
    let authority = Authority::new();
    let (ca, list) = (authority.path("ca.pem"), authority.revoke(7));
    let info = TlsInfo {
        trusted_ca_file: Some(ca.clone()),
        crl_file: Some(list.clone()),
        ..authority.info()
    };
    let rewrite = |path: &Path, change: &dyn Fn(String) -> String| {
        fs::write(path, change(fs::read_to_string(path).unwrap())).unwrap();
    };
    rewrite(info.key_file.as_ref().unwrap(), &|key| {
        format!("\u{feff}{key}").replace(" PRIVATE", " ECDSA PRIVATE")
    });
    let retired = Authority::new();
    let comment = format!("#{}", fs::read_to_string(retired.path("ca.pem")).unwrap());
    rewrite(&ca, &|ca| format!("{}\n{comment}{ca}{}", &ca[..100], &ca[..100]));
    // Version 1: an algorithm, an empty issuer, a time and the serial number 8. Nothing after that is read.
    let time = b"\x17\x0d260101000000Z";
    let first = [&b"\x30\x30\x30\x2e\x30\x05\x06\x03\x2b\x65\x70\x30\x00"[..], time];
    let old = [&first.concat()[..], b"\x30\x14\x30\x12\x02\x01\x08", time].concat();
    fs::write(&list, pem("X509 CRL", &fs::read(&list).unwrap()) + &pem("X509 CRL", &old)).unwrap();
    let server = server(&info, &any());
    let is_met = |serial| meet(&server, Some(&authority.sign("client", "a", serial))).is_some();
    assert_eq!([7, 8, 9].map(is_met), [false, false, true]);
    assert!(meet(&server, Some(&retired.sign("client", "a", 9))).is_none());
}

#[test]
fn no_revocation_list_of_a_file_is_skipped() {
    let authority = Authority::new();
    let path = authority.revoke(7);
    let der = fs::read(&path).unwrap();
    let list = pem("X509 CRL", &der);
    let read = |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        ::client::tls::read_revoked(&path).map(drop).map_err(|error| error.reason)
    };
    assert_eq!(read(format!("\u{feff}{list}\u{feff}{list}").as_bytes()), Ok(()));
    for bytes in [
        format!("{list}  {list}").into_bytes(),
        format!("{}{list}", list.trim_end()).into_bytes(),
        format!("{list}{}", pem("CRL", &der)).into_bytes(),
        [list.as_bytes(), &der].concat(),
    ] {
        assert!(read(&bytes).is_err(), "{}", bytes.escape_ascii());
    }
}

#[test]
fn errors_about_keys_name_the_file_and_the_cause() {
    let authority = Authority::new();
    let info = authority.info();
    let key = info.key_file.as_ref().unwrap();
    let own = fs::read_to_string(key).unwrap();
    for (text, cause) in [
        (own.replace(" PRIVATE", " ENCRYPTED PRIVATE"), "the key is encrypted"),
        (own.replacen("-----\n", "-----\nProc-Type: 4,ENCRYPTED\n\n", 1), "the key is encrypted"),
        (KeyPair::generate().unwrap().serialize_pem(), "does not match"),
        (String::new(), "no private key found"),
    ] {
        fs::write(key, text).unwrap();
        let error = ServerTls::new(&info, &any(), Endpoint::Client).unwrap_err().to_string();
        assert!(error.contains(key.to_str().unwrap()) && error.contains(cause), "{error}");
    }
}

#[test]
fn an_expired_generated_certificate_is_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let (cert, key) = self_signed(directory.path(), &["localhost"], 1).unwrap();
    let mut params = CertificateParams::default();
    params.not_after = rcgen::date_time_ymd(2021, 1, 1);
    let key = KeyPair::from_pem(&fs::read_to_string(key).unwrap()).unwrap();
    let expired = params.self_signed(&key).unwrap().pem();
    fs::write(&cert, &expired).unwrap();
    self_signed(directory.path(), &["localhost"], 1).unwrap();
    assert_ne!(fs::read_to_string(&cert).unwrap(), expired);
}

#[test]
fn invalid_tls_options_are_refused() {
    let authority = Authority::new();
    let info = authority.info();
    let refusal = |info: &TlsInfo, tls: &Tls| {
        ServerTls::new(info, tls, Endpoint::Client).expect_err("a refusal").to_string()
    };
    let half = TlsInfo { cert_file: Some("a".into()), ..TlsInfo::default() };
    assert_eq!(refusal(&half, &any()), "KeyFile and CertFile must both be present[key: , cert: a]");
    let missing = TlsInfo { cert_file: Some("a".into()), ..info.clone() };
    assert_eq!(refusal(&missing, &any()), "open a: no such file or directory");
    let foreign = TlsInfo { key_file: Some(authority.sign("other", "x", 9).1), ..info.clone() };
    assert_ne!(refusal(&foreign, &any()), "");
    let only_bad = options(&["TLS_RSA_WITH_RC4_128_SHA"], TlsVersion::V12, TlsVersion::V13);
    assert_eq!(
        refusal(&info, &only_bad),
        "none of the cipher suites TLS_RSA_WITH_RC4_128_SHA is supported"
    );
    let no_authority = TlsInfo { trusted_ca_file: info.key_file.clone(), ..info };
    assert!(refusal(&no_authority, &any()).ends_with("no certificate found"));
}
