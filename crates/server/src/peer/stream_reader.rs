//! The receiving end of a stream: this member requests it, and the peer sends its messages as an endless response
//! (`peer/protocol.md` §3, §6.5).

use std::collections::BTreeSet;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use node::Event;
use port::http::header_value;
use port::system::stall_timer::StallTimer;
use port::tls::CHECK_INTERVAL;
use rpc::api::errors::REPAIRING_PREFIX;

use super::codec::{Decoder, Kind, Malformed};
use super::connect;
use super::handshake::{self, TO};
use super::inbox::NodeInbox;
use super::pipeline::Settings;
use super::survey::report_removal;
use super::urls::Urls;
use crate::config::Url;
use crate::metrics::PeerStats;

/// Time between two attempts.
const REDIAL_INTERVAL: Duration = Duration::from_millis(100);

/// A stream that ends sooner is not taken as a sign that the peer's process ends: two processes with the same id keep
/// ending each other's streams.
const LIVED_MIN: Duration = Duration::from_secs(1);

/// Time before the next attempt after a peer has sent invalid data.
const MALFORMED_INTERVAL: Duration = Duration::from_secs(1);

/// Time before the next attempt after a peer has refused this member as removed. The member goes on
/// if that peer is of another history.
const REMOVED_INTERVAL: Duration = Duration::from_millis(500);

/// Attempts directly after a stream ended, and the time between them. While a process ends, its streams may be closed
/// before its listener is.
const PROBES_MAX: usize = 40;
const PROBE_INTERVAL: Duration = Duration::from_millis(5);

/// Time after which a silent peer is considered unreachable.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Distinct errors that are logged during one outage.
const KINDS_MAX: usize = 8;

/// Bytes of the response to a refused request.
const REFUSAL_BYTES_MAX: usize = 64 << 10;

/// One stream from one peer.
#[derive(Debug)]
pub struct StreamReader {
    /// The peer's id.
    pub peer: u64,
    /// This member's id.
    pub own: u64,
    /// Which of the two streams.
    pub kind: Kind,
    /// The peer's URLs.
    pub urls: Rc<Urls>,
    /// The settings of requests.
    pub settings: Rc<Settings>,
    /// Receives the messages.
    pub node_inbox: NodeInbox,
    /// The traffic counters of the peer.
    pub stats: Arc<PeerStats>,
}

/// Why a stream ended or did not start.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error("{0}")]
    Connection(#[from] io::Error),
    #[error("the peer was silent for {SILENCE_MAX:?}")]
    Silence,
    #[error("the peer sends what no member sends: {0}")]
    Malformed(#[from] Malformed),
    #[error("the peer ended the stream")]
    Closed,
    #[error("the peer answered {status}: {text}")]
    Refused { status: StatusCode, text: String },
    #[error("the peer has no usable URL")]
    NoUrl,
}

impl Ended {
    /// Returns whether the peer's side closed the stream, so its process may have ended.
    fn is_break(&self) -> bool {
        matches!(self, Self::Closed | Self::Connection(_))
    }

    /// Groups errors, each of which is logged once per outage. All connection errors are one kind.
    fn kind(&self) -> String {
        match self {
            Self::Connection(_) | Self::Silence | Self::Closed => String::new(),
            Self::Refused { status: StatusCode::SERVICE_UNAVAILABLE, .. } => "no data".to_owned(),
            Self::Malformed(_) | Self::Refused { .. } | Self::NoUrl => self.to_string(),
        }
    }

    /// Returns what the peer is doing, if it repairs itself.
    fn repair(&self) -> Option<&str> {
        let Self::Refused { text, .. } = self else { return None };
        text.strip_prefix(REPAIRING_PREFIX)
    }

    /// Returns whether nothing listens at the peer's address.
    fn is_refused_connection(&self) -> bool {
        matches!(self, Self::Connection(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }
}

/// Attempts since a stream ended, which show whether the peer's process has ended.
#[derive(Debug, Clone, Copy)]
struct Probes {
    made: usize,
    /// How many attempts in a row were refused because nothing listens there.
    refused: usize,
    /// Whether the next attempt follows immediately.
    is_urgent: bool,
}

impl Probes {
    /// Evaluates an attempt that has `ended`, after a stream that lasted for `lived` if there was one. Returns `None`
    /// when no further attempts are needed.
    fn after(before: Option<Self>, lived: Option<Duration>, ended: &Ended) -> Option<Self> {
        if let Some(lived) = lived {
            let first = Self { made: 0, refused: 0, is_urgent: true };
            return (ended.is_break() && lived >= LIVED_MIN).then_some(first);
        }
        let Self { made, refused, .. } = before.filter(|before| before.made < PROBES_MAX)?;
        let made = made + 1;
        if ended.is_refused_connection() {
            Some(Self { made, refused: refused + 1, is_urgent: true })
        } else {
            // The kernel accepted the connection for a process that is ending.
            ended.is_break().then_some(Self { made, refused: 0, is_urgent: false })
        }
    }
}

impl StreamReader {
    /// Requests the stream repeatedly. Runs as a task of the peer thread.
    pub async fn run(self) {
        // Each kind of error is logged once per outage.
        let mut logged = BTreeSet::new();
        let mut probes = None;
        loop {
            let url = self.urls.current();
            let mut up_since: Option<Instant> = None;
            let ended = match &url {
                Some(url) => self.once(url, &mut up_since).await,
                None => Ended::NoUrl,
            };
            let lived = up_since.map(|since| since.elapsed());
            self.node_inbox.set_repair(self.peer, ended.repair());
            if lived.is_some() {
                logged.clear();
            }
            // As in etcd, a peer that ends a stream counts as connected until it cannot be reached.
            if !matches!(ended, Ended::Closed) {
                self.node_inbox.down(self.peer, &ended);
            }
            if logged.len() < KINDS_MAX && logged.insert(ended.kind()) {
                tracing::warn!(
                    peer = format!("{:x}", self.peer),
                    stream = self.kind.path(),
                    error = %ended,
                    "lost TCP streaming connection with remote peer"
                );
                if matches!(&ended, Ended::Refused { text, .. } if text == handshake::INCOMPATIBLE_VERSION)
                {
                    tracing::warn!(
                        peer = format!("{:x}", self.peer),
                        url = url.as_ref().map(Url::as_str),
                        "this peer's release cannot run beside Quorate; from etcd 3.4, this member \
                         serves once a majority of the members has been moved"
                    );
                }
                if matches!(&ended, Ended::Refused { text, .. } if text == handshake::CLUSTER_MISMATCH)
                {
                    // Start scripts wait for this field.
                    tracing::warn!(
                        remote_peer_id = format!("{:x}", self.peer),
                        error = handshake::CLUSTER_MISMATCH,
                        "request sent was ignored by remote peer due to cluster ID mismatch"
                    );
                    self.node_inbox.send(Event::PeerOfOtherCluster { peer: self.peer }).await;
                }
            }
            if let Some(url) = url {
                if matches!(ended, Ended::Refused { status: StatusCode::GONE, .. }) {
                    report_removal(&self.settings.connector, &url, self.peer, &self.node_inbox)
                        .await;
                    tokio::time::sleep(REMOVED_INTERVAL).await;
                }
                self.urls.advance(&url);
            }
            probes = Probes::after(probes, lived, &ended);
            if probes.is_some_and(|probes| probes.refused == self.urls.len()) {
                // Nothing listens at any of its URLs.
                self.node_inbox.send(Event::PeerDisconnected { peer: self.peer }).await;
                probes = None;
            }
            match probes {
                Some(Probes { is_urgent: true, .. }) => {}
                Some(_) => tokio::time::sleep(PROBE_INTERVAL).await,
                None if matches!(ended, Ended::Malformed(_)) => {
                    tokio::time::sleep(MALFORMED_INTERVAL).await;
                }
                None => tokio::time::sleep(REDIAL_INTERVAL).await,
            }
        }
    }

    async fn once(&self, url: &Url, up_since: &mut Option<Instant>) -> Ended {
        let version = self.settings.connector.certificates_version(url);
        match self.open(url).await {
            Ok(body) => {
                *up_since = Some(Instant::now());
                self.node_inbox.up(self.peer);
                self.node_inbox.set_repair(self.peer, None);
                tracing::info!(
                    peer = format!("{:x}", self.peer),
                    stream = self.kind.path(),
                    "established TCP streaming connection with remote peer"
                );
                self.follow(url, version, body).await
            }
            Err(ended) => ended,
        }
    }

    async fn open(&self, url: &Url) -> Result<Incoming, Ended> {
        let path = format!("/raft/stream/{}/{}", self.kind.path(), handshake::hex(self.own));
        let mut headers = self.settings.introduction.clone();
        headers.insert(TO, header_value(&handshake::hex(self.peer)));
        let mut connection = self.settings.connector.open(url).await?;
        let request = connect::request(Method::GET, url, &path, headers, Bytes::new());
        let answer = connect::send(&mut connection, request, SILENCE_MAX).await?;
        let status = answer.status();
        let body = answer.into_body();
        if status == StatusCode::OK {
            return Ok(body);
        }
        let text = connect::collect(body, REFUSAL_BYTES_MAX, SILENCE_MAX).await?;
        let text = String::from_utf8_lossy(&text).trim_end().to_owned();
        Err(Ended::Refused { status, text })
    }

    /// Reads the stream until it ends. When this member's certificates have changed since `version`, another stream that uses
    /// them takes its place.
    async fn follow(&self, url: &Url, mut version: u64, mut body: Incoming) -> Ended {
        loop {
            let mut reading = pin!(self.read(body));
            tokio::select! {
                ended = &mut reading => return ended,
                () = self.certificates_changed(url, &mut version) => {}
            }
            let opening = async {
                self.open(url).await.inspect_err(|error| {
                    tracing::warn!(
                        peer = format!("{:x}", self.peer),
                        stream = self.kind.path(),
                        %error,
                        "cannot connect with changed TLS files; the open connection continues"
                    );
                })
            };
            // The peer ends the former stream when it has sent what waited for it.
            let (ended, next) = tokio::join!(reading, opening);
            let Ok(next) = next else { return ended };
            tracing::info!(
                peer = format!("{:x}", self.peer),
                stream = self.kind.path(),
                former = %ended,
                "renewed TCP streaming connection with remote peer, because TLS files have changed"
            );
            body = next;
        }
    }

    async fn certificates_changed(&self, url: &Url, version: &mut u64) {
        let before = *version;
        while *version == before {
            // The version is that of the last check, so this pause adds to the interval of checks.
            tokio::time::sleep(CHECK_INTERVAL / 10).await;
            *version = self.settings.connector.certificates_version(url);
        }
    }

    async fn read(&self, mut body: Incoming) -> Ended {
        let mut decoder = Decoder::new(self.kind, self.peer, self.own);
        let mut silence = StallTimer::new(SILENCE_MAX);
        loop {
            let data = match silence.wait(body.frame()).await {
                None => return Ended::Silence,
                Some(None) => return Ended::Closed,
                Some(Some(Err(error))) => return io::Error::other(error).into(),
                Some(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
            };
            self.node_inbox.up(self.peer);
            let bytes = data.len();
            let mut messages = Vec::new();
            let decoded = decoder.decode(data, &mut messages);
            let heartbeat_bytes = decoder.take_heartbeat_bytes();
            self.node_inbox.network().heartbeat_bytes(heartbeat_bytes as u64);
            self.stats.received(bytes.saturating_sub(heartbeat_bytes));
            self.stats.received_messages(&messages);
            if let Some(report) = decoder.take_report().map(Box::new) {
                self.node_inbox.report(self.peer, report).await;
            }
            self.node_inbox.step(messages).await;
            if let Err(malformed) = decoded {
                self.stats.receive_failed();
                return malformed.into();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Option<Duration> = Some(LIVED_MIN);

    fn connection(kind: io::ErrorKind) -> Ended {
        Ended::Connection(kind.into())
    }

    #[test]
    fn a_process_that_ends_is_probed_until_its_port_is_closed() {
        let refused = connection(io::ErrorKind::ConnectionRefused);
        let reset = connection(io::ErrorKind::ConnectionReset);
        let probes = Probes::after(None, LONG, &Ended::Closed);
        let probes = Probes::after(probes, None, &reset);
        assert!(probes.is_some_and(|probes| !probes.is_urgent && probes.refused == 0));
        let probes = Probes::after(probes, None, &refused);
        assert_eq!(probes.map(|probes| probes.refused), Some(1));
    }

    #[test]
    fn a_silent_or_refusing_peer_is_not_considered_ended() {
        let refused = connection(io::ErrorKind::ConnectionRefused);
        assert!(Probes::after(None, None, &refused).is_none());
        assert!(Probes::after(None, LONG, &Ended::Silence).is_none());
        let short = Some(LIVED_MIN / 2);
        assert!(Probes::after(None, short, &Ended::Closed).is_none(), "of two with one id");
        let probes = Probes::after(None, LONG, &Ended::Closed);
        let status = StatusCode::PRECONDITION_FAILED;
        let answer = Ended::Refused { status, text: String::new() };
        assert!(Probes::after(probes, None, &answer).is_none());
        let mut probes = probes;
        let mut made = 0;
        while probes.is_some() {
            probes = Probes::after(probes, None, &Ended::Closed);
            made += 1;
        }
        assert_eq!(made, PROBES_MAX + 1);
    }
}
