//! Kubernetes distributions start etcd in their own ways: flags, variables or a file, always with certificates. The same starts
//! this server. Only addresses and paths are the test's.

use lab::testing::authority::Authority;
use lab::testing::client::Client;
use lab::testing::server::{Setup, free_port};
use rcgen::ExtendedKeyUsagePurpose::ClientAuth;
use tempfile::TempDir;

const HOSTS: &[&str] = &["127.0.0.1", "localhost"];

/// Certificates, ports and a data directory for one member.
struct Machine {
    authority: Authority,
    directory: TempDir,
    client: u16,
    peer: u16,
    metrics: u16,
}

impl Machine {
    fn new() -> Self {
        let authority = Authority::new();
        authority.sign_member("server", HOSTS, 1);
        authority.sign_member("peer", HOSTS, 2);
        let [client, peer, metrics] = std::array::from_fn(|_| free_port());
        let directory = TempDir::new().expect("a directory");
        Self { authority, directory, client, peer, metrics }
    }

    /// Fills in what differs between machines.
    fn text(&self, template: &str) -> String {
        let path = |name: &str| self.authority.path(name).display().to_string();
        let data = self.directory.path().join("data").display().to_string();
        let values = [
            ("{ca}", path("ca.pem")),
            ("{server.crt}", path("server.pem")),
            ("{server.key}", path("server.key")),
            ("{peer.crt}", path("peer.pem")),
            ("{peer.key}", path("peer.key")),
            ("{data}", data),
            ("{dir}", self.directory.path().display().to_string()),
            ("{client}", self.client.to_string()),
            ("{peer}", self.peer.to_string()),
            ("{metrics}", self.metrics.to_string()),
        ];
        values.iter().fold(template.to_owned(), |text, (name, value)| text.replace(name, value))
    }

    /// Starts a member as its distribution does, and checks that it is healthy for a client with a certificate.
    async fn check(&self, flags: &str, environment: &str) {
        let flags: Vec<_> = self.text(flags).split_ascii_whitespace().map(str::to_owned).collect();
        let environment = self.text(environment);
        let variables = environment.lines().filter_map(|line| line.trim().split_once('='));
        let setup =
            variables.fold(Setup::exact(flags), |setup, (name, value)| setup.variable(name, value));
        let server = setup.in_directory(self.directory.path()).spawn();
        assert!(server.serves(), "{}", server.log());
        let pair = self.authority.sign("apiserver", ClientAuth);
        let address = ([127, 0, 0, 1], self.client).into();
        let stream = self.authority.connect(address, Some(&pair), &["h2"]).await;
        let client = Client::over_tls(stream.expect("a handshake")).await;
        client.put("/registry/x", "1").await.expect("it serves");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubeadm_starts_it() {
    let flags = "--name=node --feature-gates=InitialCorruptCheck=true \
        --listen-client-urls=https://127.0.0.1:{client} --advertise-client-urls=https://127.0.0.1:{client} \
        --listen-peer-urls=https://127.0.0.1:{peer} --initial-advertise-peer-urls=https://127.0.0.1:{peer} \
        --initial-cluster=node=https://127.0.0.1:{peer} --data-dir={data} --cert-file={server.crt} \
        --key-file={server.key} --trusted-ca-file={ca} --client-cert-auth=true --peer-cert-file={peer.crt} \
        --peer-key-file={peer.key} --peer-trusted-ca-file={ca} --peer-client-cert-auth=true \
        --snapshot-count=10000 --listen-metrics-urls=http://127.0.0.1:{metrics} \
        --watch-progress-notify-interval=5s";
    Machine::new().check(flags, "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openshift_starts_it() {
    let flags = "--logger=zap --log-level=info --experimental-initial-corrupt-check=true --snapshot-count=10000 \
        --initial-advertise-peer-urls=https://127.0.0.1:{peer} --cert-file={server.crt} --key-file={server.key} \
        --trusted-ca-file={ca} --client-cert-auth=true --peer-cert-file={peer.crt} --peer-key-file={peer.key} \
        --peer-trusted-ca-file={ca} --peer-client-cert-auth=true \
        --advertise-client-urls=https://127.0.0.1:{client} \
        --listen-client-urls=https://0.0.0.0:{client},unixs://127.0.0.1:0 \
        --listen-peer-urls=https://0.0.0.0:{peer} --metrics=extensive \
        --listen-metrics-urls=https://0.0.0.0:{metrics}";
    let environment = "ETCD_NAME=master-0
        ETCD_INITIAL_CLUSTER=master-0=https://127.0.0.1:{peer}
        ETCD_DATA_DIR={data}
        ETCD_ELECTION_TIMEOUT=1000
        ETCD_ENABLE_PPROF=true
        ETCD_EXPERIMENTAL_MAX_LEARNERS=3
        ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s
        ETCD_EXPERIMENTAL_WARNING_APPLY_DURATION=200ms
        ETCD_HEARTBEAT_INTERVAL=100
        ETCD_QUOTA_BACKEND_BYTES=8589934592
        ETCD_SOCKET_REUSE_ADDRESS=true
        ETCD_TLS_MIN_VERSION=TLS1.2
        ETCD_CIPHER_SUITES=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
        ETCD_INITIAL_CLUSTER_STATE=new";
    Machine::new().check(flags, environment).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn talos_starts_it() {
    let flags = "--name=node --data-dir={data} --listen-peer-urls=https://127.0.0.1:{peer} \
        --listen-client-urls=https://127.0.0.1:{client} --client-cert-auth=true --cert-file={server.crt} \
        --key-file={server.key} --trusted-ca-file={ca} --peer-client-cert-auth=true --peer-cert-file={peer.crt} \
        --peer-key-file={peer.key} --peer-trusted-ca-file={ca} --initial-cluster-state=new \
        --initial-cluster=node=https://127.0.0.1:{peer} \
        --initial-advertise-peer-urls=https://127.0.0.1:{peer} \
        --advertise-client-urls=https://127.0.0.1:{client} --experimental-initial-corrupt-check=true \
        --experimental-watch-progress-notify-interval=5s --experimental-compact-hash-check-enabled=true \
        --auto-tls=false --peer-auto-tls=false";
    let environment = "ETCD_CIPHER_SUITES=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,\
        TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,\
        TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305";
    Machine::new().check(flags, environment).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn k0s_starts_it() {
    let machine = Machine::new();
    let key = machine.text("{dir}/jwt.key");
    let public = machine.text("{dir}/jwt.pub");
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA512).expect("a key");
    std::fs::write(key, pair.serialize_pem()).expect("written");
    std::fs::write(public, pair.public_key_pem()).expect("written");
    let flags = "--data-dir={data} --listen-client-urls=https://127.0.0.1:{client} \
        --advertise-client-urls=https://127.0.0.1:{client} --client-cert-auth=true \
        --listen-peer-urls=https://127.0.0.1:{peer} --initial-advertise-peer-urls=https://127.0.0.1:{peer} \
        --name=node --tls-min-version=TLS1.2 --trusted-ca-file={ca} --cert-file={server.crt} \
        --key-file={server.key} --peer-trusted-ca-file={ca} --peer-key-file={peer.key} \
        --peer-cert-file={peer.crt} --log-level=info --peer-client-cert-auth=true --enable-pprof=false \
        --auth-token=jwt,pub-key={dir}/jwt.pub,priv-key={dir}/jwt.key,sign-method=RS512,ttl=10m \
        --cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,\
TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,\
TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256";
    machine.check(flags, "").await;
}

/// etcd-manager gives no flag at all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kops_starts_it() {
    let environment = "ETCD_DATA_DIR={data}
        ETCD_LISTEN_PEER_URLS=https://0.0.0.0:{peer}
        ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:{client}
        ETCD_ADVERTISE_CLIENT_URLS=https://127.0.0.1:{client}
        ETCD_INITIAL_ADVERTISE_PEER_URLS=https://127.0.0.1:{peer}
        ETCD_LISTEN_METRICS_URLS=http://127.0.0.1:{metrics}
        ETCD_INITIAL_CLUSTER_STATE=new
        ETCD_ENABLE_V2=false
        ETCD_NAME=etcd-a
        ETCD_INITIAL_CLUSTER_TOKEN=aVeryLongToken
        ETCD_INITIAL_CLUSTER=etcd-a=https://127.0.0.1:{peer}
        ETCD_PEER_CLIENT_CERT_AUTH=true
        ETCD_PEER_TRUSTED_CA_FILE={ca}
        ETCD_PEER_CERT_FILE={peer.crt}
        ETCD_PEER_KEY_FILE={peer.key}
        ETCD_CLIENT_CERT_AUTH=true
        ETCD_TRUSTED_CA_FILE={ca}
        ETCD_CERT_FILE={server.crt}
        ETCD_KEY_FILE={server.key}";
    Machine::new().check("", environment).await;
}

/// RKE2 starts it with the same file, in a pod.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn k3s_and_rke2_start_it() {
    let machine = Machine::new();
    let http = free_port();
    let config = format!(
        "advertise-client-urls: https://127.0.0.1:{{client}}
client-transport-security:
  cert-file: {{server.crt}}
  client-cert-auth: true
  key-file: {{server.key}}
  trusted-ca-file: {{ca}}
data-dir: {{data}}
election-timeout: 5000
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
heartbeat-interval: 500
initial-advertise-peer-urls: https://127.0.0.1:{{peer}}
initial-cluster: server-1a2b=https://127.0.0.1:{{peer}}
initial-cluster-state: new
listen-client-http-urls: https://127.0.0.1:{http}
listen-client-urls: https://127.0.0.1:{{client}}
listen-metrics-urls: http://127.0.0.1:{{metrics}}
listen-peer-urls: https://127.0.0.1:{{peer}}
log-outputs:
- stderr
logger: zap
name: server-1a2b
peer-transport-security:
  cert-file: {{peer.crt}}
  client-cert-auth: true
  key-file: {{peer.key}}
  trusted-ca-file: {{ca}}
snapshot-count: 10000
"
    );
    let path = machine.directory.path().join("config");
    std::fs::write(&path, machine.text(&config)).expect("written");
    machine.check("--config-file={dir}/config", "").await;
}
