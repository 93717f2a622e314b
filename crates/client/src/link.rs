//! The connections of a client, one per endpoint.
//!
//! Each endpoint has a task that connects, waits until the connection is reported as broken, and connects again with
//! increasing pauses. A connection counts as open once its server has answered. Which one a call uses is left to `choice`.

mod choice;
mod preface;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::transport::Channel;

pub(crate) use self::choice::{HEAD_START, Need};
use self::preface::FirstByte;
use crate::connector::{Connector, Greeting};
use crate::endpoint::Endpoint;
use crate::error::innermost;
use crate::{Config, Error, tls};

/// Timeout of one attempt to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause after the first failed attempt. Each further one is longer by [`PAUSE_GROWTH`].
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(10);
const PAUSE_GROWTH: f64 = 1.6;
/// Members close connections that ping more often.
const KEEPALIVE_MIN: Duration = Duration::from_secs(10);
/// So large that only the windows of streams make a member wait, and unread streams hold up no others. `h2` also derives
/// from it how many small messages may be unread before it closes the connection: about two million.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// The connection to one endpoint, if it is open.
#[derive(Debug, Clone, Default)]
struct Slot {
    channel: Option<Channel>,
    /// A connection whose server has not answered yet.
    unanswered: Option<Channel>,
    /// The number of the connection, so that a late report of a broken one does not close its successor.
    generation: u64,
    /// Why the last attempt to connect failed, or the last probe on this connection.
    failure: Option<String>,
}

/// A connection that one call uses.
#[derive(Debug, Clone)]
pub(crate) struct Link {
    pub(crate) channel: Channel,
    /// Whether its member has passed a probe for a quorum.
    pub(crate) has_quorum: bool,
    index: usize,
    generation: u64,
}

/// All connections of a client, which are closed when it is dropped.
#[derive(Debug)]
pub(crate) struct Links {
    slots: Arc<watch::Sender<Vec<Slot>>>,
    /// The connection whose member has last shown a quorum, and when.
    trusted: Mutex<Option<(Link, Instant)>>,
    /// Whether each endpoint has accepted the client's certificate.
    greetings: Vec<watch::Receiver<Greeting>>,
    /// Aborts the tasks when dropped.
    _tasks: JoinSet<()>,
}

impl Links {
    /// Starts to connect to every endpoint of `config`.
    pub(crate) fn open(config: &Config) -> Result<Self, Error> {
        if config.endpoints.is_empty() {
            return Err(Error::NoEndpoint);
        }
        let tls = config.tls.as_ref().map(tls::client_config).transpose()?;
        let slots = Arc::new(watch::Sender::new(vec![Slot::default(); config.endpoints.len()]));
        let (mut tasks, mut greetings) = (JoinSet::new(), Vec::new());
        for (index, text) in config.endpoints.iter().enumerate() {
            let endpoint = Endpoint::parse(text)?;
            let connector = Connector::new(config, &endpoint, tls.as_ref())?;
            let transport = transport(config, &endpoint, connector.tls.is_some())?;
            greetings.push(connector.greeting.subscribe());
            tasks.spawn(keep_connected(index, transport, connector, Arc::clone(&slots)));
        }
        Ok(Self { slots, trusted: Mutex::default(), greetings, _tasks: tasks })
    }

    /// Waits for the connection to an endpoint.
    async fn at(&self, index: usize) -> Link {
        let mut changes = self.slots.subscribe();
        loop {
            let Slot { channel, generation, .. } = changes.borrow_and_update()[index].clone();
            if let Some(channel) = channel {
                return Link { channel, has_quorum: false, index, generation };
            }
            changes.changed().await.expect("the sender is in `self`");
        }
    }

    /// Like [`Self::at`], but after a moment it does not wait for the server's first byte. A member that serves no clients
    /// sends that only after a request.
    async fn unanswered_at(&self, index: usize) -> Link {
        loop {
            if let Ok(link) = tokio::time::timeout(HEAD_START, self.at(index)).await {
                return link;
            }
            let slot = self.slots.borrow()[index].clone();
            if let Some(channel) = slot.unanswered {
                return Link { channel, has_quorum: false, index, generation: slot.generation + 1 };
            }
        }
    }

    /// Records the result of a probe, or why a member has refused a call.
    pub(crate) fn note(&self, link: &Link, failure: Option<String>) {
        self.slots.send_if_modified(|slots| {
            let slot = &mut slots[link.index];
            if slot.generation == link.generation && slot.channel.is_some() {
                slot.failure = failure;
            }
            // No task waits for this.
            false
        });
    }

    /// Reports that `link` could not carry a call, so its endpoint is connected again.
    pub(crate) fn broken(&self, link: &Link) {
        self.slots.send_if_modified(|slots| {
            let slot = &mut slots[link.index];
            slot.generation == link.generation && slot.channel.take().is_some()
        });
    }

    /// Waits for the first connection, or for one failed attempt at each endpoint; returns why if all have failed.
    pub(crate) async fn first_failure(&self) -> Option<String> {
        let mut changes = self.slots.subscribe();
        let is_known = |slots: &Vec<Slot>| {
            slots.iter().any(|slot| slot.channel.is_some())
                || slots.iter().all(|slot| slot.failure.is_some())
        };
        let slots = changes.wait_for(is_known).await.ok()?;
        slots.iter().all(|slot| slot.channel.is_none()).then(|| slots.first()?.failure.clone())?
    }

    /// Returns for each endpoint why it has not served a call, as far as that is known.
    pub(crate) fn causes(&self) -> Vec<String> {
        let cause = |slot: &Slot| match (&slot.failure, &slot.channel) {
            (Some(failure), _) => failure.split(" (os error").next().unwrap_or_default().to_owned(),
            (None, None) => "no answer to a new connection".to_owned(),
            (None, Some(_)) => "connected, but no answer".to_owned(),
        };
        self.slots.borrow().iter().map(cause).collect()
    }

    /// Returns why a server has refused this client, if no other one is connected.
    pub(crate) fn refusal(&self) -> Option<String> {
        let is_connected = self.slots.borrow().iter().any(|slot| slot.channel.is_some());
        (0..self.greetings.len()).filter(|_| !is_connected).find_map(|index| self.refusal_at(index))
    }

    /// Returns why the server of `link` has refused its last connection, if it has.
    pub(crate) fn refusal_of(&self, link: &Link) -> Option<String> {
        self.refusal_at(link.index)
    }

    fn refusal_at(&self, index: usize) -> Option<String> {
        match &*self.greetings[index].borrow() {
            Greeting::Refused(text) => Some(text.clone()),
            Greeting::Awaited | Greeting::Received => None,
        }
    }
}

/// The gRPC configuration of one endpoint.
fn transport(
    config: &Config,
    endpoint: &Endpoint,
    secure: bool,
) -> Result<tonic::transport::Endpoint, Error> {
    let plain = endpoint.uri(false)?;
    let mut transport = tonic::transport::Endpoint::from(plain)
        .origin(endpoint.uri(secure)?)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .connect_timeout(CONNECT_TIMEOUT);
    if !config.keepalive_time.is_zero() {
        transport = transport
            .http2_keep_alive_interval(config.keepalive_time.max(KEEPALIVE_MIN))
            .keep_alive_timeout(config.keepalive_timeout)
            .keep_alive_while_idle(false);
    }
    Ok(transport)
}

async fn keep_connected(
    index: usize,
    transport: tonic::transport::Endpoint,
    connector: Connector,
    slots: Arc<watch::Sender<Vec<Slot>>>,
) {
    let mut changes = slots.subscribe();
    let mut pause = PAUSE_MIN;
    loop {
        let opened = |channel: &Channel| {
            slots.send_modify(|slots| slots[index].unanswered = Some(channel.clone()))
        };
        let connected = match connector.tls {
            Some(_) => connect_secured(&transport, &connector, opened).await,
            None => connect_plain(&transport, &connector, opened).await,
        };
        match connected {
            Ok(channel) => {
                pause = PAUSE_MIN;
                slots.send_modify(|slots| {
                    let generation = slots[index].generation + 1;
                    slots[index] = Slot { channel: Some(channel), generation, ..Slot::default() };
                });
                let broken = |slots: &Vec<Slot>| slots[index].channel.is_none();
                if changes.wait_for(broken).await.is_err() {
                    return;
                }
            }
            Err(failure) => {
                slots.send_modify(|slots| {
                    slots[index].unanswered = None;
                    slots[index].failure = Some(failure);
                });
                tokio::time::sleep(pause).await;
                pause = pause.mul_f64(PAUSE_GROWTH).min(PAUSE_MAX);
            }
        }
    }
}

/// Opens a connection with TLS and waits until the server has accepted this client, so that no call is lost on an endpoint
/// that refuses its certificate.
async fn connect_secured(
    transport: &tonic::transport::Endpoint,
    connector: &Connector,
    opened: impl FnOnce(&Channel),
) -> Result<Channel, String> {
    let (own, mut greeting) = (connector.clone(), connector.greeting.subscribe());
    let service = tower::service_fn(move |_: http::Uri| own.clone().connect());
    let channel =
        transport.connect_with_connector(service).await.map_err(|error| innermost(&error))?;
    opened(&channel);
    let first = greeting.wait_for(|greeting| *greeting != Greeting::Awaited);
    match tokio::time::timeout(CONNECT_TIMEOUT, first).await.ok().and_then(Result::ok).as_deref() {
        Some(Greeting::Received) => Ok(channel),
        Some(Greeting::Refused(text)) => Err(text.clone()),
        Some(Greeting::Awaited) | None => Err("no answer after the TLS handshake".to_owned()),
    }
}

/// Opens a connection without TLS and waits for the server's first byte.
async fn connect_plain(
    transport: &tonic::transport::Endpoint,
    connector: &Connector,
    opened: impl FnOnce(&Channel),
) -> Result<Channel, String> {
    let (own, (report, mut first)) = (connector.clone(), mpsc::channel(1));
    let service = tower::service_fn(move |_: http::Uri| {
        let (stream, report) = (own.clone().connect(), Some(report.clone()));
        async move {
            let (reader, writer) = tokio::io::split(stream.await?.into_inner());
            std::io::Result::Ok(TokioIo::new(tokio::io::join(FirstByte { reader, report }, writer)))
        }
    });
    let channel = transport.connect_with_connector(service).await.inspect(opened);
    // Without a connection, the service is gone and nothing is reported.
    match tokio::time::timeout(CONNECT_TIMEOUT, first.recv()).await {
        Ok(Some(first)) => preface::check(first)?,
        Ok(None) => {}
        Err(_elapsed) => return Err("the server accepts connections, but does not answer".into()),
    }
    channel.map_err(|error| innermost(&error))
}
