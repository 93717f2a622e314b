//! The listeners for clients, which close while the member repairs itself.
//!
//! Balancers and resolvers choose a member by a successful connect. A member that accepted
//! connections and then dropped their requests would keep its share of the calls: Patroni then
//! demotes a healthy primary. So the port refuses, as that of an etcd that has exited.

use std::cell::RefCell;
use std::path::Path;

use port::listen::accept::Protocols;

use crate::config::{Config, Environment, Exit, RepairClientPort, Url};
use crate::listeners::{Bound, bind};

#[derive(Debug)]
pub(crate) struct ClientPort {
    addresses: Vec<(Url, Protocols)>,
    reuses_port: bool,
    /// Whether the port answers probes until the member has its data, and so never closes.
    pub(crate) serves_probes: bool,
    state: RefCell<State>,
}

#[derive(Debug, Default)]
enum State {
    #[default]
    Closed,
    Bound(Vec<Bound>),
    /// The member's acceptors own the listeners.
    HandedOut,
}

impl ClientPort {
    pub(crate) fn bind(
        addresses: Vec<(Url, Protocols)>,
        config: &Config,
        environment: &Environment,
    ) -> Result<Self, Exit> {
        let serves_probes = match config.cluster.repair_client_port {
            RepairClientPort::Open => true,
            RepairClientPort::Closed => false,
            // A failed liveness probe would restart the repair again and again.
            RepairClientPort::Auto => {
                config.urls.listen_metrics.is_empty() && is_in_pod(environment)
            }
        };
        let reuses_port = config.http.reuse_port;
        let port = Self { addresses, reuses_port, serves_probes, state: RefCell::default() };
        port.open()?;
        Ok(port)
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(*self.state.borrow(), State::Closed)
    }

    /// Binds the port if it is closed. Returns the listeners, unless they are handed out.
    pub(crate) fn open(&self) -> Result<Vec<Bound>, Exit> {
        match &*self.state.borrow() {
            State::Bound(listeners) => return Ok(listeners.clone()),
            State::HandedOut => return Ok(Vec::new()),
            State::Closed => {}
        }
        let mut listeners = Vec::new();
        for (url, protocols) in &self.addresses {
            listeners.push(bind(url, protocols.clone(), self.reuses_port)?);
        }
        self.state.replace(State::Bound(listeners.clone()));
        Ok(listeners)
    }

    /// Opens the port for good. Only the first call returns the listeners.
    pub(crate) fn hand_out(&self) -> Result<Vec<Bound>, Exit> {
        let listeners = self.open()?;
        self.state.replace(State::HandedOut);
        Ok(listeners)
    }

    /// Refuses connections until the next [`Self::open`].
    pub(crate) fn close(&self) {
        assert!(!self.serves_probes, "probes need the port");
        if matches!(*self.state.borrow(), State::Bound(_)) {
            self.state.replace(State::Closed);
            tracing::info!("the client port is closed until this member has its data");
        }
    }
}

/// A static pod lacks the variable if the kubelet knows no API server yet, but has the file.
fn is_in_pod(environment: &Environment) -> bool {
    environment.contains_key("KUBERNETES_SERVICE_HOST")
        || Path::new("/dev/termination-log").exists()
}
