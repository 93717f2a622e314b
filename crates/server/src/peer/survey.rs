//! Asks other processes for their view of the cluster: before a start, and when a running member meets unknown peers.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::header::HeaderName;
use http::{HeaderMap, Method};
use identity::{Answers, Identity, Profile, Surveyed, Unstarted, View};
use machine::membership::{Member, Membership};
use node::Event;
use parking_lot::Mutex;
use serde::Deserialize;
use service::Services;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::connect::{self, Connector};
use super::handshake::{self, CLUSTER_ID};
use super::http::DOWNGRADE_PATH;
use super::inbox::NodeInbox;
use super::repair::FIRST_START;
use crate::config::Url;

/// The header of the response to `/members` with the [`Profile`].
pub const PROFILE: HeaderName = HeaderName::from_static("x-quorate-profile");
/// The header with the [`identity::ShortLog`] of a member that waits for the other voters.
pub const SHORT_LOG: HeaderName = HeaderName::from_static("x-quorate-short-log");
/// The header with the [`Identity`] of a member that is about to be forced.
pub const FORCING: HeaderName = HeaderName::from_static("x-quorate-forcing");
/// The header with the [`Unstarted`] of a member that is restored or claimed. Release 0.11.0 takes
/// any [`FIRST_START`] for an empty member, and this header for silence.
pub const UNSTARTED: HeaderName = HeaderName::from_static("x-quorate-unstarted");

/// The least time for a response. etcd waits as long for each member before it founds a cluster.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Time for the lookup of a member's name before that.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: usize = 1 << 20;
const CALLERS_MAX: usize = 16;

/// The URLs of members that have tried to reach this one in vain.
#[derive(Debug, Default)]
pub struct Callers {
    urls: Mutex<BTreeMap<String, Identity>>,
    added: Notify,
}

impl Callers {
    /// Notes the sender of a request.
    pub fn add(&self, headers: &HeaderMap) {
        let Some(caller) = handshake::introduced(headers) else { return };
        let cluster = handshake::text(headers, &CLUSTER_ID).and_then(handshake::id).unwrap_or(0);
        let mut urls = self.urls.lock();
        for url in caller.urls.iter().map(ToString::to_string) {
            if urls.len() < CALLERS_MAX {
                urls.insert(url, Identity { member: caller.id, cluster });
            }
        }
        self.added.notify_one();
    }

    /// Waits until a member calls.
    pub async fn called(&self) {
        self.added.notified().await;
    }

    /// Returns those since the last call. Members keep calling, so none is missed for long.
    pub fn take(&self) -> BTreeMap<String, Identity> {
        std::mem::take(&mut self.urls.lock())
    }
}

/// Asks all `urls` at once.
pub async fn ask_all(
    connector: &Connector,
    urls: Vec<String>,
    election_timeout: Duration,
) -> Answers {
    let time = election_timeout.max(TIMEOUT_MIN);
    let answers = join_all(urls.iter().map(|url| ask(connector, url, time))).await;
    urls.into_iter().zip(answers.into_iter().map(Result::ok)).collect()
}

async fn ask(connector: &Connector, url: &str, time: Duration) -> io::Result<Surveyed> {
    let url = Url::parse(url).map_err(io::Error::other)?;
    timeout(LOOKUP_TIMEOUT, Box::pin(connect::route(&url))).await??;
    // One connection, so that all answers are those of one process.
    let mut connection = timeout(time, connector.open(&url)).await??;
    let mut get = async |path| {
        let request = connect::request(Method::GET, &url, path, HeaderMap::new(), Bytes::new());
        let (head, body) = connect::send(&mut connection, request, time).await?.into_parts();
        io::Result::Ok((
            head,
            timeout(time, connect::collect(body, ANSWER_BYTES_MAX, time)).await??,
        ))
    };
    let (head, body) = get("/members").await?;
    if head.headers.contains_key(FIRST_START) {
        return Ok(Surveyed::Unstarted(Unstarted::default()));
    }
    if let Some(peer) = head.headers.get(UNSTARTED) {
        return Ok(Surveyed::Unstarted(serde_json::from_slice(peer.as_bytes())?));
    }
    if let Some(log) = head.headers.get(SHORT_LOG) {
        return Ok(Surveyed::ShortLog(serde_json::from_slice(log.as_bytes())?));
    }
    if let Some(identity) = head.headers.get(FORCING) {
        return Ok(Surveyed::Forcing(serde_json::from_slice(identity.as_bytes())?));
    }
    let mut view = parse_view(&head.headers, &body)?;
    // etcd answers this path after a linearizable read, too.
    if !view.profile.is_leaderless
        && get(DOWNGRADE_PATH).await.is_ok_and(|(head, _)| head.status.is_success())
        && let Ok((head, body)) = get("/members").await
    {
        view = View { is_confirmed: true, ..parse_view(&head.headers, &body)? };
    }
    Ok(Surveyed::Member(Box::new(view)))
}

/// Tells the node that the peer `by` at `url` has refused it as removed.
///
/// The refusal is etcd's, and names no history, so this reads the peer's profile first. If that
/// fails, the next refusal has another try.
pub(super) async fn report_removal(connector: &Connector, url: &Url, by: u64, node: &NodeInbox) {
    let request = connect::request(Method::GET, url, "/members", HeaderMap::new(), Bytes::new());
    let asked =
        async { connect::send(&mut connector.open(url).await?, request, LOOKUP_TIMEOUT).await };
    match Box::pin(asked).await {
        Ok(response) if !response.status().is_server_error() => {
            let profile = parse_profile(response.headers());
            let (history, has_leader) = (profile.history, !profile.is_leaderless);
            node.send(Event::RemovedFromCluster { by, history, has_leader }).await;
        }
        _ => tracing::debug!(%url, "a peer reports this member's removal, but not its timeline"),
    }
}

/// Parses the response to `/members`.
pub fn parse_view(headers: &HeaderMap, body: &[u8]) -> io::Result<View> {
    let cluster = handshake::text(headers, &CLUSTER_ID).and_then(handshake::id);
    Ok(View {
        cluster: cluster.ok_or_else(|| io::Error::other("it has no cluster ID"))?,
        members: Membership::of(parse_members(body)?),
        is_confirmed: false,
        profile: parse_profile(headers),
    })
}

fn parse_profile(headers: &HeaderMap) -> Profile {
    let profile = headers.get(PROFILE).and_then(|it| serde_json::from_slice(it.as_bytes()).ok());
    profile.unwrap_or_default()
}

/// Parses the body of that response.
pub fn parse_members(body: &[u8]) -> io::Result<Vec<Member>> {
    #[derive(Deserialize)]
    struct Listed {
        id: u64,
        name: Option<String>,
        #[serde(rename = "peerURLs")]
        peer_urls: Option<Vec<String>>,
        #[serde(rename = "clientURLs")]
        client_urls: Option<Vec<String>>,
        #[serde(default, rename = "isLearner")]
        is_learner: bool,
    }
    let member = |listed: Listed| Member {
        id: listed.id,
        name: listed.name.unwrap_or_default(),
        peer_urls: listed.peer_urls.unwrap_or_default(),
        client_urls: listed.client_urls.unwrap_or_default(),
        is_learner: listed.is_learner,
    };
    Ok(serde_json::from_slice::<Vec<Listed>>(body)?.into_iter().map(member).collect())
}

/// Keeps asking those who may know that this member was left behind. In a healthy cluster there are none.
pub(super) async fn watch(connector: Connector, services: Services, callers: Rc<Callers>) {
    let election_timeout = services.options().election_timeout;
    loop {
        let suspects = services.suspects();
        let urls = suspects.iter().flatten().cloned().chain(callers.take().into_keys()).collect();
        let answers = ask_all(&connector, urls, election_timeout).await;
        let is_idle = answers.is_empty() && suspects.is_none();
        let views: Vec<View> =
            answers.values().flatten().filter_map(Surveyed::view).cloned().collect();
        services.compare_with(&views).await;
        if is_idle {
            callers.called().await;
        } else {
            sleep(election_timeout / 2).await;
        }
    }
}
