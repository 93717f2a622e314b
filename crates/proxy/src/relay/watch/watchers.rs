//! What a relayed stream needs to go on at another member: its watchers with their next revisions,
//! and its unanswered requests. It does no I/O.
//!
//! Watchers have the same IDs at each member as at the client, so responses pass unchanged.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    RangeRequest, ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest,
    WatchResponse,
};

use super::summary::Summary;

/// In a creation, lets the member choose the ID.
const ANY_ID: i64 = 0;
/// The ID in the response to a progress request.
const ALL_WATCHERS: i64 = -1;
/// The next revision of a compacted watcher, which keeps its ID until the client cancels it.
const NEVER: i64 = i64::MAX - 2;
/// How often a progress request is repeated at a new member, which ignores it while the resumed
/// watchers read history.
const PROGRESS_REPEATS_MAX: u8 = 20;

#[derive(Debug, Default)]
pub(super) struct Watchers {
    /// Those that the client knows. Boxed, because a node of the tree has room for eleven.
    by_id: BTreeMap<i64, Box<Watcher>>,
    unsent: VecDeque<Request>,
    /// Invariant: the member will answer the first one. Has no progress requests.
    unanswered: VecDeque<Request>,
    /// Where the search for a free ID begins.
    next_id: i64,
    /// Whether the member, which counts from 0, would choose IDs that the client has had before.
    chooses_ids: bool,
    awaits_progress: bool,
    /// Whether only the proxy has asked for progress since the client has got its last answer.
    hides_progress: bool,
    progress_repeats: u8,
    cluster_id: u64,
    /// The highest revision in any header.
    revision: i64,
    /// The value of `revision` when the stream was last resumed.
    resumed_at: i64,
}

#[derive(Debug)]
struct Watcher {
    request: WatchCreateRequest,
    /// The first revision whose events the client has not got.
    next: i64,
    /// Whether the client would resume before `next`, because it has not got some progress.
    has_hidden_progress: bool,
    /// The value of `next` when the watcher was last resumed.
    resumed_from: i64,
    created_at: i64,
}

#[derive(Debug)]
enum Request {
    Create(WatchCreateRequest),
    Resume(WatchCreateRequest),
    Cancel(i64),
    Progress,
    OwnProgress,
}

/// Who a response is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recipient {
    Client,
    Proxy,
}

/// Why a watcher was not resumed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NotResumed {
    /// The store has changed meanwhile. The next attempt names the revision.
    Changed,
    /// The member lags, or the cluster was restored.
    Behind,
    Refused,
}

impl Watchers {
    /// Returns whether a member has ever answered.
    pub(super) fn has_begun(&self) -> bool {
        self.revision > 0
    }

    /// Returns a get that needs the oldest revision of any watcher, and that watcher's permission.
    pub(super) fn oldest_read(&self) -> Option<RangeRequest> {
        let Watcher { request, next, .. } = &**self.by_id.values().min_by_key(|it| it.next)?;
        let key =
            if request.key.is_empty() { Bytes::from_static(b"\0") } else { request.key.clone() };
        Some(RangeRequest {
            key,
            revision: *next,
            serializable: true,
            count_only: true,
            ..RangeRequest::default()
        })
    }

    /// Returns the notifications that tell the client where to resume. Without one, the watcher of
    /// a quiet key would resume at its last event, which may be compacted.
    pub(super) fn hidden_progress(&self) -> impl Iterator<Item = WatchResponse> {
        // A notification for this ID would look like the progress of all watchers.
        let behind =
            self.by_id.iter().filter(|(id, it)| it.has_hidden_progress && **id != ALL_WATCHERS);
        behind.map(|(&watch_id, watcher)| {
            let (cluster_id, revision) = (self.cluster_id, watcher.next - 1);
            let header = ResponseHeader { cluster_id, revision, ..ResponseHeader::default() };
            WatchResponse { header: Some(header), watch_id, ..WatchResponse::default() }
        })
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Queues a request of the client.
    pub(super) fn push(&mut self, request: RequestUnion) {
        self.unsent.push_back(match request {
            RequestUnion::CreateRequest(create) => Request::Create(create),
            RequestUnion::CancelRequest(cancel) => Request::Cancel(cancel.watch_id),
            RequestUnion::ProgressRequest(_) => Request::Progress,
        });
    }

    /// Returns the next request for the member, which then counts as sent.
    pub(super) fn pop(&mut self) -> Option<RequestUnion> {
        let mut request = self.unsent.pop_front()?;
        if let Request::Create(create) = &mut request
            && create.watch_id == ANY_ID
            && self.chooses_ids
        {
            create.watch_id = self.free_id();
        }
        let sent = match &request {
            // Without notifications, the watcher of a quiet key would resume below a compaction.
            // But those of a watcher with ID -1 would look like the progress of all watchers.
            Request::Create(create) | Request::Resume(create) => {
                RequestUnion::CreateRequest(WatchCreateRequest {
                    progress_notify: create.progress_notify || create.watch_id != ALL_WATCHERS,
                    ..create.clone()
                })
            }
            Request::Cancel(id) => {
                RequestUnion::CancelRequest(WatchCancelRequest { watch_id: *id })
            }
            Request::Progress => {
                (self.awaits_progress, self.hides_progress) = (true, false);
                return Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            }
            Request::OwnProgress => {
                self.hides_progress = !self.awaits_progress;
                return Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            }
        };
        self.unanswered.push_back(request);
        self.drop_settled_cancels();
        Some(sent)
    }

    pub(super) fn may_repeat_progress(&self) -> bool {
        self.awaits_progress && self.progress_repeats > 0
    }

    /// Repeats the client's progress request, or else queues one of the proxy.
    ///
    /// A gRPC balancer ends a stream that carries nothing for a minute, and a member may fail at
    /// any time. The watcher of a quiet key must then resume above the last compaction.
    pub(super) fn ask_for_progress(&mut self) {
        if self.may_repeat_progress() {
            self.progress_repeats -= 1;
            self.unsent.push_back(Request::Progress);
        } else if !self.by_id.is_empty() {
            self.unsent.push_back(Request::OwnProgress);
        }
    }

    /// Queues all watchers for a new stream, and behind them the unanswered requests.
    ///
    /// A member reports no progress to a watcher that starts in the future. If the store stays at
    /// revision 7, a watcher that resumes from 8 would get none. So a watcher that has seen the
    /// latest known revision resumes without one, and the response has to show revision 7.
    pub(super) fn resume(&mut self) {
        let mut requests = VecDeque::new();
        for (id, watcher) in &mut self.by_id {
            watcher.resumed_from = watcher.next;
            let start_revision = if watcher.next - 1 == self.revision { 0 } else { watcher.next };
            // ID 0 cannot be asked for, but is the first that the member chooses.
            requests.push_back(Request::Resume(WatchCreateRequest {
                watch_id: *id,
                start_revision,
                ..watcher.request.clone()
            }));
        }
        let open = self.unanswered.drain(..).chain(self.unsent.drain(..));
        requests.extend(open.filter(|request| !matches!(request, Request::Resume(_))));
        self.unsent = requests;
        self.chooses_ids = self.next_id > 0;
        self.progress_repeats = PROGRESS_REPEATS_MAX;
        self.resumed_at = self.revision;
    }

    /// Takes a whole response, or its last fragment. One for the client counts as delivered.
    pub(super) fn receive(&mut self, response: &Summary) -> Result<Recipient, NotResumed> {
        self.revision = self.revision.max(response.revision);
        let recipient = if response.is_created {
            self.created(response)?
        } else if response.is_canceled && response.compact_revision == 0 {
            self.by_id.remove(&response.watch_id);
            Recipient::Client
        } else if let Some(watcher) = self.by_id.get_mut(&response.watch_id)
            && watcher.is_meant_by(response)
        {
            watcher.advance(response)
        } else if response.watch_id == ALL_WATCHERS {
            let recipient = if self.hides_progress { Recipient::Proxy } else { Recipient::Client };
            self.progressed(response.revision, recipient);
            recipient
        } else {
            Recipient::Proxy
        };
        self.drop_settled_cancels();
        Ok(recipient)
    }

    fn created(&mut self, response: &Summary) -> Result<Recipient, NotResumed> {
        match self.unanswered.pop_front() {
            Some(Request::Create(_)) if response.is_canceled => Ok(Recipient::Client),
            Some(Request::Create(request)) => {
                if request.watch_id == ANY_ID {
                    self.next_id = response.watch_id.saturating_add(1);
                }
                let created_at = response.revision;
                let next = match request.start_revision {
                    0 => created_at.saturating_add(1),
                    start => start.max(1),
                };
                let watcher = Watcher {
                    request,
                    next,
                    has_hidden_progress: false,
                    resumed_from: 0,
                    created_at,
                };
                self.by_id.insert(response.watch_id, Box::new(watcher));
                self.cluster_id = response.cluster_id;
                Ok(Recipient::Client)
            }
            Some(Request::Resume(request)) => self.resumed(&request, response),
            _ => Err(NotResumed::Refused),
        }
    }

    fn resumed(
        &self,
        request: &WatchCreateRequest,
        response: &Summary,
    ) -> Result<Recipient, NotResumed> {
        if response.cluster_id != self.cluster_id {
            Err(NotResumed::Refused)
        } else if response.revision < self.resumed_at {
            Err(NotResumed::Behind)
        } else if response.is_canceled || response.watch_id != request.watch_id {
            Err(NotResumed::Refused)
        } else if request.start_revision == 0 && response.revision > self.resumed_at {
            Err(NotResumed::Changed)
        } else {
            Ok(Recipient::Proxy)
        }
    }

    fn progressed(&mut self, revision: i64, recipient: Recipient) {
        self.awaits_progress = false;
        self.progress_repeats = 0;
        for watcher in self.by_id.values_mut() {
            // In etcd, a creation can overtake the response to an earlier progress request.
            if revision > watcher.created_at {
                watcher.pass(revision, recipient);
            }
        }
    }

    /// A member does not answer the cancellation of a watcher that it does not have.
    fn drop_settled_cancels(&mut self) {
        while let Some(Request::Cancel(id)) = self.unanswered.front()
            && !self.by_id.contains_key(id)
        {
            self.unanswered.pop_front();
        }
    }

    fn free_id(&mut self) -> i64 {
        loop {
            let id = self.next_id;
            self.next_id += 1;
            let asks_for_id = |it: &Request| matches!(it, Request::Create(it) if it.watch_id == id);
            if !self.by_id.contains_key(&id) && !self.unanswered.iter().any(asks_for_id) {
                return id;
            }
        }
    }
}

impl Watcher {
    /// A client may choose the ID -1, which the response to a progress request has too.
    fn is_meant_by(&self, response: &Summary) -> bool {
        response.watch_id != ALL_WATCHERS
            || response.last_event.is_some()
            || response.compact_revision != 0
            || self.request.progress_notify
    }

    /// Takes the progress up to `revision`, which is reported to `recipient`.
    fn pass(&mut self, revision: i64, recipient: Recipient) {
        if self.next <= revision {
            self.next = revision.saturating_add(1);
            self.has_hidden_progress = recipient == Recipient::Proxy;
        }
    }

    fn advance(&mut self, response: &Summary) -> Recipient {
        match response.last_event {
            // etcd reads the revision of its response after it has created a watcher, which may
            // therefore have started earlier.
            Some(last) if last < self.resumed_from => return Recipient::Proxy,
            Some(last) => self.next = last.saturating_add(1),
            None if response.compact_revision != 0 => self.next = NEVER,
            None => {
                if !self.request.progress_notify {
                    self.pass(response.revision, Recipient::Proxy);
                    return Recipient::Proxy;
                }
                self.pass(response.revision, Recipient::Client);
                return Recipient::Client;
            }
        }
        self.has_hidden_progress = false;
        Recipient::Client
    }
}
