//! The newest revisions that have changed a key or prefix. It uses etcd's API; only times and authors come from the Inspect service.
//!
//! A watch reads forward. So the search goes back in windows that grow, and keeps the end of each.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use client::{Client, Watcher};
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};
use proto::quoratepb::TimesRequest;
use serde::{Deserialize, Serialize};

use super::Problem;
use super::author::{self, Author};
use super::calls::undo;
use super::cluster::Cluster;
use super::name::{Name, Revision};
use super::value::{Difference, Secrets};
use crate::session::range::range;

pub const REVISIONS_MAX: usize = 200;
/// Keys that are named for one revision.
const KEYS_NAMED: usize = 5;
const KEYS_MAX: usize = 10_000;
const WINDOW_GROWTH: i64 = 8;
/// Unless `--command-timeout` is given.
const WINDOW_TIMEOUT: Duration = Duration::from_secs(30);
const SILENT: &str = "the search has timed out. Raise --command-timeout, or name a member in --endpoints: etcd's proxy does not say where a history ends";
/// A member ignores a progress request while the watcher is behind.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Debug, Default, Clone, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Query {
    pub key: Name,
    pub is_prefix: bool,
    pub only_deletions: bool,
    /// The newest revision to look at; by default the current one.
    pub until: Option<Revision>,
    /// Only later revisions are looked at.
    pub after: Revision,
    pub limit: usize,
    /// Whether a revision has more than its first few keys.
    pub has_all_keys: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Page {
    /// The newest first.
    pub changes: Vec<Change>,
    pub until: Revision,
    /// The `until` of the next page, if there may be one.
    pub older: Option<Revision>,
    /// Where the history begins, if the search has come to a compaction.
    pub compacted: Option<Revision>,
    pub notes: Vec<String>,
}

/// When a revision was made, and by whom, as far as members know.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Origin {
    pub time_ms: Option<i64>,
    pub author: Option<Author>,
}

/// One revision.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Change {
    pub revision: Revision,
    #[serde(flatten)]
    pub origin: Origin,
    pub put: u64,
    pub deleted: u64,
    /// The first few.
    pub keys: Vec<Changed>,
}

#[derive(Debug, Serialize)]
pub struct Changed {
    pub key: Name,
    /// `created`, `updated` or `deleted`.
    pub action: &'static str,
    pub bytes: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub difference: Option<Difference>,
}

impl Cluster {
    /// After `search_time` no further window is begun, and the page says where it has stopped. The
    /// next page begins with a small window again, and each window reads on to the next match.
    pub async fn history(&self, query: &Query, search_time: Duration) -> Result<Page, Problem> {
        let ((client, serializable), started) = (self.data().await?, Instant::now());
        let (key, range_end) = range(query.key.0.clone(), None, query.is_prefix, false);
        let probe = RangeRequest {
            key: key.clone(),
            count_only: true,
            serializable,
            ..RangeRequest::default()
        };
        let current = client
            .with_timeout(self.context.command_timeout)
            .range(probe)
            .await?
            .header
            .unwrap_or_default()
            .revision;
        let filters =
            if query.only_deletions { vec![FilterType::Noput.into()] } else { Vec::new() };
        let watch = WatchCreateRequest { key, range_end, filters, ..WatchCreateRequest::default() };
        let (until, limit) = (
            query.until.map_or(current, |until| until.0.min(current)),
            query.limit.clamp(1, REVISIONS_MAX),
        );
        let mut page = Page {
            changes: Vec::new(),
            until: Revision(until),
            older: None,
            compacted: None,
            notes: Vec::new(),
        };
        // Revision 1 is the empty store.
        let (mut floor, mut last) = (query.after.0.saturating_add(1).max(2), until);
        while last >= floor
            && page.changes.len() < limit
            && (last == until || started.elapsed() < search_time)
        {
            let first = last
                .saturating_sub((until - last).max(32).saturating_mul(WINDOW_GROWTH))
                .max(floor);
            let window = window(
                &client,
                WatchCreateRequest { start_revision: first, ..watch.clone() },
                last,
                limit - page.changes.len(),
                if query.has_all_keys && limit == 1 { KEYS_MAX } else { KEYS_NAMED },
            );
            let timeout =
                if self.context.is_timeout_given { self.timeout() } else { WINDOW_TIMEOUT };
            match tokio::time::timeout(timeout, window)
                .await
                .map_err(|_elapsed| Problem(SILENT.to_owned()))??
            {
                Ok(changes) => {
                    page.changes.extend(changes.into_iter().rev());
                    last =
                        page.changes.get(limit - 1).map_or(first, |change| change.revision.0) - 1;
                }
                Err(compacted) => {
                    (floor, page.compacted) = (compacted.0.max(first + 1), Some(compacted))
                }
            }
        }
        page.older = (last >= floor).then_some(Revision(last));
        let (origins, notes) =
            self.origins(page.changes.iter().map(|change| change.revision.0).collect()).await;
        page.changes.iter_mut().zip(origins).for_each(|(change, origin)| change.origin = origin);
        page.notes.extend(notes);
        Ok(page)
    }

    /// Returns the origins of `revisions`, and why parts of them are missing.
    pub async fn origins(&self, revisions: Vec<i64>) -> (Vec<Origin>, Vec<String>) {
        let request = TimesRequest { revisions, time_ms: 0 };
        let (answers, missing) = self
            .ask_all(async |client| client.inspect_times(request.clone()).await)
            .await
            .unwrap_or_else(|why| (Vec::new(), vec![why.0]));
        // The first to apply a revision is the closest.
        let time = |place: usize| {
            answers
                .iter()
                .filter_map(|(_, times)| times.times_ms.get(place).copied())
                .filter(|time| *time > 0)
                .min()
        };
        let origin = |(place, revision): (usize, &i64)| Origin {
            time_ms: time(place),
            author: Author::find(&answers, *revision),
        };
        let origins: Vec<Origin> = request.revisions.iter().enumerate().map(origin).collect();
        let note = origins.iter().any(|origin| origin.time_ms.is_none()).then(|| {
            match answers.iter().map(|(_, times)| times.first_time_ms).min() {
                Some(first) => format!(
                    "Members know the times of revisions since {}, except while they were paused or cut off.",
                    crate::wording::time(first)
                ),
                None => {
                    format!("No member reports the times of revisions. {}.", missing.join("; "))
                }
            }
        });
        let lacks_author = origins.iter().any(|origin| origin.author.is_none());
        (
            origins,
            note.into_iter()
                .chain(lacks_author.then(|| author::why_unknown(&answers, &missing)))
                .collect(),
        )
    }

    /// Returns the revision at `time_ms`; `None` if no member knows it.
    pub async fn revision_at(&self, time_ms: i64) -> Option<Revision> {
        let (answers, _) = self
            .ask_all(async |client| {
                client.inspect_times(TimesRequest { revisions: Vec::new(), time_ms }).await
            })
            .await
            .ok()?;
        answers
            .iter()
            .map(|(_, times)| times.revision)
            .filter(|revision| *revision > 0)
            .max()
            .map(Revision)
    }

    /// Reads a key at `revision`, or with 0 as it is now.
    pub async fn version(
        &self,
        key: &Name,
        revision: i64,
    ) -> Result<Result<Option<KeyValue>, Compacted>, Problem> {
        let (client, serializable) = self.data().await?;
        let request =
            RangeRequest { key: key.0.clone(), revision, serializable, ..RangeRequest::default() };
        match Box::pin(client.with_timeout(self.context.command_timeout).range(request)).await {
            Err(error) if error.is_compacted() => Ok(Err(Compacted)),
            response => Ok(Ok(response?.kvs.pop())),
        }
    }

    /// Returns whether `revert` would skip a version, because its lease is gone.
    pub async fn has_lost_its_lease(&self, version: Option<&KeyValue>) -> bool {
        let Some(version) = version.filter(|version| version.lease != 0) else { return false };
        let Ok((client, _)) = self.data().await else { return false };
        let client = client.with_timeout(self.context.command_timeout);
        Box::pin(client.lease_time_to_live(version.lease, false)).await.is_ok_and(|it| it.ttl < 0)
    }

    /// Returns what `revision` has done to `key`.
    pub async fn difference(
        &self,
        secrets: &Secrets,
        key: &Name,
        Revision(revision): Revision,
    ) -> Result<Difference, Problem> {
        let after = self.version(key, revision).await??.map(|found| found.value);
        let Ok(before) = self.version(key, (revision - 1).max(1)).await? else {
            let difference = secrets.difference(key, None, after.as_deref());
            return Ok(Difference {
                note: after.and(difference.note).or(Some("The version before is compacted.")),
                ..difference
            });
        };
        let difference = secrets.difference(
            key,
            before.as_ref().map(|found| &found.value[..]),
            after.as_deref(),
        );
        let can_undo = after.is_none() && !self.has_lost_its_lease(before.as_ref()).await;
        Ok(Difference { undo: undo(&key.0, &[], revision).filter(|_| can_undo), ..difference })
    }
}

#[derive(Debug)]
pub struct Compacted;

impl From<Compacted> for Problem {
    fn from(_: Compacted) -> Self {
        Self("that revision is compacted; a continuous backup may still have it".to_owned())
    }
}

/// Returns the last `limit` changes of `watch` up to revision `last`, or the revision of a compaction that is in the way.
async fn window(
    client: &Client,
    watch: WatchCreateRequest,
    last: i64,
    limit: usize,
    keys_max: usize,
) -> Result<Result<VecDeque<Change>, Revision>, client::Error> {
    let stream = client.watch_stream(false);
    let (mut watcher, mut changes) = (stream.create(watch).await, VecDeque::new());
    loop {
        let Ok(response) = tokio::time::timeout(PROGRESS_INTERVAL, watcher.next()).await else {
            stream.request_progress().await;
            continue;
        };
        let response = response.ok_or(client::Error::StreamEnded)??;
        if response.compact_revision != 0 {
            return Ok(Err(Revision(response.compact_revision)));
        }
        if response.canceled {
            return Err(Watcher::cause(&response));
        }
        let revision = |event: &Event| event.kv.as_ref().map_or(0, |found| found.mod_revision);
        for events in response
            .events
            .chunk_by(|one, other| revision(one) == revision(other))
            .filter(|events| revision(&events[0]) <= last)
        {
            changes.push_back(Change::new(revision(&events[0]), events, keys_max));
            changes.drain(..changes.len().saturating_sub(limit));
        }
        if response
            .events
            .last()
            .map_or_else(|| response.header.unwrap_or_default().revision, revision)
            >= last
        {
            return Ok(Ok(changes));
        }
    }
}

impl Change {
    fn new(revision: i64, events: &[Event], keys_max: usize) -> Self {
        let deleted = events.iter().filter(|event| event.r#type() == EventType::Delete).count();
        let keys =
            events.iter().take(keys_max).filter_map(|event| event.kv.as_ref()).map(|found| {
                let action = match found.version {
                    0 => "deleted",
                    1 => "created",
                    _ => "updated",
                };
                Changed {
                    key: Name::of(&found.key),
                    action,
                    bytes: found.value.len(),
                    difference: None,
                }
            });
        Self {
            revision: Revision(revision),
            origin: Origin::default(),
            put: (events.len() - deleted) as u64,
            deleted: deleted as u64,
            keys: keys.collect(),
        }
    }
}
