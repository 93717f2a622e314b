//! Whether the client port serves (`docs/decisions/0019-sick-members.md`).
//!
//! Every client handles a member that works and one that is gone, but few handle one that answers and refuses. So a member
//! that cannot serve closes its connections, and answers only probes and requests for its state.
//! A member with a stalled disk is an exception, because it can still renew leases.

use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use rpc::api::method::Method;
use tokio::sync::Notify;

/// Time for the first request of a connection to a member that is down. The gateway recognizes such a member by it.
pub const REQUEST_WAIT: Duration = Duration::from_secs(1);

/// What clients find at the port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// They are served.
    Open,
    /// They wait, as at an etcd that has had no quorum since its start.
    Starting,
    /// Their connections close.
    Down,
    /// New connections are delayed, so that balancers prefer other members. Calls reach the services.
    Stalled,
}

impl Access {
    pub(crate) fn is_down(self) -> bool {
        matches!(self, Self::Down | Self::Stalled)
    }
}

/// The [`Access`] of all serving threads. It is open by default.
#[derive(Debug, Default)]
pub struct Gate {
    access: AtomicU8,
    changed: Notify,
    closing: Notify,
}

impl Gate {
    /// Creates a gate.
    pub const fn new(access: Access) -> Self {
        Self {
            access: AtomicU8::new(access as u8),
            changed: Notify::const_new(),
            closing: Notify::const_new(),
        }
    }

    /// Returns the access.
    pub fn access(&self) -> Access {
        [Access::Open, Access::Starting, Access::Down, Access::Stalled]
            [usize::from(self.access.load(Ordering::SeqCst))]
    }

    /// Changes the access for new and waiting requests.
    pub fn set(&self, access: Access) {
        if self.access.swap(access as u8, Ordering::SeqCst) != access as u8 {
            self.changed.notify_waiters();
        }
    }

    /// Closes all connections that are open now.
    pub fn close_connections(&self) {
        self.closing.notify_waiters();
    }

    /// Waits for the next call of [`Self::close_connections`].
    pub(crate) fn closing(&self) -> impl Future<Output = ()> {
        self.closing.notified()
    }

    /// Returns the access of a request for `path`.
    pub(crate) fn access_to(&self, path: &str) -> Access {
        match self.access() {
            // The services decide what a stalled member serves.
            Access::Open | Access::Stalled => Access::Open,
            _ if is_diagnosis(path) => Access::Open,
            access => access,
        }
    }

    /// Waits until the access is not `former`.
    pub(crate) async fn leaves(&self, former: Access) {
        loop {
            let changed = self.changed.notified();
            if self.access() != former {
                return;
            }
            changed.await;
        }
    }

    /// Waits until a new connection's `request` has arrived, or the gate is open.
    ///
    /// At a member that is down, the wait ends after [`REQUEST_WAIT`]. It fails if the access
    /// `closes` such a connection.
    pub(crate) async fn admit(
        &self,
        request: impl Future<Output = io::Result<()>>,
        closes: fn(Access) -> bool,
    ) -> io::Result<()> {
        let mut request = pin!(request);
        loop {
            let access = self.access();
            if access == Access::Open {
                return Ok(());
            }
            tokio::select! {
                biased;
                arrived = &mut request => return arrived,
                () = self.leaves(access) => {}
                () = tokio::time::sleep(REQUEST_WAIT), if access.is_down() => {
                    return if closes(access) { Err(down()) } else { Ok(()) };
                }
            }
        }
    }
}

/// Returns the error that closes a connection.
pub(crate) fn down() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the member is down for clients")
}

/// `/version` and the member lists of the HTTP APIs are no diagnosis: clients choose their member by them.
fn is_diagnosis(path: &str) -> bool {
    matches!(path, "/health" | "/metrics" | "/debug/vars" | "/v3/maintenance/status")
        || path.starts_with("/livez")
        || path.starts_with("/readyz")
        || Method::from_path(path).is_ok_and(Method::is_diagnosis)
}
