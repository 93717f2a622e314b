//! Whether a member's certificate belongs to the address that it connects from.
//!
//! As in etcd, an IP name has to be the address, or a DNS name has to be one of the address's names, or resolve to it. A
//! certificate without such names belongs to every address.

use std::net::IpAddr;
use std::time::Duration;

use client::dns::{self, HostName, LookupError};
use client::x509::Certificate;
use futures_util::stream::{self, StreamExt as _};

/// Time for all lookups: enough for the second name server if the first is down.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
/// Lookups at a time for one certificate.
const LOOKUPS_MAX: usize = 8;

/// Returns why the certificate `leaf` does not belong to `address`, if it does not.
pub(super) async fn check(leaf: &[u8], address: IpAddr) -> Result<(), String> {
    let leaf = Certificate::parse(leaf).map_err(|reason| reason.to_string())?;
    let (names, address) = (leaf.host_names(), address.to_canonical());
    match leaf.check_host(&address.to_string()) {
        Err(_) if !names.is_empty() => {}
        Err(reason) if leaf.addresses().next().is_some() => return Err(reason.to_string()),
        _ => return Ok(()),
    }
    let failed = match tokio::time::timeout(LOOKUP_TIMEOUT, is_among(names, address)).await {
        Ok(Ok(true)) => return Ok(()),
        Ok(Ok(false)) => String::new(),
        Ok(Err(error)) => format!(" ({error})"),
        Err(_elapsed) => " (the name server did not respond in time)".to_owned(),
    };
    Err(format!("tls: \"{address}\" does not match any of DNSNames {names:?}{failed}"))
}

/// Makes all lookups at once, so that one without an answer does not hold up the one that proves the name.
async fn is_among(names: &[&str], address: IpAddr) -> Result<bool, LookupError> {
    let hosts = names.iter().filter(|name| !name.starts_with("*."));
    let lookups = [None].into_iter().chain(hosts.map(Some)).map(|host| async move {
        let Some(host) = host else {
            let found = dns::names(address).await?;
            return Ok(found
                .iter()
                .any(|HostName(found)| names.iter().any(|name| covers(name, found))));
        };
        Ok(dns::addresses(host).await.is_ok_and(|all| all.contains(&address)))
    });
    let (mut lookups, mut outcome) =
        (stream::iter(lookups).buffer_unordered(LOOKUPS_MAX), Ok(false));
    while let Some(found) = lookups.next().await {
        match found {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

/// Returns whether a name in a certificate, which may begin with a wildcard, stands for `host`.
fn covers(name: &str, host: &str) -> bool {
    let (name, host) = (name.to_ascii_lowercase(), host.to_ascii_lowercase());
    match name.strip_prefix('*') {
        Some(domain) => domain.starts_with('.') && host.ends_with(domain),
        None => name == host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_stand_for_all_hosts_of_a_domain() {
        assert!(covers("*.etcd.svc", "m1.etcd.svc") && covers("M1.etcd.svc", "m1.ETCD.svc"));
        assert!(!covers("*.etcd.svc", "etcd.svc") && !covers("*", "m1") && !covers("m2", "m1"));
    }
}
