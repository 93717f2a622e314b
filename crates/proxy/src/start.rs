//! Starts and stops the gRPC proxy.

use std::sync::Arc;
use std::time::Duration;

use port::http::HttpOptions;
use port::listen::accept::{Listener, Protocols};
use port::listen::serving_thread;
use port::system::drain;
use port::tls::{self, ServerTls};
use process::logging::Level;
use process::shutdown::{Signal, StopSignals};
use rpc::future::unless;
use tokio::task::spawn_local;
use tokio::time::timeout;

use crate::handler::{Proxy, Shared};
use crate::upstream::{Cluster, Upstream};
use crate::{Config, Listen, lifecycle, members};

/// Time for open calls when the proxy stops. It outlasts a member's default request timeout, because
/// a balancer repeats the writes that get no answer.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);
/// Time to remove the proxy's registration.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the proxy until a signal ends the process. Returns why it could not start.
pub async fn run(config: Config) -> Result<(), String> {
    let level = if config.is_debug { Level::Debug } else { Level::Info };
    lifecycle::run(level, async |signals| serve(config, signals).await).await
}

async fn serve(mut config: Config, signals: StopSignals) -> Result<Option<Signal>, String> {
    for flag in &config.ignored {
        tracing::warn!("--{flag} has no effect");
    }
    if let Some(discovery) = &config.members.discovery {
        let found = discovery.find().await?;
        if !found.is_empty() {
            config.members.endpoints = found.into_iter().map(|found| found.url).collect();
        }
    }
    let cluster = Cluster::new(config.members.clone())?;
    check_endpoints(&cluster).await?;
    let listeners = listeners(&config.listen)?;
    let (address, threads) = (config.listen.clients.address(), config.serving_threads);
    tracing::info!(address, "listening for gRPC proxy client requests");

    let shared = Arc::new(Shared::new(config, cluster)?);
    let (drain, draining) = drain::channel();
    let (of_threads, connections) = (Arc::clone(&shared), Arc::clone(&shared.connections));
    let (acceptor, threads) = serving_thread::spawn(threads, connections, &draining, |number| {
        Proxy::new(of_threads, number)
    })
    .map_err(|error| format!("cannot start a thread: {error}"))?;
    for (listener, protocols) in listeners {
        spawn_local(acceptor.clone().accept(listener, protocols, draining.clone()));
    }
    // Serving threads end when their acceptors are dropped and their connections are closed.
    drop(acceptor);

    let upstream = Upstream::new(Arc::clone(&shared.cluster));
    spawn_local(Arc::clone(&shared.cluster).choose_members());
    spawn_local(Arc::clone(&shared.cluster).refresh_tokens());
    spawn_local(upstream.clone().stay_connected());
    spawn_local(Arc::clone(&shared.feed).run(upstream.clone()));
    spawn_local(members::sync_endpoints(upstream.clone()));
    let registered = spawn_local(members::register(shared, upstream, draining));
    tracing::info!(address, "started gRPC proxy");

    let signal = lifecycle::until_stopped(signals).await;
    drain.begin();
    // What is late ends with the process, or with its lease.
    let answered = unless(serving_thread::joined(threads, STOP_TIMEOUT), drain.settled());
    let _late = tokio::join!(answered, timeout(DEREGISTER_TIMEOUT, registered));
    tracing::info!(address, "stop listening gRPC proxy client requests");
    Ok(signal)
}

/// Refuses endpoints that can never be reached.
async fn check_endpoints(cluster: &Cluster) -> Result<(), String> {
    let members = &cluster.settings;
    let mut may_name_user = false;
    for endpoint in &members.endpoints {
        let dialer = cluster.dialer(endpoint).await.map_err(|error| error.to_string())?;
        may_name_user |= dialer.may_name_user();
    }
    if may_name_user {
        tracing::warn!(
            "--cert has non empty Common Name; members ignore it in the calls of clients, and etcd logs each such call"
        );
    }
    if members.tls.as_ref().is_some_and(|tls| tls.skip_verify) {
        tracing::warn!("certificates of members are not verified with --insecure-skip-tls-verify");
    }
    Ok(())
}

fn listeners(listen: &Listen) -> Result<Vec<(Listener, Protocols)>, String> {
    let tls = server_tls(listen).map_err(|error| error.to_string())?;
    let bind = |url, tls: Option<Arc<ServerTls>>, grpc| {
        let http = HttpOptions { tls: tls.is_some(), ..HttpOptions::metrics_only() };
        let protocols = Protocols { tls, grpc, http: Some(Arc::new(http)), plain: None };
        Ok((Listener::Tcp(lifecycle::bind(url)?), protocols))
    };
    let metrics =
        listen.metrics.iter().map(|url| bind(url, tls.clone().filter(|_| url.is_secure()), false));
    [bind(&listen.clients, tls.clone(), true)].into_iter().chain(metrics).collect()
}

fn server_tls(listen: &Listen) -> Result<Option<Arc<ServerTls>>, tls::Error> {
    let mut info = listen.tls.client.clone();
    if info.auto {
        let (directory, years) =
            (listen.data_dir.join("fixtures/proxy"), listen.tls.self_signed_validity_years);
        let (cert, key) = tls::self_signed(&directory, &[listen.clients.host()], years)?;
        (info.cert_file, info.key_file) = (Some(cert), Some(key));
    }
    if info.is_empty() {
        return Ok(None);
    }
    Ok(Some(Arc::new(ServerTls::new(&info, &listen.tls, tls::Endpoint::Client)?)))
}
