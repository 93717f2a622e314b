//! Finds the cluster that a member joins (`peer/protocol.md` §11): the existing members report the ids
//! of the cluster and of the new member.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::HeaderMap;
use machine::membership::{Member, Version};
use node::View;
use node::repair::Joining;
use serde::Deserialize;
use tokio::time::timeout;

use super::block_on;
use crate::config::{
    BootstrapError, Config, ETCD_VERSION, NAMES_PAUSE, NAMES_TIMEOUT, Resolve, Url, equal_urls,
    patient_resolver,
};
use crate::peer::connect::{self, Connector};
use crate::peer::handshake::{self, own_version};
use crate::peer::http::DOWNGRADE_PATH;
use crate::peer::survey::parse_view;
use crate::peer::urls::Urls;

/// Time for one response, as in etcd.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Bytes of a response.
const BYTES_MAX: usize = 1 << 20;

/// Why a cluster cannot be joined. The texts are etcd's, where it has the refusal.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The flags are inconsistent.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// A replica was added as a voter.
    #[error("{}", node::StartError::ReplicaVotes)]
    ReplicaVotes,
    /// No member responds.
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
    )]
    Unreachable,
    /// `--initial-cluster` does not match the existing members.
    #[error(
        "error validating peerURLs {members}: {reason}; use the settings that `member add` prints for this member"
    )]
    Members {
        /// The existing members.
        members: String,
        /// The difference.
        reason: String,
    },
    /// The others have seen this member start before: its data is lost, or another process has it.
    #[error(
        "member {0} has already been bootstrapped; if its data is lost, remove this member from the cluster and add it \
         again"
    )]
    Bootstrapped(String),
    /// The others have seen this member start before, so it has forgotten its votes and acknowledgments.
    #[error(
        "member {0} has run before, but has no log: its data was lost, or --data-dir or --wal-dir is wrong; if it is \
         lost, remove this member from the cluster (member remove {0}) and add it again"
    )]
    DataLost(String),
    /// There are more learners than this member allows.
    #[error("membership: too many learner members in cluster")]
    TooManyLearners,
    /// This release does not support the cluster's version.
    #[error("incompatible with current running cluster")]
    Incompatible,
    /// The runtime for the requests could not be created.
    #[error("cannot ask the members: {0}")]
    Runtime(#[source] io::Error),
}

/// The response to `/version`.
#[derive(Debug, Deserialize)]
struct Versions {
    #[serde(default)]
    etcdcluster: String,
}

/// Asks the existing members. Blocks until one of them responds.
pub fn find(config: &Config, connector: &Connector) -> Result<Joining, JoinError> {
    let members = config.bootstrap_members()?;
    let asked = async {
        let others = others(&members, &config.name);
        await_a_name(&others).await;
        let view = fetch(&others, members.len(), connector).await.ok_or(JoinError::Unreachable)?;
        let listed: Vec<Member> = view.members.members().cloned().collect();
        let member =
            matched(&listed, &members, &config.name, &patient_resolver()).map_err(|reason| {
                let members: Vec<_> =
                    listed.iter().map(|member| handshake::hex(member.id)).collect();
                JoinError::Members { members: format!("[{}]", members.join(" ")), reason }
            })?;
        if view.members.member(member).is_some_and(Member::has_started) {
            return Err(JoinError::DataLost(handshake::hex(member)));
        }
        let is_voter = listed.iter().any(|it| it.id == member && !it.is_learner);
        let is_replica = config.cluster.site.role == node::MemberRole::Replica;
        if is_voter && is_replica {
            return Err(JoinError::ReplicaVotes);
        }
        if !is_compatible(&others, connector).await {
            return Err(JoinError::Incompatible);
        }
        let learners = listed.iter().filter(|member| member.is_learner).count();
        if learners > config.cluster.learners_max && !is_replica {
            return Err(JoinError::TooManyLearners);
        }
        Ok(Joining::of(&view, member))
    };
    block_on(asked).map_err(JoinError::Runtime)?
}

/// Checks that this release supports the version of the cluster that has a place for it. Blocks the calling thread.
pub fn check_version(place: &Joining, connector: &Connector) -> Result<(), JoinError> {
    let urls: Vec<Url> = place.others.iter().flat_map(|(_, urls)| Urls::parse(urls)).collect();
    let is_supported = block_on(is_compatible(&urls, connector)).map_err(JoinError::Runtime)?;
    if is_supported { Ok(()) } else { Err(JoinError::Incompatible) }
}

/// Returns the URLs of the other members, sorted.
fn others(members: &BTreeMap<String, Vec<Url>>, own: &str) -> Vec<Url> {
    let others = members.iter().filter(|(name, _)| *name != own);
    let mut urls: Vec<Url> = others.flat_map(|(_, urls)| urls.clone()).collect();
    urls.sort();
    urls
}

/// Waits until one of `urls` resolves, at most for [`NAMES_TIMEOUT`].
async fn await_a_name(urls: &[Url]) {
    let mut lookups: FuturesUnordered<_> = urls
        .iter()
        .map(|url| async move {
            while let Err(error) = connect::route(url).await {
                tracing::warn!(url = url.as_str(), %error, "failed to resolve URL Host");
                tokio::time::sleep(NAMES_PAUSE).await;
            }
        })
        .collect();
    // Without a name, the request that follows fails and says so.
    drop(timeout(NAMES_TIMEOUT, lookups.next()).await);
}

/// Returns the first response that has `count` members, one of which has yet to start:
/// a distant member may not know of the addition yet. Otherwise returns the first valid response.
async fn fetch(urls: &[Url], count: usize, connector: &Connector) -> Option<View> {
    let mut first = None;
    for url in urls {
        let answer = ask(url, "/members", connector).await;
        match answer.and_then(|(headers, body)| parse_view(&headers, &body)) {
            Ok(view)
                if view.members.members().len() == count
                    && !view.members.members().all(Member::has_started) =>
            {
                return Some(view);
            }
            Ok(view) => first = first.or(Some(view)),
            Err(error) => tracing::warn!(
                address = url.as_str(),
                %error,
                "failed to get cluster response"
            ),
        }
    }
    first
}

/// Parses the cluster version from the response to `/version`. Returns `None` if it is not decided yet.
pub fn parse_cluster_version(listed: &[u8]) -> Option<Version> {
    let Versions { etcdcluster } = serde_json::from_slice(listed).ok()?;
    etcdcluster.parse().ok()
}

async fn ask(url: &Url, path: &str, connector: &Connector) -> io::Result<(HeaderMap, Bytes)> {
    connector.get(url, path, BYTES_MAX, TIMEOUT).await
}

/// Matches the existing members with the configured ones. Returns the id of this member.
pub fn matched(
    listed: &[Member],
    members: &BTreeMap<String, Vec<Url>>,
    own: &str,
    resolve: Resolve<'_>,
) -> Result<u64, String> {
    if listed.len() != members.len() {
        return Err("member count is unequal".to_owned());
    }
    let mut own_id = None;
    for there in listed {
        let texts = &there.peer_urls;
        let mut urls = Urls::parse(texts);
        urls.sort();
        // By text first: the name of a member that is down may not resolve.
        let by_text = members.iter().find(|(_, configured)| **configured == urls);
        let found = by_text.or_else(|| {
            let is_free =
                |configured: &[Url]| !listed.iter().any(|other| has_urls(other, configured));
            members.iter().find(|(_, configured)| {
                is_free(configured) && equal_urls(&urls, configured, resolve).is_ok()
            })
        });
        let Some((name, _)) = found else {
            let id = handshake::hex(there.id);
            return Err(format!(
                "PeerURLs: no match found for existing member ({id}, [{}])",
                texts.join(" ")
            ));
        };
        if name == own {
            own_id = Some(there.id);
        }
    }
    own_id.ok_or_else(|| "the local member is not among them".to_owned())
}

fn has_urls(member: &Member, urls: &[Url]) -> bool {
    let own = &member.peer_urls;
    own.len() == urls.len() && urls.iter().all(|url| own.iter().any(|own| own == url.as_str()))
}

/// Returns whether this release supports the cluster's version: at least one member reports a supported one, and none
/// another.
async fn is_compatible(urls: &[Url], connector: &Connector) -> bool {
    let mut versions = Vec::new();
    for url in urls {
        if let Ok((_, body)) = ask(url, "/version", connector).await
            && let Some(version) = parse_cluster_version(&body)
        {
            versions.push(version);
        }
    }
    is_in_range(&versions, goes_down(urls, connector).await)
}

/// Returns whether a downgrade is enabled, according to the first member that responds.
async fn goes_down(urls: &[Url], connector: &Connector) -> bool {
    for url in urls {
        match ask(url, DOWNGRADE_PATH, connector).await {
            Ok((_, body)) if &body[..] == b"true" => return true,
            Ok((_, body)) if &body[..] == b"false" => return false,
            // Releases before 3.5 do not have this path.
            Ok(_) => {}
            Err(error) => tracing::warn!(
                address = url.as_str(),
                %error,
                "failed to get downgrade enabled status"
            ),
        }
    }
    false
}

/// During a downgrade, the cluster version is one above this release until all members have been replaced.
fn is_in_range(versions: &[Version], goes_down: bool) -> bool {
    let own = |text: &str| Version { patch: 0, ..own_version(text) };
    // A cluster of any release has 3.0 until it knows the versions of all its members.
    let (min, max) = (Version::new(3, 0, 0), own(ETCD_VERSION));
    let above = Version { minor: max.minor + 1, ..max };
    let range = if goes_down { above..=above } else { min..=max };
    let Some(other) = versions.iter().find(|version| !range.contains(version)) else {
        return !versions.is_empty();
    };
    let bound = if other < range.start() { "low" } else { "high" };
    tracing::warn!(
        remote_member_cluster_version = %other,
        minimum_cluster_version_supported = %range.start(),
        maximum_cluster_version_supported = %range.end(),
        "cluster version of remote member is not compatible; too {bound}"
    );
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(list: &[(&str, &str)]) -> BTreeMap<String, Vec<Url>> {
        let url = |text: &str| Url::parse(text).expect("a URL");
        list.iter().map(|(name, text)| ((*name).to_owned(), vec![url(text)])).collect()
    }

    fn listed(list: &[(u64, &str)]) -> Vec<Member> {
        let listed = |&(id, url): &(u64, &str)| Member {
            id,
            peer_urls: vec![url.to_owned()],
            ..Member::default()
        };
        list.iter().map(listed).collect()
    }

    fn resolve(host: &str) -> Result<Vec<std::net::IpAddr>, String> {
        assert_ne!(host, "down", "a URL that matches by text needs no lookup");
        host.replace("named", "10.0.0.1")
            .parse()
            .map(|ip| vec![ip])
            .map_err(|_name| "no".to_owned())
    }

    #[test]
    fn names_match_their_addresses() {
        let members = members(&[("a", "http://down:2380"), ("b", "http://named:2380")]);
        let there = listed(&[(7, "http://10.0.0.1:2380"), (8, "http://down:2380")]);
        assert_eq!(matched(&there, &members, "b", &resolve), Ok(7));
    }

    #[test]
    fn a_member_with_client_urls_has_started() {
        let list = r#"[{"id":7,"peerURLs":["http://a:1"],"name":"a","clientURLs":["http://a:2"]},
                       {"id":8,"peerURLs":["http://b:1"],"isLearner":true}]"#;
        let listed = crate::peer::survey::parse_members(list.as_bytes()).expect("members");
        assert!(listed[0].has_started() && !listed[1].has_started());
        assert!(!listed[0].is_learner && listed[1].is_learner);
    }

    #[test]
    fn the_own_id_is_that_of_the_member_with_the_own_urls() {
        let members = members(&[("a", "http://10.0.0.1:2380"), ("b", "http://10.0.0.2:2380")]);
        let there = listed(&[(7, "http://10.0.0.2:2380"), (8, "http://10.0.0.1:2380")]);
        assert_eq!(matched(&there, &members, "a", &resolve), Ok(8));
        assert_eq!(matched(&there, &members, "b", &resolve), Ok(7));
        let more = listed(&[(7, "http://10.0.0.2:2380")]);
        assert_eq!(
            matched(&more, &members, "a", &resolve),
            Err("member count is unequal".to_owned())
        );
        let other = listed(&[(7, "http://10.0.0.2:2380"), (8, "http://10.0.0.3:2380")]);
        let error = matched(&other, &members, "a", &resolve).expect_err("8 is none of them");
        assert!(error.starts_with("PeerURLs: no match found for existing member (8"), "{error}");
        assert_eq!(others(&members, "a").len(), 1);
    }

    #[test]
    fn only_clusters_with_a_supported_version_are_joined() {
        let versions = |list: &[(u64, u64)]| -> Vec<Version> {
            list.iter().map(|&(major, minor)| Version::new(major, minor, 0)).collect()
        };
        for (list, expected) in [
            (&[][..], false),
            (&[(3, 5)], true),
            (&[(3, 7), (3, 7)], true),
            (&[(3, 7), (3, 8)], false),
            (&[(2, 3)], false),
        ] {
            assert_eq!(is_in_range(&versions(list), false), expected, "{list:?}");
        }
        // During a downgrade, only members of the next higher series may be there.
        for (list, expected) in [
            (&[][..], false),
            (&[(3, 8)], true),
            (&[(3, 8), (3, 7)], false),
            (&[(3, 7)], false),
            (&[(3, 9)], false),
        ] {
            assert_eq!(is_in_range(&versions(list), true), expected, "{list:?}");
        }
    }
}
