//! The TCP gateway: copies bytes between each client and one member, without reading them.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use port::system::gate;
use process::logging::{Level, List};
use process::{descriptors, memory};
use proto::url::Url;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use crate::connect_timeout::ConnectTimeout;
use crate::tcp_copy::copy_both_ways;
use crate::{Discovery, lifecycle};

/// Pause after an error of `accept`.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Time for which a member that is not down keeps a silent connection open. A stop of etcd waits for it.
const PROBE_TIME: Duration = gate::REQUEST_WAIT.saturating_add(Duration::from_millis(500));
/// The number of probes of each endpoint after a client has connected. A gateway without new clients sends none.
const PROBES_PER_CLIENT: u32 = 20;

/// The validated settings.
#[derive(Debug)]
pub struct Config {
    /// Where clients connect.
    pub listen: Url,
    /// Used if discovery finds none. Their schemes do not matter.
    pub endpoints: Vec<Url>,
    /// SRV records to look up at the start.
    pub discovery: Option<Discovery>,
    /// Time for which an endpoint that has failed is tried only after all others.
    pub retry_delay: Duration,
}

#[derive(Debug, Default)]
struct Endpoint {
    host: String,
    port: u16,
    priority: u16,
    weight: u16,
    /// Grows by the weight at each choice, and falls when this endpoint is chosen (smooth weighted round-robin).
    credit: Cell<i64>,
    failed_at: Cell<Option<Instant>>,
    /// Whether the last probe has failed.
    is_down: Cell<bool>,
    new_client: Notify,
}

/// Runs the gateway until a signal ends the process. Returns why it could not start.
pub async fn run(config: Config) -> Result<(), String> {
    lifecycle::run(Level::Info, async |signals| {
        let endpoints: Rc<[Endpoint]> = endpoints(&config).await?.into();
        let listener = lifecycle::bind(&config.listen)?;
        refuse_loop(listener.local_addr().map_err(|error| error.to_string())?, &endpoints).await?;
        let addresses: Vec<String> = endpoints.iter().map(Endpoint::address).collect();
        tracing::info!(endpoints = ?List(&addresses), "ready to proxy client requests");
        let connecting = Rc::new(ConnectTimeout::new());
        // With one endpoint there is nothing to choose.
        for number in (0..endpoints.len()).filter(|_| endpoints.len() > 1) {
            let (endpoints, connecting) = (Rc::clone(&endpoints), Rc::clone(&connecting));
            spawn_local(async move { endpoints[number].keep_probing(&connecting).await });
        }
        spawn_local(accept(listener, endpoints, connecting, config.retry_delay));
        Ok(lifecycle::until_stopped(signals).await)
    })
    .await
}

async fn endpoints(config: &Config) -> Result<Vec<Endpoint>, String> {
    let found = match &config.discovery {
        Some(discovery) => discovery.find().await?,
        None => Vec::new(),
    };
    if found.is_empty() {
        let given = |url: &Url| Endpoint {
            host: url.host().to_owned(),
            port: url.port(),
            ..Endpoint::default()
        };
        return Ok(config.endpoints.iter().map(given).collect());
    }
    let found = found.into_iter().map(|found| Endpoint {
        host: found.record.target,
        port: found.record.port,
        priority: found.record.priority,
        weight: found.weight,
        ..Endpoint::default()
    });
    Ok(found.collect())
}

/// With the gateway itself as an endpoint, one client would use up all descriptors.
async fn refuse_loop(own: SocketAddr, endpoints: &[Endpoint]) -> Result<(), String> {
    let is_own = |address: &SocketAddr| {
        // Only an address of this machine can be bound.
        address.ip() == own.ip()
            || own.ip().is_unspecified() && std::net::UdpSocket::bind((address.ip(), 0)).is_ok()
    };
    for endpoint in endpoints.iter().filter(|endpoint| endpoint.port == own.port()) {
        // A name that does not resolve yet is no reason to stop.
        let addresses = client::net::resolve(&endpoint.host, endpoint.port).await;
        if addresses.is_ok_and(|addresses| addresses.iter().any(is_own)) {
            let address = endpoint.address();
            return Err(format!(
                "SRV or endpoint ({address}) should not resolve to the gateway listen addr ({own})"
            ));
        }
    }
    Ok(())
}

async fn accept(
    listener: TcpListener,
    endpoints: Rc<[Endpoint]>,
    connecting: Rc<ConnectTimeout>,
    retry_delay: Duration,
) {
    // Each client takes two descriptors.
    let descriptors_allow = descriptors::client_connections_max(descriptors::limit(), 1) / 2;
    let read_limit = || descriptors_allow.min(memory::connections_max(memory::available()));
    let mut connections_max = read_limit();
    // Has a clone for each connection.
    let slots = Rc::new(());
    loop {
        let client = match listener.accept().await {
            Ok((client, _address)) => client,
            Err(error) => {
                tracing::warn!(%error, "could not accept a connection");
                sleep(RETRY_PAUSE).await;
                continue;
            }
        };
        let open = Rc::strong_count(&slots) - 1;
        if open >= connections_max {
            // The memory limit may have been raised.
            connections_max = read_limit();
        }
        if open >= connections_max {
            tracing::warn!(
                connections_max,
                "refused a connection; raise the limits on file descriptors and memory"
            );
            continue;
        }
        let slot = Rc::clone(&slots);
        let (endpoints, connecting) = (Rc::clone(&endpoints), Rc::clone(&connecting));
        spawn_local(async move {
            if let Err(error) = forward(client, &endpoints, &connecting, retry_delay).await {
                tracing::debug!(%error, "a connection ended early");
            }
            drop(slot);
        });
    }
}

async fn forward(
    client: TcpStream,
    endpoints: &[Endpoint],
    connecting: &ConnectTimeout,
    retry_delay: Duration,
) -> io::Result<()> {
    client::net::configure(&client)?;
    for endpoint in endpoints {
        endpoint.new_client.notify_one();
    }
    let mut untried: Vec<&Endpoint> = endpoints.iter().collect();
    while let Some(next) = choose(&untried, retry_delay) {
        if let Some(member) = Box::pin(untried.remove(next).connect(connecting)).await {
            return copy_both_ways(client, member).await;
        }
    }
    Err(io::ErrorKind::HostUnreachable.into())
}

/// Returns the position of the endpoint to try next.
fn choose(endpoints: &[&Endpoint], retry_delay: Duration) -> Option<usize> {
    let now = Instant::now();
    let rank = |endpoint: &Endpoint| {
        let has_failed = endpoint.failed_at.get().is_some_and(|at| now - at < retry_delay);
        (endpoint.is_down.get(), has_failed, endpoint.priority)
    };
    let best = endpoints.iter().map(|endpoint| rank(endpoint)).min()?;
    let candidates = endpoints.iter().enumerate().filter(|(_, endpoint)| rank(endpoint) == best);
    let mut total = 0;
    for (_, endpoint) in candidates.clone() {
        // Beside others, weight 0 has a very small chance (RFC 2782).
        let weight = (100 * i64::from(endpoint.weight)).max(1);
        endpoint.credit.update(|credit| credit + weight);
        total += weight;
    }
    let (position, chosen) = candidates.min_by_key(|(_, endpoint)| -endpoint.credit.get())?;
    chosen.credit.update(|credit| credit - total);
    Some(position)
}

impl Endpoint {
    fn address(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    async fn keep_probing(&self, connecting: &ConnectTimeout) {
        loop {
            for _ in 0..PROBES_PER_CLIENT {
                tokio::join!(self.probe(connecting), sleep(gate::REQUEST_WAIT));
            }
            if !self.is_down.get() {
                self.new_client.notified().await;
            }
        }
    }

    /// A member that is down for clients accepts connections, but closes a silent one early. This needs no certificate.
    async fn probe(&self, connecting: &ConnectTimeout) {
        let connected = connecting.run(client::net::connect_directly(&self.host, self.port)).await;
        // Clients find a closed port by themselves, and lose nothing by it.
        let Ok(member) = connected else { return };
        let is_down =
            matches!(timeout(PROBE_TIME, member.peek(&mut [0])).await, Ok(Ok(0) | Err(_)));
        match (self.is_down.replace(is_down), is_down) {
            (false, true) => tracing::warn!(
                address = self.address(),
                "avoiding a member that closes its connections"
            ),
            (true, false) => {
                tracing::info!(address = self.address(), "the member keeps its connections again")
            }
            _ => {}
        }
    }

    async fn connect(&self, connecting: &ConnectTimeout) -> Option<TcpStream> {
        // Only one client waits to find out whether a failed endpoint is back.
        self.failed_at.update(|at| at.map(|_| Instant::now()));
        let connected = connecting.run(client::net::connect_directly(&self.host, self.port)).await;
        match (&connected, self.failed_at.replace(connected.is_err().then(Instant::now))) {
            (Ok(_), Some(_)) => tracing::info!(address = self.address(), "activated"),
            (Err(error), None) => {
                tracing::warn!(address = self.address(), %error, "deactivated endpoint")
            }
            _ => {}
        }
        connected.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_chosen_by_health_then_priority_then_weight() {
        let endpoints = [(0, 3), (0, 1), (1, 0), (1, 0)].map(|(priority, weight)| Endpoint {
            priority,
            weight,
            ..Endpoint::default()
        });
        let next = |delay| [(); 4].map(|()| choose(&endpoints.each_ref(), delay).unwrap());
        let fail = |numbers: [usize; 2]| {
            numbers.map(|number| endpoints[number].failed_at.set(Some(Instant::now())))
        };
        assert_eq!(next(Duration::MAX), [0, 0, 1, 0]);
        fail([0, 1]);
        assert_eq!(next(Duration::MAX), [2, 3, 2, 3]);
        assert_eq!(next(Duration::ZERO), [0, 0, 1, 0]);
        fail([2, 3]);
        assert_eq!(next(Duration::MAX), [0, 0, 1, 0]);
    }
}
