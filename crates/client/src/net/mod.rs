//! Opens connections for members and clients, with the behavior of Go's `net` package: every form of address, staggered
//! attempts over all addresses of a name (RFC 8305), TCP keep-alive, and the proxy variables.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use futures_util::stream::{self, BoxStream, FuturesUnordered, StreamExt as _};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream, UnixStream};

use crate::dns;

mod channel;
mod proxy;

pub use channel::grpc_channel;
use proxy::Proxy;

/// Time after which the next address is tried as well.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// When the kernel checks whether the other side of a silent connection still exists. The probes also keep the connection
/// in the tables of NAT and load balancers.
const KEEP_ALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(5));

/// The transport of a connection.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// What a connection carries, which decides on its proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Traffic {
    /// HTTP/1.1 without TLS. `HTTP_PROXY` forwards its requests.
    PlainHttp,
    /// TLS or gRPC. `HTTPS_PROXY` opens a tunnel for it.
    Opaque,
}

/// The way to a server.
#[derive(Debug, Clone)]
pub struct Route(Way);

/// Addresses are in the order of the attempts.
#[derive(Debug, Clone)]
enum Way {
    Unix(String),
    Direct(Vec<SocketAddr>),
    Proxy(Box<Proxy>, Vec<SocketAddr>),
}

impl Route {
    /// Returns the way to a Unix socket.
    pub fn unix(path: String) -> Self {
        Self(Way::Unix(path))
    }

    /// Resolves `host` or its proxy. `host` has no brackets; an empty one is this machine.
    pub async fn find(host: &str, port: u16, traffic: Traffic) -> io::Result<Self> {
        let Some(proxy) = Proxy::from_environment(host, port, traffic) else {
            return Ok(Self(Way::Direct(resolve(host, port).await?)));
        };
        let (host, port) = proxy.host_and_port();
        let addresses = resolve(host, port).await.map_err(|error| proxy.blame(&error))?;
        Ok(Self(Way::Proxy(Box::new(proxy), addresses)))
    }

    /// Connects, from the address `local` if there is one. Has no timeout.
    pub async fn connect(&self, local: Option<IpAddr>) -> io::Result<Box<dyn Duplex>> {
        match &self.0 {
            Way::Unix(path) => Ok(Box::new(UnixStream::connect(path).await?)),
            Way::Direct(addresses) => Ok(Box::new(connect_first(addresses, local).await?)),
            Way::Proxy(proxy, addresses) => {
                let opened = async { proxy.open(connect_first(addresses, local).await?).await };
                Box::pin(opened).await.map_err(|error| proxy.blame(&error))
            }
        }
    }

    /// Prepares a request, whose URI is a path, for a proxy that forwards it.
    pub fn address<B>(&self, request: &mut http::Request<B>) {
        if let Way::Proxy(proxy, _) = &self.0 {
            proxy.address(request);
        }
    }
}

/// Sets the options of every TCP connection, accepted or opened.
pub fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&KEEP_ALIVE)
}

/// Returns the addresses of `host` that need no name server. An IPv6 address may have a zone: `fe80::1%eth0`.
pub fn local_addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Some((address, zone)) = host.split_once('%')
        && let Ok(address) = address.parse()
    {
        return Ok(vec![SocketAddrV6::new(address, port, 0, interface(zone)?).into()]);
    }
    let found = dns::local_addresses(if host.is_empty() { "localhost" } else { host });
    Ok(found.into_iter().map(|address| (address.to_canonical(), port).into()).collect())
}

/// Returns the index of the interface that a zone names.
pub(crate) fn interface(zone: &str) -> io::Result<u32> {
    // URLs write the percent sign as `%25`.
    let zone = zone.strip_prefix("25").filter(|rest| !rest.is_empty()).unwrap_or(zone);
    zone.parse().or_else(|_name| {
        let name = std::ffi::CString::new(zone)?;
        #[expect(unsafe_code, reason = "rustix has this only for Linux")]
        // SAFETY: the name ends with a zero, and is only read during the call.
        let index = unsafe { libc::if_nametoindex(name.as_ptr()) };
        if index == 0 { Err(io::Error::last_os_error()) } else { Ok(index) }
    })
}

/// Connects to `host` whatever the proxy variables say. Has no timeout.
pub async fn connect_directly(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_first(&resolve(host, port).await?, None).await
}

/// Returns the addresses of `host`, in the order in which to try them.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let mut found = local_addresses(host, port)?;
    if found.is_empty() {
        let addresses = dns::addresses(host).await.map_err(io::Error::other)?;
        found.extend(addresses.into_iter().map(|address| SocketAddr::new(address, port)));
    }
    Ok(in_order(found))
}

/// Alternates between the families. IPv6 goes first, unless its address is private (RFC 6724) or the loopback address, where
/// members listen on IPv4 by default.
fn in_order(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut counts = [0_usize; 2];
    let ranked = addresses.into_iter().map(|address| {
        let count = &mut counts[usize::from(address.is_ipv6())];
        *count += 1;
        let rank = match address.ip() {
            IpAddr::V6(ip) if ip.is_unique_local() || ip.is_loopback() => 2,
            IpAddr::V6(_) => 0,
            IpAddr::V4(_) => 1,
        };
        (*count, rank, address)
    });
    let mut ranked: Vec<_> = ranked.collect();
    ranked.sort();
    ranked.into_iter().map(|(_, _, address)| address).collect()
}

async fn connect_first(addresses: &[SocketAddr], local: Option<IpAddr>) -> io::Result<TcpStream> {
    let attempts = addresses.iter().map(|address| connect_to(*address, local));
    let mut attempts = stagger(attempts.collect(), NEXT_ADDRESS_DELAY);
    let mut failed = io::Error::from(io::ErrorKind::AddrNotAvailable);
    while let Some((_, attempt)) = attempts.next().await {
        match attempt {
            Ok(stream) => return Ok(stream),
            // A refusal says more than that the other family has no route.
            Err(_) if failed.kind() == io::ErrorKind::ConnectionRefused => {}
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

async fn connect_to(mut address: SocketAddr, local: Option<IpAddr>) -> io::Result<TcpStream> {
    // A listener on `::` has both families, or only IPv4 on a machine without IPv6.
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(local) = local.filter(|local| local.is_ipv4() == address.is_ipv4()) {
        socket.bind((local, 0).into())?;
    }
    let stream = socket.connect(address).await?;
    configure(&stream)?;
    Ok(stream)
}

/// Starts each attempt when one before it has ended, or `delay` after the previous start. Yields index and outcome of each
/// as it ends.
pub(crate) fn stagger<'a, F>(attempts: Vec<F>, delay: Duration) -> BoxStream<'a, (usize, F::Output)>
where
    F: Future<Output: Send> + Send + 'a,
{
    let state = (attempts.into_iter().enumerate(), FuturesUnordered::new());
    let outcomes = stream::unfold(state, move |(mut waiting, mut running)| async move {
        loop {
            running.extend(waiting.next().map(|(at, attempt)| async move { (at, attempt.await) }));
            tokio::select! {
                ended = running.next() => return Some((ended?, (waiting, running))),
                () = tokio::time::sleep(delay), if waiting.len() > 0 => {}
            }
        }
    });
    outcomes.boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn families_alternate() {
        let found = parsed(&["10.0.0.1:1", "10.0.0.2:1", "[2001:db8::1]:1", "[2001:db8::2]:1"]);
        let expected = ["[2001:db8::1]:1", "10.0.0.1:1", "[2001:db8::2]:1", "10.0.0.2:1"];
        assert_eq!(in_order(found), parsed(&expected));
        assert!(in_order(parsed(&["[fd00::1]:1", "10.0.0.1:1"]))[0].is_ipv4());
    }

    #[test]
    fn a_zone_is_a_number_or_the_name_of_an_interface() {
        for host in ["fe80::1%lo", "fe80::1%25lo", "fe80::1%1"] {
            assert_eq!(local_addresses(host, 2).unwrap(), parsed(&["[fe80::1%1]:2"]), "{host}");
        }
        assert!(local_addresses("fe80::1%absent", 2).is_err());
    }

    #[tokio::test]
    async fn an_attempt_that_never_ends_does_not_hold_up_the_next() {
        let attempt = |ends: bool| async move {
            if !ends {
                std::future::pending::<()>().await;
            }
        };
        let attempts = [false, false, true, true].map(attempt).into();
        let ended: Vec<_> = stagger(attempts, Duration::from_millis(1)).take(2).collect().await;
        assert_eq!(ended, [(2, ()), (3, ())]);
    }
}
