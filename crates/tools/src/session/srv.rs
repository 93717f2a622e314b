//! `--discovery-srv`: finds the endpoints in the SRV records of a domain.

use client::dns::{LookupError, Resolver, Srv};

use super::complain;
use crate::exit::{ERROR, Failure};
use crate::go::quote;

/// Returns the endpoints of the cluster `name`, which may be empty, in `domain`. Those without TLS count only if
/// `accepts_insecure`.
pub fn endpoints(domain: &str, name: &str, accepts_insecure: bool) -> Result<Vec<String>, Failure> {
    let look_up = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let resolver = runtime.block_on(async { Resolver::of_system() });
        let lookup = async |service: &str| resolver.srv(service, domain).await;
        runtime.block_on(find(lookup, name, accepts_insecure))
    };
    // Options are read without awaiting, on a thread that already has a runtime.
    std::thread::scope(|scope| scope.spawn(look_up).join().expect("a lookup does not panic"))
}

/// Returns the name that the servers' certificates must have instead of their hosts: the name server
/// chooses those.
pub fn server_name(domain: &str, accepts_insecure: bool) -> Option<String> {
    (!domain.is_empty() && !accepts_insecure).then(|| domain.trim_end_matches('.').to_owned())
}

async fn find(
    lookup: impl AsyncFn(&str) -> Result<Vec<Srv>, LookupError>,
    name: &str,
    accepts_insecure: bool,
) -> Result<Vec<String>, Failure> {
    let suffix = if name.is_empty() { String::new() } else { format!("-{name}") };
    let services = [format!("etcd-client-ssl{suffix}"), format!("etcd-client{suffix}")];
    let (secure, insecure) = match tokio::join!(lookup(&services[0]), lookup(&services[1])) {
        (Err(secure), Err(insecure)) => {
            return Err(Failure::new(ERROR, format!("dns lookup errors: {secure} and {insecure}")));
        }
        (secure, insecure) => (secure.unwrap_or_default(), insecure.unwrap_or_default()),
    };
    let url = |scheme, record: &Srv| format!("{scheme}://{}:{}", record.target, record.port);
    let mut endpoints: Vec<String> = secure.iter().map(|record| url("https", record)).collect();
    for endpoint in insecure.iter().map(|record| url("http", record)) {
        if accepts_insecure {
            endpoints.push(endpoint);
        } else {
            let endpoint = quote(endpoint.as_bytes());
            complain(&format!("ignoring discovered insecure endpoint {endpoint}\n"))?;
        }
    }
    Ok(endpoints)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn records_without_tls_count_only_if_they_are_accepted() {
        let lookup = async |service: &str| {
            Ok(vec![Srv { priority: 0, port: 2379, target: service.to_owned() }])
        };
        let found = find(lookup, "", true).await.unwrap();
        assert_eq!(found, ["https://etcd-client-ssl:2379", "http://etcd-client:2379"]);
        let found = find(lookup, "kv", false).await.unwrap();
        assert_eq!(found, ["https://etcd-client-ssl-kv:2379"]);
    }
}
