//! Checks for the first start: the members of the new cluster against this member's name and URLs. A member that has
//! data ignores them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use proto::url::{Url, UrlError, texts};

use super::{ClusterState, Config};

/// Time for which a first start waits for names, as in etcd. Those of new pods appear after their processes have started.
pub const NAMES_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between two lookups of such a name.
pub const NAMES_PAUSE: Duration = Duration::from_secs(1);

/// Returns the addresses of a host.
pub type Resolve<'a> = &'a dyn Fn(&str) -> Result<Vec<IpAddr>, String>;

/// Why a member cannot be bootstrapped; the texts are etcd's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// `initial-cluster` contains an invalid URL.
    #[error("error setting up initial cluster: {0}")]
    Url(#[source] UrlError),
    /// `initial-cluster` does not contain this member.
    #[error("couldn't find local name {0:?} in the initial cluster configuration")]
    LocalNameMissing(String),
    /// The URLs of this member differ from the advertised ones.
    #[error(
        "--initial-cluster has {missing} but missing from --initial-advertise-peer-urls={advertised} ({reason})"
    )]
    NotAdvertised {
        /// The members' URLs.
        missing: String,
        /// The advertised URLs.
        advertised: String,
        /// The difference.
        reason: String,
    },
    /// An advertised URL of this member is missing.
    #[error(
        "--initial-advertise-peer-urls has {missing} but missing from --initial-cluster={cluster}"
    )]
    NotInCluster {
        /// The URLs.
        missing: String,
        /// This member's part of `initial-cluster`.
        cluster: String,
    },
    /// Two members have the same URL.
    #[error("initial cluster {0} has duplicate url")]
    DuplicateUrl(String),
    /// No members are configured.
    #[error("initial cluster unset and no discovery endpoints found")]
    Unset,
}

impl Config {
    /// Returns the members of `initial-cluster` by name, each with sorted URLs.
    pub fn initial_members(&self) -> Result<BTreeMap<String, Vec<Url>>, UrlError> {
        members_in(&self.cluster.initial)
    }

    /// Returns the members of a new cluster after checking them against this member. For a first start without
    /// discovery.
    ///
    /// May resolve names, so it must be called where blocking is allowed.
    pub fn bootstrap_members(&self) -> Result<BTreeMap<String, Vec<Url>>, BootstrapError> {
        let members = self.initial_members().map_err(BootstrapError::Url)?;
        let own = members
            .get(&self.name)
            .ok_or_else(|| BootstrapError::LocalNameMissing(self.name.clone()))?;
        // As in etcd, a member that joins has its URLs from `member add`.
        if self.cluster.state == ClusterState::New {
            self.check_advertised(own)?;
        }
        let printed = print_members(&members);
        let all: Vec<_> = members.values().flatten().collect();
        if all.iter().collect::<BTreeSet<_>>().len() < all.len() {
            return Err(BootstrapError::DuplicateUrl(printed));
        }
        if printed.is_empty() {
            return Err(BootstrapError::Unset);
        }
        Ok(members)
    }

    /// Checks that the URLs of this member in `initial-cluster` are the advertised ones, by text or by address.
    fn check_advertised(&self, own: &[Url]) -> Result<(), BootstrapError> {
        let mut advertised = self.urls.advertise_peer.clone();
        advertised.sort();
        let Err(reason) = equal(&advertised, own, &patient_resolver()) else { return Ok(()) };
        let missing_from = |from: &[Url], urls: &[Url]| -> Vec<String> {
            urls.iter().filter(|url| !from.contains(url)).map(ToString::to_string).collect()
        };
        let named = |url: String| format!("{}={url}", self.name);
        let missing = missing_from(&advertised, own);
        if !missing.is_empty() {
            let missing: Vec<_> = missing.into_iter().map(named).collect();
            return Err(BootstrapError::NotAdvertised {
                missing: missing.join(","),
                advertised: texts(&advertised).join(","),
                reason,
            });
        }
        let cluster: Vec<_> = advertised.iter().map(|url| named(url.to_string())).collect();
        Err(BootstrapError::NotInCluster {
            missing: missing_from(own, &advertised).join(","),
            cluster: cluster.join(","),
        })
    }
}

/// Parses members in the form of `initial-cluster`: by name, each with sorted URLs.
pub fn members_in(text: &str) -> Result<BTreeMap<String, Vec<Url>>, UrlError> {
    let mut members: BTreeMap<String, Vec<Url>> = BTreeMap::new();
    for entry in text.split(',').filter(|entry| !entry.is_empty()) {
        let (name, url) = entry.split_once('=').unwrap_or((entry, ""));
        members.entry(name.to_owned()).or_default().push(Url::parse(url)?);
    }
    for urls in members.values_mut() {
        urls.sort();
    }
    Ok(members)
}

/// Formats members as `name=url,…`, sorted.
pub fn print_members(members: &BTreeMap<String, Vec<Url>>) -> String {
    let mut pairs: Vec<_> = members
        .iter()
        .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
        .collect();
    pairs.sort();
    pairs.join(",")
}

/// Compares two lists, in any order, by text and then by the addresses of their hosts.
pub fn equal(advertised: &[Url], own: &[Url], resolve: Resolve<'_>) -> Result<(), String> {
    if advertised.len() != own.len() {
        return Err(format!("len({}) != len({})", list(advertised), list(own)));
    }
    let mut others: Vec<&Url> = own.iter().filter(|url| !advertised.contains(url)).collect();
    for one in advertised.iter().filter(|url| !own.contains(url)) {
        let same: Result<Vec<bool>, String> =
            others.iter().map(|other| is_same(one, other, resolve)).collect();
        let Some(at) = same?.iter().position(|is_same| *is_same) else {
            let other = others.first().map_or("", |other| other.as_str());
            return Err(format!("resolved urls: {:?} != {other:?}", one.as_str()));
        };
        others.remove(at);
    }
    others.first().map_or(Ok(()), |left| Err(format!("resolved urls: \"\" != {:?}", left.as_str())))
}

/// Returns whether two URLs with different texts lead to one listener. As in etcd, `localhost` counts only as a text.
fn is_same(one: &Url, other: &Url, resolve: Resolve<'_>) -> Result<bool, String> {
    let is_text = |url: &Url| url.is_unix() || url.host() == "localhost";
    if (one.scheme(), one.port()) != (other.scheme(), other.port())
        || is_text(one)
        || is_text(other)
    {
        return Ok(false);
    }
    let addresses = |url: &Url| {
        resolve(url.host()).map_err(|error| format!("failed to resolve {url}: {error}"))
    };
    let (one, other) = (addresses(one)?, addresses(other)?);
    Ok(one.iter().any(|address| other.contains(address)))
}

/// Returns a resolver that repeats failed lookups until [`NAMES_TIMEOUT`] from now. It blocks the calling thread.
pub fn patient_resolver() -> impl Fn(&str) -> Result<Vec<IpAddr>, String> {
    let deadline = Instant::now() + NAMES_TIMEOUT;
    move |host| loop {
        match client::dns::addresses_blocking(host) {
            Err(error) if Instant::now() < deadline => {
                tracing::warn!(host, %error, retry_interval = ?NAMES_PAUSE, "failed to resolve URL Host");
                std::thread::sleep(NAMES_PAUSE);
            }
            found => return found.map_err(|error| error.to_string()),
        }
    }
}

fn list(urls: &[Url]) -> String {
    let quoted: Vec<_> = urls.iter().map(|url| format!("{:?}", url.as_str())).collect();
    format!("[{}]", quoted.join(" "))
}
