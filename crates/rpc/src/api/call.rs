//! A request's sender: its connection, and what the metadata says.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use event_listener::Event;

use crate::budget::Budget;

/// Requests of one connection that may wait for the hash of a password. All calls of a client may
/// ask for a new token at once, and Go's client logs in for each stream. Each takes up to 30 KB.
const PASSWORDS_WAITING_MAX: usize = 2048;

/// The header in which a proxy names its client.
pub const FORWARDED_FOR: &str = "x-forwarded-for";
const CLAIM_BYTES_MAX: usize = 128;

/// The other end of a connection. By default a client on this machine, over a Unix domain socket.
#[derive(Debug, Clone, Default)]
pub struct Remote {
    /// `None` for a Unix domain socket.
    address: Option<SocketAddr>,
    common_name: Option<Arc<str>>,
    /// Whether that name counts as a user.
    names_user: bool,
    /// That of its certificate, in hexadecimal digits.
    pub serial: Option<Arc<str>>,
    /// Only a connection with a certificate has one.
    dismissal: Option<Arc<Dismissal>>,
}

/// The notice that a connection closes in a moment, because its certificate is no longer accepted.
#[derive(Debug, Default)]
struct Dismissal {
    is_given: AtomicBool,
    given: Event,
    open_writes: AtomicU32,
}

/// A write that has begun, and has no answer yet. A dismissed connection stays open for it.
#[derive(Debug)]
pub struct OpenWrite<'a>(&'a Dismissal);

impl Drop for OpenWrite<'_> {
    fn drop(&mut self) {
        self.0.open_writes.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Remote {
    /// A client over TCP.
    pub fn tcp(address: SocketAddr) -> Self {
        Self { address: Some(address), ..Self::default() }
    }

    /// Returns whether the client came over a Unix domain socket.
    pub fn is_unix(&self) -> bool {
        self.address.is_none()
    }

    /// Returns the client's IP address, the same on all listeners.
    pub fn ip(&self) -> Option<IpAddr> {
        self.address.map(|address| address.ip().to_canonical())
    }

    /// Adds the common name in the client's certificate, which was verified. With `names_user`, it counts as a user.
    pub fn with_common_name(self, common_name: Option<Arc<str>>, names_user: bool) -> Self {
        Self { common_name, names_user, ..self }
    }

    /// Returns that name, whether or not it counts as a user.
    pub fn certificate_name(&self) -> Option<&Arc<str>> {
        self.common_name.as_ref()
    }

    /// Lets [`Self::dismiss`] reach all later clones.
    pub fn dismissible(self) -> Self {
        Self { dismissal: Some(Arc::default()), ..self }
    }

    /// Tells the calls of the connection that it closes in a moment.
    pub fn dismiss(&self) {
        let dismissal = self.dismissal.as_ref().expect("the connection is dismissible");
        dismissal.is_given.store(true, Ordering::Release);
        dismissal.given.notify(usize::MAX);
    }

    /// Returns whether the connection must take no further request.
    pub fn is_dismissed(&self) -> bool {
        self.dismissal.as_ref().is_some_and(|it| it.is_given.load(Ordering::Acquire))
    }

    /// Notes a write, if the connection can be dismissed.
    pub fn open_write(&self) -> Option<OpenWrite<'_>> {
        let dismissal = self.dismissal.as_deref()?;
        dismissal.open_writes.fetch_add(1, Ordering::Relaxed);
        Some(OpenWrite(dismissal))
    }

    /// Returns whether there is an [`OpenWrite`].
    pub fn has_open_write(&self) -> bool {
        self.dismissal.as_ref().is_some_and(|it| it.open_writes.load(Ordering::Relaxed) > 0)
    }

    /// Waits until [`Self::is_dismissed`].
    pub async fn dismissed(&self) {
        let Some(dismissal) = &self.dismissal else { return std::future::pending().await };
        let given = dismissal.given.listen();
        if !self.is_dismissed() {
            given.await;
        }
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(address) => address.fmt(f),
            None => f.write_str("@"),
        }
    }
}

/// A client's connection, with its shares of the budgets that all connections have in common. Clones are the same one.
#[derive(Debug, Clone)]
pub struct Client(Arc<Shares>);

/// What few connections need is created at its first use.
#[derive(Debug)]
struct Shares {
    remote: Remote,
    requests: Budget,
    responses: Budget,
    /// Reserved while a password of this client is hashed: the clients of a busy member take turns.
    passwords: OnceLock<Budget>,
    /// The places of this client's requests that wait for their turn.
    password_queue: OnceLock<Budget>,
    short_reads: OnceLock<Budget>,
    lists: OnceLock<Budget>,
    ip_text: OnceLock<Bytes>,
    has_renewed_in_health: AtomicBool,
}

impl Client {
    /// Creates the client at `remote`, with memory for its requests and for responses to it.
    pub fn new(remote: Remote, requests: Budget, responses: Budget) -> Self {
        let (passwords, password_queue, short_reads, lists) = Default::default();
        Self(Arc::new(Shares {
            remote,
            requests,
            responses,
            passwords,
            password_queue,
            short_reads,
            lists,
            ip_text: OnceLock::new(),
            has_renewed_in_health: AtomicBool::new(false),
        }))
    }

    /// Notes whether the member is healthy at a renewal, and returns that for the one before.
    pub fn note_renewal(&self, is_healthy: bool) -> bool {
        self.0.has_renewed_in_health.swap(is_healthy, Ordering::Relaxed)
    }

    /// Distinguishes it from all other connections that exist now.
    pub fn id(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    /// Where the connection comes from.
    pub fn remote(&self) -> &Remote {
        &self.0.remote
    }

    /// Its IP address as text, which a proxy sends with each call.
    pub fn ip_text(&self) -> Option<Bytes> {
        let ip = self.remote().ip()?;
        Some(self.0.ip_text.get_or_init(|| ip.to_string().into()).clone())
    }

    /// Memory for requests that have not arrived completely, or have to wait.
    pub fn requests(&self) -> &Budget {
        &self.0.requests
    }

    /// Memory for responses until the client has read them.
    pub fn responses(&self) -> &Budget {
        &self.0.responses
    }

    /// Reserved by the request whose password is being hashed.
    pub fn passwords(&self) -> &Budget {
        self.0.passwords.get_or_init(|| Budget::new(1))
    }

    /// Reserved by each request that waits for [`Self::passwords`].
    pub fn password_queue(&self) -> &Budget {
        self.0.password_queue.get_or_init(|| Budget::new(PASSWORDS_WAITING_MAX))
    }

    /// Its share of the blocking threads of its serving thread.
    pub fn short_reads(&self) -> &OnceLock<Budget> {
        &self.0.short_reads
    }

    /// Its share of the threads for long work.
    pub fn lists(&self) -> &OnceLock<Budget> {
        &self.0.lists
    }
}

/// A client that shares its budgets with no other one.
impl Default for Client {
    fn default() -> Self {
        let budget = || Budget::fair(u32::MAX as usize);
        Self::new(Remote::default(), budget(), budget())
    }
}

/// The sender of a request.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    client: Client,
    requires_leader: bool,
    /// `None` if the client did not send it.
    api_version: Option<Box<str>>,
    /// `None` if the client did not send one.
    token: Option<Box<str>>,
    /// Whether the request was forwarded by a proxy or a browser, whose certificate says nothing about the client.
    is_forwarded: bool,
    /// Whether the request has come through the JSON gateway.
    uses_json: bool,
    claimed_address: Option<Arc<str>>,
}

impl Caller {
    /// Creates the sender of a request. `api_version` is the client's, if it sent one.
    pub fn new(client: Client, requires_leader: bool, api_version: Option<Box<str>>) -> Self {
        Self {
            client,
            requires_leader,
            api_version,
            token: None,
            is_forwarded: false,
            uses_json: false,
            claimed_address: None,
        }
    }

    /// Adds the auth token that the client has sent.
    pub fn with_token(self, token: Option<Box<str>>) -> Self {
        Self { token, ..self }
    }

    /// Marks the request as forwarded by a proxy or a browser.
    pub fn forwarded(self) -> Self {
        Self { is_forwarded: true, ..self }
    }

    /// Marks the request as one of the JSON gateway.
    pub fn with_json(self) -> Self {
        Self { uses_json: true, ..self }
    }

    /// Whether the request has come through the JSON gateway.
    pub fn uses_json(&self) -> bool {
        self.uses_json
    }

    /// Adds the last [`FORWARDED_FOR`] header. Each proxy appends to it, so its end is kept.
    pub fn claiming(self, header: Option<&[u8]>) -> Self {
        let end = header.map(|text| {
            String::from_utf8_lossy(&text[text.len().saturating_sub(CLAIM_BYTES_MAX)..])
        });
        Self { claimed_address: end.map(Arc::from), ..self }
    }

    /// For whom the sender says that it forwards the request. Nothing verifies that.
    pub fn claimed_address(&self) -> Option<&Arc<str>> {
        self.claimed_address.as_ref()
    }

    /// The auth token that the client has sent.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// The common name in the client's own certificate.
    pub fn common_name(&self) -> Option<&str> {
        let remote = self.remote();
        remote.common_name.as_deref().filter(|_| remote.names_user && !self.is_forwarded)
    }

    /// Whether the call must be refused while no leader is known.
    pub fn requires_leader(&self) -> bool {
        self.requires_leader
    }

    /// Where the call comes from.
    pub fn remote(&self) -> &Remote {
        &self.client.0.remote
    }

    /// The client that has sent the request.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Memory for responses to the client.
    pub fn responses(&self) -> &Budget {
        self.client.responses()
    }

    /// The client's version, if it has sent one.
    pub fn api_version(&self) -> Option<&str> {
        self.api_version.as_deref()
    }

    /// Returns whether the client is known to repeat refused calls and to resume its watches.
    ///
    /// etcd's Go client, ours and our proxy do. Other libraries state no API version.
    pub fn fails_over(&self) -> bool {
        self.api_version().is_some()
    }
}
