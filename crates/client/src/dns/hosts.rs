//! Names that need no server: addresses, those of `/etc/hosts`, and `localhost`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::HostName;

/// Returns the addresses of `host` that are known without a name server. `localhost` always has some (RFC 6761).
pub fn local_addresses(host: &str) -> Vec<IpAddr> {
    match host.parse() {
        Ok(address) => vec![address],
        Err(_name) => addresses_in(&read(), host),
    }
}

/// Returns the content of `/etc/hosts`.
pub(super) fn read() -> String {
    String::from_utf8_lossy(&std::fs::read("/etc/hosts").unwrap_or_default()).into_owned()
}

pub(super) fn addresses_in(hosts: &str, host: &str) -> Vec<IpAddr> {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let listed = entries(hosts).filter(|(_, name)| name.eq_ignore_ascii_case(&host));
    let listed: Vec<IpAddr> = listed.map(|(address, _)| address).collect();
    if listed.is_empty() && host.rsplit('.').next() == Some("localhost") {
        return vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    }
    listed
}

pub(super) fn names_in(hosts: &str, address: IpAddr) -> Vec<HostName> {
    let listed = entries(hosts).filter(|(listed, _)| *listed == address);
    listed.map(|(_, name)| HostName(name.to_owned())).collect()
}

fn entries(hosts: &str) -> impl Iterator<Item = (IpAddr, &str)> {
    let lines = hosts.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_ascii_whitespace();
        let address: IpAddr = words.next()?.parse().ok()?;
        Some(words.map(move |name| (address, name.trim_end_matches('.'))))
    });
    lines.flatten()
}
