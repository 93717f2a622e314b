//! Finds a member that runs, but has not locked the data directory: it waits for its first data, or
//! uses another directory, or the settings were copied from its machine.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::time::Duration;

use proto::etcdserverpb::Member;
use server::config::{Config, Url};
use tokio::net::TcpStream;

/// A machine that is gone does not refuse a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails unless the member could listen for its peers on this machine.
pub(super) fn check_free(config: &Config) -> Result<(), String> {
    for url in config.urls.listen_peer.iter().filter(|url| !url.is_unix()) {
        let remedy = match TcpListener::bind(url.address()).map_err(|error| error.kind()) {
            Err(ErrorKind::AddrInUse) => "a process listens there; stop the member first",
            Err(ErrorKind::AddrNotAvailable) => {
                "this machine does not have that address; correct the settings, or run the \
                 command on the member's machine"
            }
            _ => continue,
        };
        return Err(format!("{} has the peer URL {url}, but {remedy}", config.name));
    }
    Ok(())
}

/// Fails if the member that is to be removed accepts connections.
pub(super) async fn check_silent(old: &Member) -> Result<(), String> {
    let urls = old.peer_urls.iter().filter_map(|url| Url::parse(url).ok());
    for url in urls.filter(|url| !url.is_unix()) {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(url.address()));
        if let Ok(Ok(_)) = connected.await {
            return Err(format!(
                "the member {0:x} still runs at {url}. Stop it, or give this member its own name \
                 and URLs. If only a proxy listens there, run `quorate ctl member remove {0:x}`",
                old.id
            ));
        }
    }
    Ok(())
}
