//! The first part of a start: reads the keys and certificates that the settings name.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use port::config::TlsInfo;
use port::tls::{ClientTls, Endpoint};

use crate::config::{Config, Environment, Exit, Feature};
use crate::dry_run::Run;
use crate::listeners::{Endpoints, certificates};
use crate::node_options;
use crate::peer::connect::Connector;
use crate::start::cluster::restore;
use crate::start::start_failed;

/// Time to connect to another member, in addition to the election timeout, as in etcd.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// What a process has before it takes a port or opens its data.
pub(crate) struct Prepared {
    pub(crate) backup: Option<backup::ship::Settings>,
    pub(crate) stores: Option<restore::Stores>,
    pub(crate) connector: Connector,
    pub(crate) endpoints: Endpoints,
}

impl Prepared {
    /// Contacts nobody. Only a real `run` generates certificates.
    pub(crate) fn new(config: &Config, environment: &Environment, run: Run) -> Result<Self, Exit> {
        let backup =
            config.backup.as_ref().map(|given| node_options::backup(config, given, environment));
        let backup = backup.transpose().map_err(start_failed)?;
        let stores = restore::Stores::open(config, environment).map_err(start_failed)?;
        let peer_urls: Vec<_> = config.urls.listen_peer.iter().collect();
        let peer_tls = certificates(config, Endpoint::Peer, &peer_urls, run)?;
        let connector = connector(config, peer_tls.as_ref().unwrap_or(&config.tls.peer))?;
        let endpoints = Endpoints::new(config, peer_tls.as_ref(), run)?;
        Ok(Self { backup, stores, connector, endpoints })
    }
}

/// Returns what opens connections to other members.
fn connector(config: &Config, peer_tls: &TlsInfo) -> Result<Connector, Exit> {
    // Members that are found by DNS may have certificates for its domain.
    let domain = config.cluster.discovery_srv.as_ref().map(|records| records.domain.as_str());
    let domain = domain.filter(|_domain| peer_tls.trusted_ca_file.is_none());
    let tls = ClientTls::new(peer_tls, &config.tls, domain).map_err(start_failed)?;
    let advertised = config.urls.advertise_peer.iter().filter_map(|url| url.host().parse().ok());
    let mut reachable = advertised.filter(|ip: &IpAddr| !ip.is_loopback() && !ip.is_unspecified());
    let local =
        reachable.next().filter(|_| config.features.is_enabled(Feature::SetMemberLocalAddr));
    let connector = Connector::new(Arc::new(tls), CONNECT_TIMEOUT + config.raft.election_timeout);
    Ok(connector.with_local_address(local))
}
