//! Finds the members of a new cluster by DNS SRV records (`--discovery-srv`) or through another cluster, where members
//! register (`--discovery-endpoints`).
//!
//! The result is an `initial-cluster`, as if it had been configured. Not used by a member that has data.

use std::io;

use machine::membership::initial_member_id;

use super::block_on;
use crate::config::{BootstrapError, ClusterState, Config, Exit, members_in, print_members, texts};

mod registry;
mod srv;

pub use registry::Refused;

/// Why members were not found. The texts are etcd's.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The SRV records are missing or do not match.
    #[error("error setting up initial cluster: {0}")]
    Srv(#[from] srv::SrvError),
    /// The other cluster refuses or fails.
    #[error("failed to join discovery cluster ({0})")]
    Registry(#[from] Refused),
    /// The result is not a valid `initial-cluster`.
    #[error("discovery cluster {0} has duplicate url")]
    DuplicateUrl(String),
    /// The flags are inconsistent.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The error was logged already.
    #[error("discovery URL should not be set when joining existing initial cluster")]
    Existing,
    /// Without the other members, this one would found a cluster of its own.
    #[error(
        "v2 discovery (--discovery) is not supported: name the members with --initial-cluster, or find them with \
         --discovery-endpoints or --discovery-srv"
    )]
    V2,
    /// The runtime could not be created.
    #[error("cannot ask for members: {0}")]
    Runtime(#[source] io::Error),
}

impl DiscoveryError {
    /// Converts the error to the process's exit, with etcd's text and advice.
    pub fn into_exit(self, config: &Config) -> Exit {
        let text = self.to_string();
        match (self, &config.cluster.discovery) {
            (Self::Registry(refused), Some(discovery)) => {
                let remedy = refused.remedy(&discovery.token);
                Exit::discovery_refused(discovery, text, remedy)
            }
            _ => Exit::start_failed(text),
        }
    }
}

/// Makes the checks that need no network. Returns the settings with which the discovery begins, or
/// `None` if there is no discovery.
pub(crate) fn prepare(config: &Config) -> Result<Option<Config>, DiscoveryError> {
    if config.cluster.asks_for_v2_discovery {
        return Err(DiscoveryError::V2);
    }
    let mut resolved = config.clone();
    if config.cluster.discovery.is_none() && config.cluster.discovery_srv.is_none() {
        return Ok(None);
    }
    if let Some(discovery) = &config.cluster.discovery {
        resolved.cluster.token.clone_from(&discovery.token);
        resolved.cluster.initial = own_part(config);
        // Returns a configuration with this member only, the first to be found.
        resolved.bootstrap_members()?;
        if config.cluster.state == ClusterState::Existing {
            return Err(DiscoveryError::Existing);
        }
    }
    Ok(Some(resolved))
}

/// Returns the configuration with the members that were found, or the same one if no discovery is configured. Blocks
/// until all members are there.
pub fn resolved(config: &Config) -> Result<Config, DiscoveryError> {
    let Some(mut resolved) = prepare(config)? else { return Ok(config.clone()) };
    if let Some(discovery) = &config.cluster.discovery {
        let urls: Vec<String> =
            texts(&config.urls.advertise_peer).into_iter().map(str::to_owned).collect();
        let id = initial_member_id(&urls, &discovery.token);
        tracing::info!("Bootstrapping cluster using v3 discovery.");
        let own = registry::Own { id, members: &resolved.cluster.initial };
        let found =
            block_on(registry::join(discovery, &own)).map_err(DiscoveryError::Runtime)??;
        let members = members_in(&found).map_err(|_invalid| Refused::InvalidUrl)?;
        let mut urls: Vec<_> = members.values().flatten().collect();
        let count = urls.len();
        urls.sort();
        urls.dedup();
        if urls.len() < count {
            return Err(DiscoveryError::DuplicateUrl(print_members(&members)));
        }
        resolved.cluster.initial = found;
    } else if let Some(records) = &config.cluster.discovery_srv {
        resolved.cluster.initial =
            block_on(srv::members(config, records)).map_err(DiscoveryError::Runtime)??;
    }
    Ok(resolved)
}

/// Returns this member in the form of `initial-cluster`.
fn own_part(config: &Config) -> String {
    let urls = config.urls.advertise_peer.clone();
    print_members(&[(config.name.clone(), urls)].into())
}
