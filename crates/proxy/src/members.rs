//! Who serves clients: the proxies that `MemberList` names, their registration, and the members behind them.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Dialer, Tls};
use port::system::drain::Draining;
use process::logging::List;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseRevokeRequest, Member, MemberListRequest, MemberListResponse, PutRequest, RangeRequest,
    RangeResponse,
};
use rpc::api::decode;
use rpc::api::method::Method;
use rpc::api::payload::Payload;
use rpc::api::status::{Code, Status};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::Config;
use crate::handler::{Proxy, Shared};
use crate::upstream::Upstream;

/// Registered proxies that a list names at most.
const PROXIES_MAX: i64 = 1000;
const REGISTER_PAUSE: Duration = Duration::from_secs(1);

/// Replaces the members in a list with the proxies, so that clients that follow it stay with those. The member has checked the
/// caller, and its header has the cluster's ID.
pub(crate) async fn list_proxies(
    proxy: &Proxy,
    advertised: &str,
    of_member: Payload,
) -> Result<Payload, Status> {
    let MemberListResponse { header, .. } = decode(of_member.into_message().await?)?;
    let mut members = match directory(&proxy.shared.config) {
        Some(directory) => {
            proxy
                .registered
                .run((), async || registered(&proxy.upstream, directory.into()).await)
                .await?
        }
        None => Vec::new(),
    };
    if members.is_empty() {
        members.push(member(&host_name(), advertised));
    }
    Ok(Payload::of(&MemberListResponse { header, members }))
}

async fn registered(upstream: &Upstream, key: Bytes) -> Result<Vec<Member>, Status> {
    let request = RangeRequest {
        range_end: client::prefix_end(&key),
        key,
        limit: PROXIES_MAX,
        serializable: true,
        ..RangeRequest::default()
    };
    match upstream.own_call::<RangeResponse>(Method::Range, &request).await {
        Ok(response) => Ok(response.kvs.iter().filter_map(|record| parse(&record.value)).collect()),
        // Without the permission this proxy cannot register either, and logs that.
        Err(status) if matches!(status.code, Code::InvalidArgument | Code::PermissionDenied) => {
            Ok(Vec::new())
        }
        Err(status) => Err(status),
    }
}

/// Reads a value in the format of etcd's `naming/endpoints`.
fn parse(value: &[u8]) -> Option<Member> {
    let value: Value = serde_json::from_slice(value).ok()?;
    let metadata: Value = serde_json::from_str(value["Metadata"].as_str()?).ok()?;
    Some(member(metadata["name"].as_str()?, value["Addr"].as_str()?))
}

fn member(name: &str, url: &str) -> Member {
    Member { name: name.to_owned(), client_urls: vec![url.to_owned()], ..Member::default() }
}

fn hint(upstream: &Upstream) -> &'static str {
    if upstream.cluster().needs_user() {
        "; --cert has to name a user with that permission"
    } else {
        ""
    }
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the prefix of the keys of all proxies.
fn directory(config: &Config) -> Option<String> {
    Some(format!("{}{}/", config.namespace, config.registration.as_ref()?.prefix))
}

/// Keeps this proxy registered until it stops.
pub(crate) async fn register(shared: Arc<Shared>, upstream: Upstream, draining: Draining) {
    let config = &shared.config;
    let (Some(directory), Some(url), Some(registration)) =
        (directory(config), &config.advertised, &config.registration)
    else {
        return;
    };
    let value = json!({"Op": 0, "Addr": url, "Metadata": json!({"name": host_name()}).to_string()});
    let put = PutRequest {
        key: (directory + url).into(),
        value: value.to_string().into(),
        ..PutRequest::default()
    };
    let lease = Cell::new(0);
    let stay = async {
        loop {
            if let Err(status) = stay_registered(&upstream, &put, registration.ttl, &lease).await {
                tracing::warn!(error = %status.message, "could not register below --resolver-prefix{}", hint(&upstream));
            }
            sleep(REGISTER_PAUSE).await;
        }
    };
    tokio::select! {
        () = stay => {}
        () = draining.wait() => {}
    }
    if let Err(status) =
        upstream.own_call::<()>(Method::LeaseRevoke, &LeaseRevokeRequest { id: lease.get() }).await
    {
        tracing::warn!(error = %status.message, "the registration stays until its lease expires");
    }
}

/// Returns when the lease has expired.
async fn stay_registered(
    upstream: &Upstream,
    put: &PutRequest,
    ttl: i64,
    lease: &Cell<i64>,
) -> Result<(), Status> {
    let renew = async || {
        let renewed: LeaseKeepAliveResponse = upstream
            .own_call(Method::LeaseKeepAlive, &LeaseKeepAliveRequest { id: lease.get() })
            .await?;
        Ok::<_, Status>(renewed.ttl > 0)
    };
    if !renew().await? {
        let granted: LeaseGrantResponse =
            upstream.own_call(Method::LeaseGrant, &LeaseGrantRequest { ttl, id: 0 }).await?;
        lease.set(granted.id);
    }
    upstream.own_call::<()>(Method::Put, &PutRequest { lease: lease.get(), ..put.clone() }).await?;
    tracing::info!(lease_ttl = ttl, "registered session with lease");
    while renew().await? {
        sleep(Duration::from_secs(ttl.unsigned_abs()) / 3).await;
    }
    Ok(())
}

/// Replaces the endpoints with the client URLs of the members, if `--endpoints-auto-sync-interval` asks for that.
pub(crate) async fn sync_endpoints(upstream: Upstream) {
    let cluster = upstream.cluster();
    while !cluster.settings.sync_interval.is_zero() {
        sleep(cluster.settings.sync_interval).await;
        match upstream
            .own_call::<MemberListResponse>(
                Method::MemberList,
                &MemberListRequest { linearizable: true },
            )
            .await
        {
            Ok(list) => {
                let before = cluster.endpoints.lock().clone();
                let listed =
                    usable_urls(list, &[&before[..], &cluster.settings.endpoints].concat());
                let urls = as_secure_as_before(&before, cluster.settings.tls.as_ref(), listed);
                if !urls.is_empty()
                    && std::mem::replace(&mut *cluster.endpoints.lock(), urls.clone()) != urls
                {
                    tracing::info!(endpoints = ?List(&urls), "updated the endpoints from the member list");
                }
            }
            Err(status) => {
                tracing::warn!(error = %status.message, "could not update the endpoints{}", hint(&upstream))
            }
        }
    }
}

/// Returns the URLs of the voters, and of the learners that the proxy was pointed at. Those may be replicas, whose promotion the
/// voters never learn of. Endpoints may be aliases, so an answer from a learner keeps all learners.
fn usable_urls(list: MemberListResponse, endpoints: &[String]) -> Vec<String> {
    let source = list.header.unwrap_or_default().member_id;
    let is_from_learner = list.members.iter().any(|it| it.id == source && it.is_learner);
    let is_endpoint = |url: &String| {
        endpoints.iter().any(|it| it.rsplit("://").next() == url.rsplit("://").next())
    };
    let is_usable =
        |it: &Member| !it.is_learner || is_from_learner || it.client_urls.iter().any(is_endpoint);
    list.members.into_iter().filter(is_usable).flat_map(|member| member.client_urls).collect()
}

/// Leaves out the URLs without TLS, unless the proxy has such an endpoint already.
fn as_secure_as_before(before: &[String], tls: Option<&Tls>, mut urls: Vec<String>) -> Vec<String> {
    if !before.iter().any(|url| Dialer::is_plain(url, tls)) {
        urls.retain(|url| url.starts_with("https://") || url.starts_with("unixs:"));
        if urls.is_empty() {
            tracing::warn!("no member advertises a URL with TLS; keeping the endpoints");
        }
    }
    urls
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::ResponseHeader;

    use super::*;

    #[test]
    fn a_proxy_keeps_only_the_learners_that_it_was_pointed_at() {
        for (member_id, endpoint, expected) in [
            (1, "removed:1", "http://m1:1"),
            (1, "m3:1", "http://m1:1 http://m3:1"),
            (2, "alias:1", "http://m1:1 http://m2:1 http://m3:1"),
        ] {
            let listed =
                |id| Member { id, is_learner: id > 1, ..member("", &format!("http://m{id}:1")) };
            let header = Some(ResponseHeader { member_id, ..Default::default() });
            let list = MemberListResponse { header, members: (1..=3).map(listed).collect() };
            assert_eq!(usable_urls(list, &[endpoint.to_owned()]).join(" "), expected);
        }
    }

    #[test]
    fn a_proxy_with_only_tls_takes_no_url_without() {
        let texts = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        for (before, listed, expected) in [
            ("https://a:1", "http://b:1 https://b:2 unix://b:3", "https://b:2"),
            ("https://a:1", "http://b:1", ""),
            ("https://a:1 http://a:2", "http://b:1 https://b:2", "http://b:1 https://b:2"),
            ("a:1", "http://b:1", "http://b:1"),
        ] {
            assert_eq!(as_secure_as_before(&texts(before), None, texts(listed)), texts(expected));
        }
    }
}
