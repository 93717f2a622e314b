//! The client's side of a watch stream.
//!
//! A client knows how far each of its watchers has come, and resumes them on another stream when its member is gone. Some
//! ids are chosen by the member; others are used again as soon as the client has canceled their watcher, before the member
//! has confirmed that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use machine::watch::NO_WATCH;
use prost::Message as _;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};

use super::connection::Connection;
use crate::check::{Fate, Violation, Watched};
use crate::model::Model;
use crate::rng::Rng;
use crate::workload::{Workload, everything};

/// Maximum number of watchers of a stream.
const WATCHERS_MAX: usize = 3;

/// Ids that clients choose. Members choose smaller ones.
const OWN_IDS: std::ops::Range<i64> = 1000..1004;

/// A client with one watch stream at a time.
#[derive(Debug, Default)]
pub struct WatchClient {
    connection: Connection,
    /// Watchers that are requested, in order, with their ids if the client has chosen one.
    requested: VecDeque<(i64, Watched)>,
    watchers: BTreeMap<i64, Watched>,
    /// Watchers whose cancellation is requested.
    canceled: BTreeSet<i64>,
    /// Number of events received.
    pub events: u64,
}

impl WatchClient {
    /// Continues on a new stream.
    pub fn resume(&mut self, connection: Connection, rng: &mut Rng) {
        self.connection = connection;
        let watchers = std::mem::take(&mut self.watchers);
        let canceled = std::mem::take(&mut self.canceled);
        let requested = std::mem::take(&mut self.requested).into_iter();
        let active = watchers.into_iter().filter(|(id, _)| !canceled.contains(id));
        for (_, watched) in active.chain(requested) {
            self.create(watched.resume(), rng);
        }
    }

    /// Begins to watch everything from revision `from` on.
    pub fn watch_everything(&mut self, connection: Connection, from: i64) {
        self.connection = connection;
        let everything = everything();
        let request = WatchCreateRequest {
            key: everything.key,
            range_end: everything.range_end,
            start_revision: from,
            prev_kv: true,
            ..Default::default()
        };
        self.requested.push_back((0, Watched::new(&request)));
        self.send(RequestUnion::CreateRequest(request));
    }

    /// Returns the stream.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Returns whether a watcher has not got all revisions up to `revision`.
    pub fn is_behind(&self, revision: i64) -> bool {
        self.watchers.values().any(|watched| watched.is_behind(revision))
    }

    fn send(&self, request: RequestUnion) {
        let message = WatchRequest { request_union: Some(request) };
        self.connection.request(message.encode_to_vec().into());
    }

    fn create(&mut self, mut request: WatchCreateRequest, rng: &mut Rng) {
        let is_free = |id: &i64| {
            let is_active = self.watchers.contains_key(id) && !self.canceled.contains(id);
            !is_active && self.requested.iter().all(|(requested, _)| requested != id)
        };
        let free: Vec<i64> = OWN_IDS.filter(is_free).collect();
        request.watch_id = if free.is_empty() || rng.chance(30) { 0 } else { rng.pick(&free) };
        self.requested.push_back((request.watch_id, Watched::new(&request)));
        self.send(RequestUnion::CreateRequest(request));
    }

    fn cancel(&mut self, watch_id: i64) {
        if self.canceled.insert(watch_id) {
            self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        }
    }

    /// Sends a random request.
    pub fn request(&mut self, workload: &mut Workload, rng: &mut Rng, model: &Model) {
        let active = self.watchers.keys().filter(|id| !self.canceled.contains(id));
        let active: Vec<i64> = active.copied().collect();
        match rng.below(6) {
            0 => self.send(RequestUnion::ProgressRequest(WatchProgressRequest {})),
            1 | 2 if !active.is_empty() => self.cancel(rng.pick(&active)),
            _ if active.len() + self.requested.len() < WATCHERS_MAX => {
                let (key, range_end) = workload.span();
                let filters = match rng.below(8) {
                    0 => vec![FilterType::Noput as i32],
                    1 => vec![FilterType::Nodelete as i32],
                    _ => Vec::new(),
                };
                let request = WatchCreateRequest {
                    key,
                    range_end,
                    start_revision: workload.revision(model),
                    prev_kv: rng.chance(40),
                    progress_notify: rng.chance(40),
                    filters,
                    ..Default::default()
                };
                self.create(request, rng);
            }
            _ => {}
        }
    }

    /// Reads and checks up to `max` responses. Returns how many there were.
    pub fn read(&mut self, max: usize, rng: &mut Rng, model: &Model) -> Result<usize, Violation> {
        for count in 0..max {
            let Some(message) = self.connection.next_response() else { return Ok(count) };
            self.receive(message, rng, model)?;
        }
        Ok(max)
    }

    fn receive(&mut self, message: Bytes, rng: &mut Rng, model: &Model) -> Result<(), Violation> {
        let response = WatchResponse::decode(message)
            .map_err(|error| Violation(format!("a watch response does not decode: {error}")))?;
        let id = response.watch_id;
        self.events += response.events.len() as u64;
        if response.created {
            return self.created(&response, model);
        }
        if id == NO_WATCH {
            let mut watchers = self.watchers.values_mut();
            return watchers.try_for_each(|watched| watched.receive(&response, model).map(drop));
        }
        let Some(watched) = self.watchers.get_mut(&id) else {
            // A watcher that was canceled by both sides.
            let is_known = response.canceled && self.canceled.remove(&id);
            return if is_known {
                Ok(())
            } else {
                Err(Violation(format!("watcher {id} is unknown, but gets {response:?}")))
            };
        };
        let fate = watched
            .receive(&response, model)
            .map_err(|violation| Violation(format!("watcher {id}, {watched:?}: {violation}")))?;
        match fate {
            Fate::Watching => {}
            Fate::Canceled => {
                self.watchers.remove(&id);
                if !self.canceled.remove(&id) {
                    return Err(Violation(format!("watcher {id} is canceled for no reason")));
                }
            }
            Fate::Compacted(revision) => {
                let mut request = watched.resume();
                request.start_revision = revision;
                self.watchers.remove(&id);
                // The member keeps the id in use until the client cancels the watcher, too.
                if !self.canceled.contains(&id) {
                    self.cancel(id);
                    self.create(request, rng);
                }
            }
        }
        Ok(())
    }

    fn created(&mut self, response: &WatchResponse, model: &Model) -> Result<(), Violation> {
        let Some((asked, mut watched)) = self.requested.pop_front() else {
            return Err(Violation(format!("a watcher nobody asked for: {response:?}")));
        };
        watched.receive(response, model)?;
        let id = response.watch_id;
        let is_right = if asked == 0 { !OWN_IDS.contains(&id) } else { id == asked };
        if !is_right || self.watchers.insert(id, watched).is_some() {
            return Err(Violation(format!("a watcher gets id {id}, asked for was {asked}")));
        }
        Ok(())
    }

    /// Checks that all watchers have received everything up to `revision`.
    pub fn has_all(&mut self, revision: i64, model: &Model) -> Result<(), Violation> {
        if !self.requested.is_empty() {
            return Err(Violation(format!("watchers are not created: {:?}", self.requested)));
        }
        let mut active = self.watchers.iter_mut().filter(|(id, _)| !self.canceled.contains(id));
        active.try_for_each(|(_, watched)| watched.progress(revision, model))
    }
}
