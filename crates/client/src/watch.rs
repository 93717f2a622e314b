//! Watchers that survive lost connections.
//!
//! All watchers of a [`WatchStream`] share one call. When it breaks or its member falls behind the others, they are created
//! again in their order, each from the revision after its last response. A watcher ends when the server cancels it; all end
//! after a permanent error. A slow reader pauses the call if it is the only one. Otherwise its watcher is canceled,
//! and created again when the reader has caught up. So memory stays bounded, and the other watchers go on.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};

use crate::client::Leader;
use crate::error::{COMPACTED, FUTURE_REVISION};
use crate::link::{Link, Need};
use crate::{Client, Error};

/// Responses that wait for the reader of one watcher.
const RESPONSES_MAX: usize = 16;
/// How long a watcher whose queue is full may hold up the others.
const READER_TIMEOUT: Duration = Duration::from_millis(20);
/// Requests that wait for the call.
const REQUESTS_MAX: usize = 16;
/// The watch id of responses to all watchers.
const EVERYONE: i64 = -1;
/// The pauses before the call is repeated.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// How much slower than another member that of the call may be. A short stall must not move a watcher: if its last event has
/// been compacted, it cannot be created again.
const HEAD_START: Duration = Duration::from_secs(3);

/// A call with any number of watchers. It ends when the stream and its watchers are dropped.
#[derive(Debug, Clone)]
pub struct WatchStream {
    orders: mpsc::Sender<Order>,
    dial_timeout: Duration,
}

/// The responses of one watcher.
#[derive(Debug)]
pub struct Watcher {
    responses: mpsc::Receiver<Result<WatchResponse, Error>>,
    is_created: watch::Receiver<bool>,
    /// Keeps the call alive.
    _stream: WatchStream,
}

#[derive(Debug)]
enum Order {
    Create(Box<Subscription>),
    Progress,
}

/// The next range of a watcher, and the channel for its responses.
#[derive(Debug)]
struct Subscription {
    request: WatchCreateRequest,
    responses: mpsc::Sender<Result<WatchResponse, Error>>,
    is_created: watch::Sender<bool>,
    /// The ID that the reader sees, once the watcher has been paused.
    shown_id: Option<i64>,
}

impl Subscription {
    /// Sends the last response, without making other watchers wait for this reader.
    fn end(self, last: Result<WatchResponse, Error>) {
        let Self { responses, shown_id, .. } = self;
        let last =
            last.map(|last| WatchResponse { watch_id: shown_id.unwrap_or(last.watch_id), ..last });
        // Fails if the reader is gone.
        tokio::spawn(async move { drop(responses.send(last).await) });
    }

    /// Delivers `pending`, and has the watcher created again once its reader has taken everything.
    async fn resume(self, pending: WatchResponse, orders: mpsc::WeakSender<Order>) {
        if self.responses.send(Ok(pending)).await.is_err()
            || self.responses.reserve_many(RESPONSES_MAX).await.is_err()
        {
            return;
        }
        let Some(orders) = orders.upgrade() else { return };
        match orders.reserve().await {
            Ok(place) => place.send(Order::Create(Box::new(self))),
            Err(_ended) => self.end(Err(Error::StreamEnded)),
        }
    }
}

impl Client {
    /// Creates a stream for watchers. Its member must have a leader if `require_leader`.
    pub fn watch_stream(&self, require_leader: bool) -> WatchStream {
        let (sender, orders) = mpsc::channel(REQUESTS_MAX);
        let leader = if require_leader { Leader::Required } else { Leader::Optional };
        let task = Task {
            client: self.without_timeout(),
            leader,
            orders,
            resumed: sender.downgrade(),
            spare_id: i64::MAX,
            waiting: VecDeque::new(),
            watching: HashMap::new(),
            fragments: HashMap::new(),
        };
        let _detached: JoinHandle<()> = tokio::spawn(task.run());
        WatchStream { orders: sender, dial_timeout: self.dial_timeout() }
    }
}

impl WatchStream {
    /// Creates a watcher. Errors are returned by the watcher.
    ///
    /// Without a start revision, it waits until a member has the watcher, so that no later write is missed. If no member responds
    /// within the dial timeout, it returns all the same; [`Watcher::created`] waits without a limit.
    pub async fn create(&self, request: WatchCreateRequest) -> Watcher {
        let (responses, receiver) = mpsc::channel(RESPONSES_MAX);
        let (is_created, confirmation) = watch::channel(false);
        let starts_now = request.start_revision == 0;
        let subscription =
            Box::new(Subscription { request, responses, is_created, shown_id: None });
        // If the task has ended, the subscription is dropped, which ends the watcher.
        drop(self.orders.send(Order::Create(subscription)).await);
        let mut watcher =
            Watcher { responses: receiver, is_created: confirmation, _stream: self.clone() };
        if starts_now {
            let timeout =
                if self.dial_timeout.is_zero() { Duration::MAX } else { self.dial_timeout };
            let _may_be_late = tokio::time::timeout(timeout, watcher.created()).await;
        }
        watcher
    }

    /// Requests a progress notification for all watchers.
    pub async fn request_progress(&self) {
        // Fails if the task has ended, and with it all watchers.
        drop(self.orders.send(Order::Progress).await);
    }
}

impl Watcher {
    /// Waits until a member has the watcher. Returns false if it has ended instead; [`next`](Self::next) then returns why.
    pub async fn created(&mut self) -> bool {
        self.is_created.wait_for(|is_created| *is_created).await.is_ok()
    }

    /// Returns the next response with events, progress or a cancellation, or `None` after the last one.
    ///
    /// A cancellation is the last response. An error is the reason why the watcher ended.
    pub async fn next(&mut self) -> Option<Result<WatchResponse, Error>> {
        self.responses.recv().await
    }

    /// Returns the reason of a cancellation.
    pub fn cause(response: &WatchResponse) -> Error {
        if response.compact_revision != 0 {
            Error::refused(Code::OutOfRange, COMPACTED)
        } else if response.cancel_reason.is_empty() {
            Error::refused(Code::OutOfRange, FUTURE_REVISION)
        } else {
            Error::refused(Code::FailedPrecondition, &response.cancel_reason)
        }
    }
}

type Requests = mpsc::Sender<WatchRequest>;

struct Task {
    client: Client,
    leader: Leader,
    orders: mpsc::Receiver<Order>,
    /// For watchers whose readers have caught up.
    resumed: mpsc::WeakSender<Order>,
    /// Counts down. etcd would send the late events of a canceled watcher to the next one with its ID.
    spare_id: i64,
    /// Not created on this call yet. The request of the first one was sent.
    waiting: VecDeque<Subscription>,
    watching: HashMap<i64, Subscription>,
    /// Fragments of an incomplete response.
    fragments: HashMap<i64, WatchResponse>,
}

/// Why a call ended.
enum End {
    /// All watchers are gone.
    Idle,
    /// The call broke.
    Broken(Error),
}

impl Task {
    async fn run(mut self) {
        let mut pause = PAUSE_MIN;
        loop {
            let error = match self.call().await {
                Ok(End::Idle) => return,
                Ok(End::Broken(error)) => {
                    pause = PAUSE_MIN;
                    error
                }
                Err(error) => error,
            };
            self.rewind();
            if error.is_final() {
                self.end_all(&error);
                return;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Makes the call and processes it until it ends.
    async fn call(&mut self) -> Result<End, Error> {
        self.client.renew_token().await?;
        let link = self.client.pick(Need::Quorum).await?;
        match self.call_over(&link).await {
            // Another member may have one. If none has, the next call gets a member that was not found healthy.
            Ok(End::Broken(error)) | Err(error) if error.is_no_leader() && link.has_quorum => {
                self.client.shared.links.distrust(&link);
                Ok(End::Broken(Error::StreamEnded))
            }
            ended => ended,
        }
    }

    async fn call_over(&mut self, link: &Link) -> Result<End, Error> {
        let (requests, outgoing) = mpsc::channel(REQUESTS_MAX);
        let (client, outgoing) = (self.client.clone(), ReceiverStream::new(outgoing));
        self.send_next(&requests).await;
        // The call may not be answered before the first response, so requests are accepted in the meantime.
        let opening = client.stream(link, "/etcdserverpb.Watch/Watch", outgoing, self.leader);
        let replaced = client.replaced(link, Need::Quorum, HEAD_START);
        tokio::pin!(opening, replaced);
        let mut responses = loop {
            tokio::select! {
                answer = &mut opening => break answer.map_err(|status| client.failed(link, &status))?,
                order = self.orders.recv() => match order {
                    Some(order) => self.obey(order, &requests).await,
                    None => return Ok(End::Idle),
                },
                () = &mut replaced => return Ok(End::Broken(Error::StreamEnded)),
            }
        };
        self.serve(&requests, &mut responses, replaced).await
    }

    /// Ends only between two responses: one that is being delivered counts as seen.
    async fn serve(
        &mut self,
        requests: &Requests,
        responses: &mut Streaming<WatchResponse>,
        mut replaced: impl Future<Output = ()> + Unpin,
    ) -> Result<End, Error> {
        loop {
            tokio::select! {
                response = responses.message() => match response {
                    Ok(Some(response)) => self.take(response, requests).await,
                    Ok(None) => return Ok(End::Broken(Error::StreamEnded)),
                    Err(status) => return Ok(End::Broken(status.into())),
                },
                order = self.orders.recv() => match order {
                    Some(order) => self.obey(order, requests).await,
                    None => return Ok(End::Idle),
                },
                () = &mut replaced => return Ok(End::Broken(Error::StreamEnded)),
            }
        }
    }

    async fn obey(&mut self, order: Order, requests: &Requests) {
        match order {
            Order::Create(subscription) => {
                self.waiting.push_back(*subscription);
                if self.waiting.len() == 1 {
                    self.send_next(requests).await;
                }
            }
            Order::Progress => {
                let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
                send(requests, request).await;
            }
        }
    }

    async fn send_next(&self, requests: &Requests) {
        if let Some(next) = self.waiting.front() {
            send(requests, RequestUnion::CreateRequest(next.request.clone())).await;
        }
    }

    async fn take(&mut self, response: WatchResponse, requests: &Requests) {
        let id = response.watch_id;
        if response.created {
            self.created(response);
            self.send_next(requests).await;
        } else if response.canceled {
            self.fragments.remove(&id);
            if let Some(subscription) = self.watching.remove(&id) {
                subscription.end(Ok(response));
            }
        } else if response.fragment || self.fragments.contains_key(&id) {
            let rest = response.fragment;
            let whole = match self.fragments.remove(&id) {
                Some(mut whole) => {
                    whole.events.extend(response.events);
                    whole
                }
                None => response,
            };
            if rest {
                self.fragments.insert(id, whole);
            } else {
                let whole = WatchResponse { fragment: false, ..whole };
                self.deliver(id, whole, requests).await;
            }
        } else if id == EVERYONE {
            let ids: Vec<i64> = self.watching.keys().copied().collect();
            for id in ids {
                self.deliver(id, response.clone(), requests).await;
            }
        } else {
            self.deliver(id, response, requests).await;
        }
    }

    fn created(&mut self, response: WatchResponse) {
        let Some(mut subscription) = self.waiting.pop_front() else { return };
        if response.watch_id == EVERYONE || response.canceled && !response.cancel_reason.is_empty()
        {
            let refused = Error::WatchCanceled(response.cancel_reason);
            subscription.end(Err(refused));
            return;
        }
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if subscription.request.start_revision == 0 {
            subscription.request.start_revision = revision + 1;
        }
        subscription.is_created.send_replace(true);
        self.watching.insert(response.watch_id, subscription);
    }

    async fn deliver(&mut self, id: i64, mut response: WatchResponse, requests: &Requests) {
        let is_alone = self.watching.len() == 1 && self.waiting.is_empty();
        let Some(subscription) = self.watching.get_mut(&id) else { return };
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        let seen = last.map_or(revision, |kv| kv.mod_revision);
        let start = &mut subscription.request.start_revision;
        *start = (*start).max(seen + 1);
        if response.watch_id == id {
            response.watch_id = subscription.shown_id.unwrap_or(id);
        }
        let responses = &subscription.responses;
        let mut is_behind = responses.capacity() == 0;
        while is_behind {
            let drained = responses.reserve_many(RESPONSES_MAX);
            is_behind = tokio::time::timeout(READER_TIMEOUT, drained).await.is_err();
            if !is_alone || !self.orders.is_empty() {
                break;
            }
        }
        if !is_behind && let Ok(place) = responses.try_reserve() {
            return place.send(Ok(response));
        }
        let mut paused = self.watching.remove(&id).expect("it was just used");
        paused.shown_id.get_or_insert(id);
        paused.request.watch_id = self.spare_id;
        self.spare_id -= 1;
        tokio::spawn(paused.resume(response, self.resumed.clone()));
        let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id });
        send(requests, cancel).await;
    }

    /// Queues all watchers for creation.
    fn rewind(&mut self) {
        self.fragments.clear();
        let mut standing: Vec<_> = self.watching.drain().collect();
        standing.sort_by_key(|(id, _)| *id);
        for (_, subscription) in standing.into_iter().rev() {
            if !subscription.responses.is_closed() {
                self.waiting.push_front(subscription);
            }
        }
    }

    fn end_all(&mut self, error: &Error) {
        for subscription in self.waiting.drain(..) {
            let cause = match error {
                Error::Refused { code, text } => Error::refused(*code, text),
                other => Error::WatchCanceled(other.to_string()),
            };
            subscription.end(Err(cause));
        }
    }
}

/// Sends a request. If the call has ended, reading the responses reports that.
async fn send(requests: &Requests, request: RequestUnion) {
    drop(requests.send(WatchRequest { request_union: Some(request) }).await);
}
