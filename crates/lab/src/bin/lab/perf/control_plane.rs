//! Kubernetes' API server and controller manager on a cluster with mutual TLS, and a client of their API.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use http::{Method, Request};
use lab::certificates::{self, CA, CERTIFICATE, KEY};
use lab::ports::free_port;
use lab::process::Process;
use lab::workspace;
use serde_json::json;
use tokio::net::TcpStream;

use super::server::Server;

const BINARIES: &str = "interop/.cache/programs/kubernetes-server-1.34.3/bin";
const START_TIMEOUT: Duration = Duration::from_mins(2);
const START_POLL: Duration = Duration::from_millis(250);

/// The processes are killed when it is dropped.
pub(super) struct ControlPlane {
    pub(super) client: Client,
    _processes: [Process; 2],
}

/// Clones share one connection.
#[derive(Clone)]
pub(super) struct Client(SendRequest<Bytes>);

impl ControlPlane {
    pub(super) async fn start(server: &Server, compaction_interval: Duration) -> Result<Self> {
        if !workspace::root().join(BINARIES).exists() {
            let install = workspace::root().join("interop/programs/install");
            workspace::output(Command::new(install).arg("control-plane"))
                .context("installing Kubernetes needs micromamba")?;
        }
        let (directory, port) = (server.certificates(), free_port());
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "own",
            "users": [{"name": "own", "user": {"client-certificate": CERTIFICATE, "client-key": KEY}}],
            "clusters": [{"name": "own", "cluster": {"server": format!("https://{address}"), "certificate-authority": CA}}],
            "contexts": [{"name": "own", "context": {"cluster": "own", "user": "own"}}],
        });
        fs::write(directory.join("kubeconfig"), config.to_string())?;
        let (endpoints, seconds) =
            (server.tls_endpoints().join(","), compaction_interval.as_secs());
        // Priority queues would only take CPU time, which the members share.
        let flags = format!(
            "--etcd-servers={endpoints} --etcd-cafile={CA} --etcd-certfile={CERTIFICATE} --etcd-keyfile={KEY} \
             --etcd-compaction-interval={seconds}s --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={port} \
             --tls-cert-file={CERTIFICATE} --tls-private-key-file={KEY} --client-ca-file={CA} --endpoint-reconciler-type=none \
             --service-cluster-ip-range=10.0.0.0/16 --service-account-issuer=https://localhost \
             --service-account-key-file={CERTIFICATE} --service-account-signing-key-file={KEY} \
             --enable-priority-and-fairness=false --max-mutating-requests-inflight=0"
        );
        let (api_server, _) = run("kube-apiserver", &flags, &directory, address, "/readyz").await?;
        let flags = format!(
            "--kubeconfig=kubeconfig --secure-port=0 --flex-volume-plugin-dir=plugins --service-account-private-key-file={KEY}"
        );
        let created = "/api/v1/namespaces/default/serviceaccounts/default";
        let (controllers, client) =
            run("kube-controller-manager", &flags, &directory, address, created).await?;
        Ok(Self { client, _processes: [controllers, api_server] })
    }
}

/// Starts a program, and waits until the API has `path`.
async fn run(
    name: &str,
    flags: &str,
    directory: &Path,
    api: SocketAddr,
    path: &str,
) -> Result<(Process, Client)> {
    let (log, started) = (directory.join(name).with_extension("log"), Instant::now());
    let mut command = Command::new(workspace::root().join(BINARIES).join(name));
    command.args(flags.split(' ')).current_dir(directory);
    // Fewer collections leave more CPU time for the load.
    let mut process = Process::with_log(command.env("GOGC", "400"), &log)?;
    loop {
        let asked = async {
            let client = Client::open(api, directory).await?;
            client.request(Method::GET, path, Bytes::new()).await.map(|()| client)
        };
        match asked.await {
            Ok(client) => return Ok((process, client)),
            Err(error) => {
                process.check(name)?;
                ensure!(
                    started.elapsed() < START_TIMEOUT,
                    "{name} does not start: {error}\n{}",
                    workspace::end_of_log(&log)
                );
            }
        }
        tokio::time::sleep(START_POLL).await;
    }
}

impl Client {
    async fn open(address: SocketAddr, directory: &Path) -> Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let tls = certificates::connector(directory)?.connect(address.ip().into(), socket).await?;
        let (sender, connection) = h2::client::handshake(tls).await?;
        tokio::task::spawn_local(connection);
        Ok(Self(sender))
    }

    /// Sends JSON, and fails unless the request succeeds.
    pub(super) async fn request(&self, method: Method, path: &str, body: Bytes) -> Result<()> {
        let request = Request::builder()
            .method(method)
            .uri(format!("https://localhost{path}"))
            .header("content-type", "application/json")
            .header("accept", "application/vnd.kubernetes.protobuf, */*");
        let mut sender = self.0.clone().ready().await?;
        let (response, mut stream) = sender.send_request(request.body(())?, body.is_empty())?;
        if !body.is_empty() {
            stream.send_data(body, true)?;
        }
        let (head, mut body) = response.await?.into_parts();
        while let Some(data) = body.data().await {
            body.flow_control().release_capacity(data?.len())?;
        }
        ensure!(head.status.is_success(), "{path}: {}", head.status);
        Ok(())
    }
}
