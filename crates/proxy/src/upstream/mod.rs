//! The way to the cluster: all threads use one member at a time, and each has its own connections to it.

mod call;
mod check;
mod cluster;
mod connection;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use rpc::api::method::Method;
use rpc::api::status::{Code, Status};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

pub(crate) use call::{Call, Responses};
pub(crate) use check::{Checked, Consistency, NOT_IN_NAMESPACE};
pub(crate) use cluster::{Cluster, Departure, Member};
use connection::Connection;
pub(crate) use connection::{STREAM_WINDOW_BYTES, Sender};

use crate::merge::Merger;

/// Time to connect to a member.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before the proxy repeats something that has failed.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Time that a call waits for a member.
const MEMBER_WAIT_MAX: Duration = Duration::from_secs(5);

pub(crate) const NO_MEMBER: Status =
    Status::fixed(Code::Unavailable, "the proxy reaches no member; its log has the reason");
pub(crate) const MEMBER_LOST: Status =
    Status::fixed(Code::Unavailable, "the proxy has lost its connection to the member");

/// Traffic that has its own connections, so that it does not wait behind the bytes of the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Renewals and checks.
    Urgent,
    Feed,
    Gets,
    Lists,
    /// Reads that are served without a quorum.
    SerializableGets,
    SerializableLists,
    Writes,
    /// Calls that hash a password.
    Logins,
    /// Relayed watch streams.
    Watches,
    /// All other calls. Some wait for other clients.
    Other,
}

impl Lane {
    const COUNT: usize = Self::Other as usize + 1;
}

/// One thread's connections. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Upstream(Rc<Pools>);

#[derive(Debug)]
struct Pools {
    cluster: Arc<Cluster>,
    by_lane: [Pool; Lane::COUNT],
    checks: Merger<Consistency, Result<Checked, Status>>,
    key_checks: Merger<(), Result<bool, Status>>,
}

#[derive(Debug, Default)]
struct Pool {
    connections: RefCell<Vec<Rc<Connection>>>,
    /// The queue of the calls that need another connection. The first one opens it for all.
    connecting: Mutex<()>,
}

impl Upstream {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        let (by_lane, checks, key_checks) = Default::default();
        Self(Rc::new(Pools { cluster, by_lane, checks, key_checks }))
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.0.cluster
    }

    /// Begins a call. Waits some seconds if there is no member.
    pub(crate) async fn open(
        &self,
        lane: Lane,
        method: Method,
        sender: Sender<'_>,
    ) -> Result<Call, Status> {
        let pool = &self.0.by_lane[lane as usize];
        if let Some(call) = pool.open(method, sender) {
            return Ok(call);
        }
        let connected = async {
            let _first = pool.connecting.lock().await;
            loop {
                if let Some(call) = pool.open(method, sender) {
                    return call;
                }
                self.add_connection(pool, lane).await;
            }
        };
        Box::pin(timeout(MEMBER_WAIT_MAX, connected)).await.or(Err(NO_MEMBER))
    }

    /// Makes a unary call in the proxy's own name.
    pub(crate) async fn own_call<R: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<R, Status> {
        self.open(Lane::Urgent, method, Sender::Proxy).await?.exchange(request).await
    }

    /// Returns the result of a check that was sent after this call began.
    pub(crate) async fn check(&self, consistency: Consistency) -> Result<Checked, Status> {
        let send = async || {
            let call = self.open(Lane::Urgent, Method::Range, Sender::ANONYMOUS).await?;
            check::send(call, consistency).await.inspect(|checked| self.cluster().note(checked))
        };
        self.0.checks.run(consistency, send).await
    }

    /// Returns whether the member, at a moment after this call began, has hidden no key from clients without a user.
    pub(crate) async fn shows_every_key(&self) -> Result<bool, Status> {
        let send = async || {
            let call = self.open(Lane::Urgent, Method::InspectTimes, Sender::ANONYMOUS).await?;
            check::shows_every_key(call).await
        };
        self.0.key_checks.run((), send).await
    }

    async fn add_connection(&self, pool: &Pool, lane: Lane) {
        let member = self.cluster().member().await;
        // Boxed, so that the calls that only wait take little memory.
        match Box::pin(self.cluster().connect(&member, lane)).await {
            Ok(connection) => pool.connections.borrow_mut().push(connection),
            Err(error) => {
                tracing::warn!(endpoint = member.endpoint, %error, "could not open another connection to the member");
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

impl Pool {
    fn open(&self, method: Method, sender: Sender<'_>) -> Option<Call> {
        let mut connections = self.connections.borrow_mut();
        connections.retain(|connection| connection.is_usable());
        if connections.len() > 1 {
            connections.pop_if(|last| last.is_unused());
        }
        connections
            .iter()
            .filter(|connection| connection.has_room())
            .find_map(|connection| connection.open(method, sender))
    }
}
