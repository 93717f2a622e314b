//! Watchers that resume elsewhere when their stream breaks. Each must get exactly its part of a member's history.

use std::collections::HashSet;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb::WatchCreateRequest;
use proto::mvccpb::Event;
use tokio::task::JoinSet;

use crate::api::Api;
use crate::grpc::{Connection, TIMEOUT};
use crate::watch::{self, Watch};

/// The watchers of each endpoint: their prefix, and after how many responses they move on, which makes them read history.
const KINDS: [(&str, usize); 3] = [("", usize::MAX), ("register/", usize::MAX), ("", 40)];
/// The key whose event ends all watchers.
const LAST_KEY: &str = "register/last";
const RESUME_PAUSE: Duration = Duration::from_millis(200);
const RESPONSES_PER_PROGRESS: usize = 16;

/// Running watchers.
pub(super) struct Watchers {
    member: Api,
    first_revision: i64,
    tasks: JoinSet<Result<Watcher>>,
}

/// What the watchers have seen together.
#[derive(Default)]
pub(super) struct Seen {
    pub(super) events: usize,
    /// How often a stream of a watcher that never moves on by itself was lost.
    pub(super) breaks: usize,
}

impl Watchers {
    /// Starts watchers of everything after the present revision of `member`.
    pub(super) async fn start(endpoints: &[Api], member: &Api) -> Result<Self> {
        let first_revision = member.get("any").await?.header.unwrap_or_default().revision + 1;
        let (endpoints, mut tasks) = (Rc::<[Api]>::from(endpoints), JoinSet::new());
        for number in 0..endpoints.len() {
            for kind in KINDS {
                let watcher = Watcher::new(kind, first_revision);
                tasks.spawn_local(watcher.work(Rc::clone(&endpoints), number));
            }
        }
        Ok(Self { member: member.clone(), first_revision, tasks })
    }

    /// Ends the watchers, whose endpoints have `namespace`, and checks their events.
    pub(super) async fn stop(self, namespace: &str) -> Result<Seen> {
        let last_revision = self.member.put(&format!("{namespace}{LAST_KEY}"), "").await?;
        let reader = Watcher::new(KINDS[0], self.first_revision).work([self.member].into(), 0);
        let history = tokio::time::timeout(TIMEOUT, reader).await.context("no history")??.events;
        let mut revisions: Vec<i64> = history.iter().map(revision).collect();
        revisions.dedup();
        let is_complete = revisions.into_iter().eq(self.first_revision..=last_revision);
        ensure!(is_complete, "the member's history does not have each revision in order");
        let changes: HashSet<_> =
            history.iter().map(|event| (revision(event), key(event))).collect();
        ensure!(changes.len() == history.len(), "the member's history has an event twice");
        let history: Vec<Event> =
            history.into_iter().filter_map(|event| within(namespace, event)).collect();
        let mut seen = Seen::default();
        let watchers = tokio::time::timeout(TIMEOUT, self.tasks.join_all());
        for watcher in watchers.await.context("a watcher does not get the last event")? {
            let Watcher { prefix, responses_max, events, breaks, .. } = watcher?;
            let mut expected =
                history.iter().filter(|event| key(event).starts_with(prefix.as_bytes()));
            for event in &events {
                let expected = expected.next();
                ensure!(Some(event) == expected, "a watcher got {event:?} instead of {expected:?}");
            }
            seen.events += events.len();
            seen.breaks += if responses_max == usize::MAX { breaks } else { 0 };
        }
        Ok(seen)
    }
}

struct Watcher {
    prefix: &'static str,
    responses_max: usize,
    next_revision: i64,
    events: Vec<Event>,
    breaks: usize,
}

impl Watcher {
    fn new((prefix, responses_max): (&'static str, usize), next_revision: i64) -> Self {
        Self { prefix, responses_max, next_revision, events: Vec::new(), breaks: 0 }
    }

    async fn work(mut self, endpoints: Rc<[Api]>, first: usize) -> Result<Self> {
        for endpoint in endpoints.iter().cycle().skip(first) {
            match self.watch(endpoint).await {
                Ok(true) => break,
                Ok(false) => {}
                Err(error) if watch::is_resumable(&error) => self.breaks += 1,
                Err(error) => return Err(error.context(format!("watching {}", endpoint.address))),
            }
            tokio::time::sleep(RESUME_PAUSE).await;
        }
        Ok(self)
    }

    /// Reads one stream. Returns whether it had the last event.
    async fn watch(&mut self, endpoint: &Api) -> Result<bool> {
        let connection = Connection::open_at(endpoint.address, None).await?;
        let connection = connection.with_token(endpoint.token.0.clone());
        let (start, range_end) = match self.prefix {
            "" => ("\0".into(), "\0".into()),
            prefix => (prefix.into(), format!("{prefix}~").into()),
        };
        let create = WatchCreateRequest {
            key: start,
            range_end,
            start_revision: self.next_revision,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        let mut watch = Watch::open(&connection, create).await?;
        for number in 0..self.responses_max {
            if number % RESPONSES_PER_PROGRESS == 0 {
                watch.request_progress()?;
            }
            let response = watch.next().await?;
            let lacking = response.events.iter().find(|event| lacks_previous(event));
            // etcd registers a watcher before it notes `prev_kv`, so the first events can lack it. Like Kubernetes,
            // the watcher then reads them again.
            if lacking.is_some() && endpoint.reaches_etcd {
                return Ok(false);
            }
            ensure!(lacking.is_none(), "no previous value in {lacking:?}");
            if response.events.is_empty() {
                let progress = response.header.unwrap_or_default().revision;
                self.next_revision = self.next_revision.max(progress + 1);
            }
            // The events of a revision come in one response.
            let next = self.next_revision;
            for event in response.events {
                self.next_revision = revision(&event) + 1;
                ensure!(revision(&event) >= next, "{event:?} after everything before {next}");
                let is_last = key(&event).ends_with(LAST_KEY.as_bytes());
                self.events.push(event);
                if is_last {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// Returns the event as clients of the namespace see it, if they do.
fn within(namespace: &str, mut event: Event) -> Option<Event> {
    for kv in event.kv.iter_mut().chain(&mut event.prev_kv) {
        kv.key = Bytes::copy_from_slice(kv.key.strip_prefix(namespace.as_bytes())?);
    }
    Some(event)
}

fn lacks_previous(event: &Event) -> bool {
    let is_creation = event.kv.as_ref().is_some_and(|kv| kv.create_revision == kv.mod_revision);
    !is_creation && event.prev_kv.is_none()
}

fn key(event: &Event) -> &[u8] {
    event.kv.as_ref().map_or(&[], |kv| &kv.key)
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
