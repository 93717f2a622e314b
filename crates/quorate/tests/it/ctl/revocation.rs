//! The life of the certificates of `quorate certs`, at running members.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client::tls::{private_key, read_certificates};
use lab::random::Random;
use lab::testing::ctl::Ctl;
use lab::testing::is_full_size;
use lab::testing::server::{Server, Setup, TIMEOUT, eventually, free_port};
use tempfile::TempDir;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

const MEMBERS_MAX: usize = 3;

struct Ports {
    client: u16,
    peer: u16,
}

/// Members that run with the settings that `certs` has written, except for the ports.
struct Site {
    members: Vec<Server>,
    ports: [Ports; MEMBERS_MAX],
    certs: Ctl,
    directory: TempDir,
}

impl Site {
    /// The members are called `node0`, `node1` and so on.
    fn new(arguments: &str) -> Self {
        let directory = TempDir::new().expect("a directory");
        let certs = Ctl::tool("certs").with(&format!("--dir={}", directory.path().display()));
        certs.ok(arguments);
        let ports = [(); MEMBERS_MAX].map(|()| Ports { client: free_port(), peer: free_port() });
        Self { members: Vec::new(), ports, certs, directory }
    }

    fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    fn setup(&self, member: usize) -> Setup {
        let mut text = fs::read_to_string(self.path(&format!("node{member}.env"))).expect("text");
        for (Ports { client, peer }, planned) in self.ports.iter().zip((2379..).step_by(10)) {
            for end in [',', '\n'] {
                text = text.replace(&format!(":{planned}{end}"), &format!(":{client}{end}"));
                text = text.replace(&format!(":{}{end}", planned + 1), &format!(":{peer}{end}"));
            }
        }
        // Otherwise `member add` is refused for five seconds after each start.
        let mut setup = Setup::exact(vec!["--strict-reconfig-check=false".to_owned()]);
        for line in text.lines() {
            let (name, value) = line.split_once('=').expect("a variable");
            setup = setup.variable(name, value);
        }
        setup.in_directory(self.directory.path())
    }

    fn ctl(&self, name: &str, member: usize) -> Ctl {
        let stem = self.path(name);
        Ctl::at(&format!("https://127.0.0.1:{}", self.ports[member].client))
            // A handshake takes seconds on a busy machine.
            .with("--dial-timeout=20s")
            .with("--command-timeout=20s")
            .with(&format!("--cacert={}", self.path("client-ca.pem").display()))
            .with(&format!("--cert={}.pem", stem.display()))
            .with(&format!("--key={}.key", stem.display()))
    }

    fn add_member(&mut self) {
        let member = self.members.len();
        self.certs.ok(&format!("node{member}"));
        let port = self.ports[member].peer;
        let line = format!("member add node{member} --peer-urls=https://127.0.0.1:{port}");
        eventually("the member is added", || {
            let ended = self.ctl("root", 0).start(&line).wait();
            ended.code == Some(0) || ended.err.contains("already exists")
        });
        self.members.push(self.setup(member).start());
    }

    fn restart(&mut self, member: usize) {
        self.members[member].kill();
        self.members[member] = self.setup(member).start();
    }

    /// Copies the current certificate and key `stem`, as their holder would.
    fn holder(&self, stem: &str, ca: &str) -> Holder {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(read_certificates(&self.path(ca)).expect("a CA"));
        let chain = read_certificates(&self.path(&format!("{stem}.pem"))).expect("a certificate");
        let key = fs::read(self.path(&format!("{stem}.key"))).expect("a key");
        let config = lab::certificates::client_builder()
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, private_key(&key).expect("a key"))
            .expect("a pair");
        Holder { name: stem.to_owned(), key, config: Arc::new(config), is_revoked: false }
    }
}

struct Holder {
    name: String,
    key: Vec<u8>,
    config: Arc<ClientConfig>,
    is_revoked: bool,
}

impl Holder {
    /// Only an alert of TLS counts as a refusal, so that a member that is down fails the test.
    fn gets_in(&self, port: u16) -> bool {
        let socket = TcpStream::connect(("127.0.0.1", port)).expect("the member listens");
        socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        let host = "localhost".try_into().expect("a name");
        let connection = ClientConnection::new(Arc::clone(&self.config), host).expect("a client");
        let mut stream = StreamOwned::new(connection, socket);
        // Buffered, so that the request leaves with the handshake, before the member can close.
        let request = b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n";
        stream.conn.writer().write_all(request).expect("a buffer");
        let mut status = [0; 12];
        let read = stream.read_exact(&mut status);
        match &read {
            Ok(()) => assert_eq!(&status, b"HTTP/1.1 200"),
            Err(error) => assert!(error.to_string().contains("fatal alert"), "{error}"),
        }
        read.is_ok()
    }
}

/// A site, and every certificate that its clients have ever had.
struct Life {
    site: Site,
    holders: Vec<Holder>,
    cases: BTreeSet<&'static str>,
}

impl Life {
    const CASES: usize = 5;

    fn step(&mut self, random: &mut Random) {
        let name = random.pick(&["app", "web", "ann@example.com"]);
        let valid = self.holders.iter().filter(|it| !it.is_revoked);
        let valid: Vec<String> = valid.map(|it| it.name.clone()).collect();
        let own = valid.iter().filter(|it| *it == name).count();
        let is_known = self.holders.iter().any(|it| it.name == name);
        let has_revoked = valid.len() < self.holders.len();
        let members = self.site.members.len();
        match random.below(8) {
            // The last member waits for a revocation, so that each seed reaches that case.
            0 if members + usize::from(!has_revoked) < MEMBERS_MAX => {
                self.site.add_member();
                self.cases.extend(has_revoked.then_some("a member joins after a revocation"));
            }
            1 => {
                self.site.restart(random.below(members));
                self.cases.extend(has_revoked.then_some("a restart after a revocation"));
            }
            2 => {
                self.site.certs.ok("--renew");
                for name in BTreeSet::from_iter(valid) {
                    self.hand_out(&name);
                }
                self.cases.extend((is_known && own == 0).then_some("a renewal skips a client"));
            }
            3 | 4 if is_known => {
                self.site.certs.ok(&format!("--revoke {name}"));
                for holder in self.holders.iter_mut().filter(|it| it.name == name) {
                    holder.is_revoked = true;
                }
                self.cases.extend((own > 1).then_some("a revocation after a renewal"));
            }
            _ if own > 0 => {
                self.site.certs.ok(&format!("--renew --client {name}"));
                self.hand_out(name);
            }
            _ => {
                let error = if is_known { "is revoked" } else { "has no certificate" };
                self.site.certs.fails(&format!("--renew --client {name}"), error);
                self.site.certs.ok(&format!("--client {name}"));
                self.hand_out(name);
                self.cases.extend(is_known.then_some("a revoked name is issued again"));
            }
        }
    }

    fn hand_out(&mut self, name: &str) {
        let new = self.site.holder(name, "client-ca.pem");
        for old in self.holders.iter().filter(|old| old.name == name) {
            assert_eq!(old.key != new.key, old.is_revoked, "exactly the revoked keys are replaced");
        }
        self.holders.push(new);
    }
}

#[test]
fn after_each_random_step_exactly_the_unrevoked_clients_get_in_at_every_member() {
    for seed in 0..if is_full_size() { 4 } else { 1 } {
        let mut site = Site::new("node0 --client root");
        site.members.push(site.setup(0).start());
        let mut life = Life { site, holders: Vec::new(), cases: BTreeSet::new() };
        let mut random = Random::new(seed);
        let mut steps = 0;
        while steps < 40 || life.cases.len() < Life::CASES {
            steps += 1;
            assert!(steps < 200, "seed {seed} reaches only {:?}", life.cases);
            life.step(&mut random);
            for holder in &life.holders {
                for (member, ports) in life.site.ports[..life.site.members.len()].iter().enumerate()
                {
                    assert_eq!(
                        holder.gets_in(ports.client),
                        !holder.is_revoked,
                        "seed {seed}, step {steps}: {} at node{member}",
                        holder.name
                    );
                }
            }
        }
    }
}

#[test]
fn a_revoked_member_is_refused_at_both_ports_and_returns_with_new_keys() {
    let mut site = Site::new("node0 --client root");
    site.members.push(site.setup(0).start());
    site.add_member();
    let server = site.holder("node1", "client-ca.pem");
    let peer = site.holder("node1-peer", "peer-ca.pem");
    let get_in = || [server.gets_in(site.ports[0].client), peer.gets_in(site.ports[0].peer)];
    site.certs.ok("--renew");
    assert_eq!(get_in(), [true, true]);
    site.certs.ok("--revoke node1");
    site.certs.ok("node1");
    assert_eq!(get_in(), [false, false]);
    site.restart(1);
}

#[test]
fn doctor_reports_a_member_with_an_old_or_a_damaged_list() {
    let mut site = Site::new("node0 node1 --client root,app");
    let copy = site.path("copy.crl");
    let update = |source: &Path| fs::copy(source, &copy).unwrap();
    update(&site.path("client-ca.crl"));
    let second = site.setup(1).variable("ETCD_CLIENT_CRL_FILE", copy.to_str().unwrap());
    site.members = vec![site.setup(0).spawn(), second.spawn()];
    assert!(site.members.iter().all(Server::serves));
    let doctor = || site.ctl("root", 0).start("doctor").wait().out;

    site.certs.ok("--revoke app");
    let finding = "client port differ: 1 certificate on node0; 0 certificates on node1";
    eventually("the lists differ", || doctor().contains(finding));
    fs::write(&copy, "half a list").unwrap();
    eventually("the list is damaged", || doctor().contains("node1: Cannot read its revocation"));
    update(&site.path("client-ca.crl"));
    eventually("the lists are equal", || {
        let report = doctor();
        report.contains("2 of 2") && !report.contains("revocation")
    });
}

#[test]
fn with_auth_only_root_has_access_from_the_first_request_and_at_later_members() {
    let mut site = Site::new("node0 --client root,app --auth");
    site.ctl("app", 0).fails("get a --dial-timeout=2100ms", "no server at");
    let mut early = site.ctl("app", 0).start("get a");
    site.members.push(site.setup(0).start());
    let ended = early.wait();
    assert!(ended.err.contains("permission denied"), "{ended:?}");
    site.ctl("root", 0).ok("put a 1");
    site.add_member();
    site.ctl("app", 1).fails("get a --consistency=s", "permission denied");
    assert_eq!(site.ctl("root", 1).ok("get a"), "a\n1\n");
}

#[test]
fn a_revoked_key_stays_out_while_the_ca_is_replaced() {
    let site = Site::new("node0 --client root,app");
    let _member = site.setup(0).start();
    let port = site.ports[0].client;
    site.certs.fails("--drop-old-ca", "begin with --new-ca");
    let stolen = site.holder("app", "client-ca.pem");
    site.certs.ok("--revoke app");
    site.certs.ok("--new-ca");
    site.certs.fails("--new-ca", "has new CAs already");
    let old_root = site.holder("root", "client-ca.pem");
    assert!(old_root.gets_in(port) && !stolen.gets_in(port));
    site.certs.fails("--drop-old-ca", "certificates for node0, root;");
    site.certs.ok("--renew --client root");
    site.certs.ok("--revoke root");
    site.certs.ok("--client root,late --days 7");
    let late = site.holder("late", "client-ca.pem");
    assert!(late.gets_in(port) && !stolen.gets_in(port));
    site.certs.ok("--renew");
    site.certs.ok("--drop-old-ca");
    site.ctl("root", 0).ok("put a b");
    for file in ["client-ca.pem", "peer-ca.pem"] {
        assert_eq!(read_certificates(&site.path(file)).expect("a CA").len(), 1);
    }
    assert!(site.certs.ok("--list").contains("untrusted"));
    let chain = read_certificates(&site.path("late.pem")).expect("a certificate");
    let lifetime = client::x509::Certificate::parse(&chain[0]).expect("valid").lifetime();
    assert_eq!(lifetime / 86_400, 7, "a renewal keeps it");
}

#[test]
fn the_list_of_another_ca_lifts_no_revocation() {
    let (site, next) = (Site::new("node0 --client root,app"), Site::new("--client root"));
    let _member = site.setup(0).start();
    let stolen = site.holder("app", "client-ca.pem");
    site.certs.ok("--revoke app");
    assert!(!stolen.gets_in(site.ports[0].client));
    fs::copy(next.path("client-ca.crl"), site.path("new")).expect("a list");
    fs::rename(site.path("new"), site.path("client-ca.crl")).expect("a list");
    assert!(!stolen.gets_in(site.ports[0].client));
    assert!(site.ctl("root", 0).ok("doctor").contains("has replaced its revocations"));
}
