//! Monitors the releases of the other members. The leader asks for them, so that the cluster version can rise to what
//! all members support, and to end a downgrade when all of them run the target version
//! (`peer/protocol.md` §10).

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use machine::membership::Version;
use node::{Event, SharedStatus};
use serde::Deserialize;
use service::Services;
use tokio::sync::Notify;

use super::connect::Kept;
use super::handshake::{self, hex};
use super::transport::Transport;
use super::urls::Urls;
use crate::config::ETCD_VERSION;

/// Time between two rounds, as in etcd.
const INTERVAL: Duration = Duration::from_secs(4);

/// Time for a response.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Time between two requests to a member that is starting.
const START_POLL: Duration = Duration::from_millis(50);
/// Bytes of a response.
const BYTES_MAX: usize = 64 << 10;

/// The response to `/version`.
#[derive(Debug, Deserialize)]
struct Response {
    etcdserver: String,
}

/// Asks the other members periodically while this member is the leader. Runs as a task of the peer thread.
///
/// `heartbeat` is notified when this member sends one, so that a new leader asks at once.
pub async fn watch(
    transport: Rc<Transport>,
    gate: std::sync::Arc<SharedStatus>,
    heartbeat: Rc<Notify>,
) {
    let mut connections = BTreeMap::new();
    let mut last: Option<(u64, Instant)> = None;
    loop {
        let term = gate.term();
        let is_due = last.is_none_or(|(in_term, at)| in_term != term || at.elapsed() >= INTERVAL);
        if gate.is_leader() && gate.applied_term() == term && is_due {
            last = Some((term, Instant::now()));
            let lowest =
                all(&transport, &mut connections).await.and_then(|all| all.into_values().min());
            transport.node_inbox().send(Event::PeerVersions { lowest }).await;
        }
        let _without_followers = tokio::time::timeout(INTERVAL, heartbeat.notified()).await;
    }
}

/// Returns the releases of the other members, or `None` if one of them does not respond.
async fn all(
    transport: &Transport,
    connections: &mut BTreeMap<u64, Kept>,
) -> Option<BTreeMap<u64, Version>> {
    let own = transport.own().member;
    let membership = transport.membership();
    let (mut versions, mut former) = (BTreeMap::new(), std::mem::take(connections));
    for member in membership.members().filter(|member| member.id != own) {
        let wait = if membership.cluster_version.is_none() { TIMEOUT } else { Duration::ZERO };
        let mut kept = former.remove(&member.id);
        match after_start(wait, || ask(transport, &member.peer_urls, kept.take())).await {
            Ok((version, kept)) => {
                connections.insert(member.id, kept);
                versions.insert(member.id, version)
            }
            Err(error) => {
                tracing::warn!(
                    remote_member_id = hex(member.id),
                    %error,
                    "failed to get version"
                );
                return None;
            }
        };
    }
    Some(versions)
}

/// Repeats `request` for up to `wait` while the member answers that it is starting.
///
/// A starting etcd answers late instead. Without the wait, a founder that is half a second behind
/// the others would give a new cluster the version 3.0 until the next round. Meanwhile, the cluster
/// would refuse `downgrade enable`.
async fn after_start<T, F: Future<Output = io::Result<T>>>(
    wait: Duration,
    mut request: impl FnMut() -> F,
) -> io::Result<T> {
    let started = Instant::now();
    loop {
        let answer = request().await;
        let is_starting = answer.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::ResourceBusy);
        if !is_starting || started.elapsed() >= wait {
            return answer;
        }
        tokio::time::sleep(START_POLL).await;
    }
}

/// Ends a downgrade when all members run its target version, while this member is the leader. Runs as a task of the
/// peer thread.
pub async fn watch_downgrade(transport: Rc<Transport>, services: Services, interval: Duration) {
    // Disabled, as in etcd.
    if interval.is_zero() {
        return;
    }
    loop {
        tokio::time::sleep(interval).await;
        let downgrade = transport.membership().downgrade.clone();
        let target = downgrade.target_version.parse::<Version>();
        let Some(target) = target.ok().filter(|_| downgrade.is_enabled) else { continue };
        if !services.status().is_leader() {
            continue;
        }
        let Some(mut versions) = all(&transport, &mut BTreeMap::new()).await else { continue };
        versions.insert(transport.own().member, handshake::own_version(ETCD_VERSION));
        if !are_at(target, &versions) {
            continue;
        }
        tracing::info!(cluster_version = %target, "the cluster has been downgraded");
        if let Err(status) = services.end_downgrade().await {
            tracing::warn!(error = %status.message, "failed to cancel downgrade");
        }
    }
}

fn are_at(target: Version, versions: &BTreeMap<u64, Version>) -> bool {
    let other = versions.iter().find(|(_, version)| version.series() != target.series());
    if let Some((id, version)) = other {
        tracing::warn!(
            remote_member_id = hex(*id),
            current_server_version = %version,
            target_version = %target,
            "remotes server has mismatching etcd version"
        );
    }
    other.is_none()
}

async fn ask(
    transport: &Transport,
    urls: &[String],
    mut former: Option<Kept>,
) -> io::Result<(Version, Kept)> {
    let mut failed = io::Error::new(io::ErrorKind::AddrNotAvailable, "it has no usable URL");
    for url in Urls::parse(urls) {
        let asked = async {
            let mut kept = transport.settings().connector.keep(former.take(), &url).await?;
            let (_, said) = kept.connection.get(&url, "/version", BYTES_MAX, TIMEOUT).await?;
            Ok((parse(&said)?, kept))
        };
        match asked.await {
            Ok(answer) => return Ok(answer),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// Parses the response to `/version`.
pub fn parse(said: &[u8]) -> io::Result<Version> {
    let said: Response = serde_json::from_slice(said)?;
    said.etcdserver.parse().map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_downgrade_is_done_when_all_members_are_of_its_series() {
        let target = Version::new(3, 7, 0);
        let at = |versions: &[(u64, u64)]| {
            let versions = versions.iter().map(|&(minor, patch)| Version::new(3, minor, patch));
            are_at(target, &(1..).zip(versions).collect())
        };
        assert!(at(&[(7, 1), (7, 0), (7, 3)]));
        assert!(!at(&[(7, 1), (8, 0)]));
        assert!(!at(&[(6, 9), (7, 0)]));
    }

    #[tokio::test]
    async fn only_a_starting_member_is_asked_again_and_only_during_the_wait() {
        use io::ErrorKind::{ConnectionRefused, ResourceBusy};
        let long = Duration::from_mins(1);
        for (wait, first_error, succeeds) in [
            (long, ResourceBusy, true),
            (long, ConnectionRefused, false),
            (Duration::ZERO, ResourceBusy, false),
        ] {
            let mut error = Some(io::Error::from(first_error));
            let request = || std::future::ready(error.take().map_or(Ok(()), Err));
            assert_eq!(after_start(wait, request).await.is_ok(), succeeds, "{first_error}");
        }
    }

    #[test]
    fn versions_of_all_releases_are_read() {
        let of_3_5 = br#"{"etcdserver":"3.5.30","etcdcluster":"3.5.0"}"#;
        assert_eq!(parse(of_3_5).expect("a version"), Version::new(3, 5, 30));
        let of_3_7 = br#"{"etcdserver":"3.7.1","etcdcluster":"3.7.0","storage":"3.7.0"}"#;
        assert_eq!(parse(of_3_7).expect("a version"), Version::new(3, 7, 1));
        for bad in [&b"404"[..], b"{}", br#"{"etcdserver":"new"}"#] {
            assert!(parse(bad).is_err());
        }
    }
}
