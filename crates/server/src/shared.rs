//! What the threads of a member that run services share.

use std::sync::Arc;

use port::http::limits::Limits;
use port::system::drain::Draining;
use port::system::gate::Gate;
use process::spans::Spans;
use service::ThreadRole;

use crate::http::serving::Serving;
use crate::metrics::Metrics;
use crate::runtime::services::MemberAccess;

/// What the serving threads of a member share.
#[derive(Debug, Clone)]
pub(crate) struct Shared {
    /// Handles to the node and its state.
    pub member: MemberAccess,
    /// Limits on connections and their requests.
    pub limits: Arc<Limits>,
    /// Metrics.
    pub metrics: Arc<Metrics>,
    /// Distributed tracing, if it is enabled.
    pub spans: Option<Spans>,
    /// Whether clients are served.
    pub gate: Arc<Gate>,
    /// Begins when the member stops.
    pub draining: Draining,
}

impl Shared {
    /// Creates the services of thread number `number`, and connects them with the node.
    pub(crate) fn serving(self, number: u8) -> Serving {
        let services = self.member.services(number);
        self.member.connect(number, &services);
        services.start_tasks(ThreadRole::Clients);
        let Self { limits, metrics, spans, gate, draining, .. } = self;
        Serving { services, metrics, limits, spans, gate, draining }
    }
}
