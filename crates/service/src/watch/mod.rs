//! The Watch service (`etcd-api.md`) on the thread's watch hub.
//!
//! The hub is fed with the node's event batches ([`crate::Services::deliver`]) and wakes the streams that have something to send.
//! History for watchers that lag behind is read on blocking threads, one piece at a time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::IpAddr;
use std::ops::Bound;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{self, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use machine::watch::{self, Answer, Body, CatchUp, Header, Hub, Part, StreamId, StreamStats};
use machine::{EventBatch, Reader};
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, watch_request};
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use rpc::api::call::Client;
use rpc::api::payload::Payload;
use rpc::api::status::Status;
use rpc::api::streams::{Disconnected, RequestStream, ResponseStream};
use rpc::api::{decode, errors};
use rpc::fair_queue::{self, Cost};
use rpc::future::LocalFuture;
use rpc::pressure::Level;

use crate::admission::require_leader::leader_lost;
use crate::admission::{Permit, reserved};
use crate::context::Context;
use crate::recording::count::{Measured, count};
use progress::Progress;
use rights::{Rights, V2Sight, is_of_v2, recheck};

#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};

mod long;
mod lost_history;
mod progress;
mod rights;

pub(crate) use rights::recheck_paused;

/// Added to `--max-request-bytes` before a response is split, if the watcher allows it.
const FRAGMENT_MARGIN_BYTES: usize = 512 << 10;
/// Pause after a failed read of history.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Pause of reads of history while memory is short.
const MEMORY_PAUSE: Duration = Duration::from_millis(20);
/// Pause of a creation while memory is short or the queue is full.
const CREATION_PAUSE: Duration = Duration::from_millis(200);
/// Bytes of responses that are sent together.
const TURN_BYTES: usize = 64 << 10;

/// The watches of one thread.
#[derive(Debug)]
pub(crate) struct Watches {
    context: Rc<Context>,
    state: RefCell<State>,
}

/// A client's stream, as the Inspect service counts it.
pub(crate) struct ClientStream {
    pub(crate) id: StreamId,
    pub(crate) address: Option<IpAddr>,
    pub(crate) stats: StreamStats,
}

/// The hub and the streams that wait for it.
#[derive(Debug)]
struct State {
    hub: Hub,
    reader: Reader,
    /// Open streams, with a waker if the stream's task waits for responses.
    streams: BTreeMap<StreamId, Option<Waker>>,
    /// Whose they are, unless they are the member's own.
    clients: BTreeMap<StreamId, Client>,
    ready: Vec<StreamId>,
    rights: Rights,
}

impl Watches {
    /// Creates a hub at the store's current revision.
    pub(crate) fn new(context: &Rc<Context>) -> Rc<Self> {
        let reader = context.reader().clone();
        let state = State {
            hub: Hub::new(context.options.watch.clone(), reader.revision()),
            reader,
            streams: BTreeMap::new(),
            clients: BTreeMap::new(),
            ready: Vec::new(),
            rights: Rights::default(),
        };
        Rc::new(Self { context: Rc::clone(context), state: RefCell::new(state) })
    }

    /// Returns up to `count` streams of clients, in the order of their ids.
    pub(crate) fn streams_after(&self, after: Option<StreamId>, count: usize) -> Vec<ClientStream> {
        let State { clients, hub, .. } = &*self.state.borrow();
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let describe = |(&id, client): (_, &Client)| ClientStream {
            id,
            address: client.remote().ip(),
            stats: hub.stream_stats(id),
        };
        clients.range((start, Bound::Unbounded)).take(count).map(describe).collect()
    }
}

impl State {
    /// Wakes the streams that have something to send.
    fn wake_ready(&mut self) {
        self.hub.take_ready(&mut self.ready);
        for stream in self.ready.drain(..) {
            if let Some(waker) = self.streams.get_mut(&stream).and_then(Option::take) {
                waker.wake();
            }
        }
    }
}

/// Adds event batches. With `has_gap`, more were dropped after them.
pub(crate) fn publish(watches: &Rc<Watches>, batches: &[Arc<EventBatch>], has_gap: bool) {
    recheck_before_events(watches);
    {
        let State { hub, reader, .. } = &mut *watches.state.borrow_mut();
        for batch in batches {
            hub.publish(batch, reader);
        }
        if has_gap {
            hub.restored(reader.revision());
        }
    }
    pump(watches);
}

/// Events that are about to be queued may be from after a revocation.
fn recheck_before_events(watches: &Rc<Watches>) {
    #[cfg(feature = "planted-faults")]
    if is_planted(Planted::LateRevocation) {
        return;
    }
    recheck(watches);
}

/// Updates the stats of the thread's hub.
fn note_stats(context: &Context, state: &State) {
    *context.thread_stats().watch.hub.lock() = state.hub.stats();
}

/// Continues after a change of the hub: wakes streams, starts the next read of history.
pub(crate) fn pump(watches: &Rc<Watches>) {
    let context = &watches.context;
    let catch_up = {
        let mut state = watches.state.borrow_mut();
        state.wake_ready();
        note_stats(context, &state);
        state.hub.next_catch_up()
    };
    if let Some(catch_up) = catch_up {
        context.runtime.spawn(Box::pin(read_history(Rc::clone(watches), catch_up)));
    }
}

/// Precedes a read of history, which stays in memory until the slowest client has taken it.
async fn wait_for_memory(context: &Context) {
    while context.check_memory(Level::Critical).is_err() {
        context.sleep(MEMORY_PAUSE).await;
    }
}

async fn read_history(watches: Rc<Watches>, catch_up: CatchUp) {
    let context = &watches.context;
    wait_for_memory(context).await;
    let reader = context.reader().clone();
    let read = {
        let reader = reader.clone();
        move || catch_up.run(&reader)
    };
    // Fails only while the process is ending.
    let Ok(done) = context.workers.short.run(read).await else { return };
    recheck_before_events(&watches);
    let finished = watches.state.borrow_mut().hub.finish_catch_up(done, &reader);
    if let Err(fault) = finished {
        context.read_fault(&fault);
        context.sleep(RETRY_PAUSE).await;
    }
    pump(&watches);
}

/// What a watch stream does next.
enum Turn {
    /// Sends what the hub has for it.
    Send,
    /// Takes a request, or learns that there will be no more.
    Request(Result<Option<Bytes>, Status>),
    /// Sends periodic progress.
    Progress,
    /// Tells its watchers where to resume, and then ends.
    Move(Status),
    End(Status),
}

/// Serves one watch stream until its client is gone. It does not end when the client has finished sending.
pub(crate) async fn serve(
    watches: &Rc<Watches>,
    permit: &Permit<'_>,
    mut requests: impl RequestStream,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    let context = &watches.context;
    let stream = OpenStream::new(watches);
    stream.assign(permit.client());
    watches.state.borrow_mut().rights.open(stream.id);
    let mut has_requests = true;
    let mut progress = Progress::new(context, permit.caller());
    let mut leader_lost = pin!(leader_lost(context, permit.caller()));
    let mut dismissed = pin!(permit.caller().remote().dismissed());
    let mut end = errors::OPEN_NEW_STREAM;
    let mut has_sent = false;
    let mut v2_sight = V2Sight::default();
    let mut postponed: Option<LocalFuture<Bytes>> = None;
    loop {
        let takes_requests = has_requests && postponed.is_none() && stream.has_room();
        let turn = {
            let (mut message, mut gone) = (pin!(requests.message()), pin!(out.gone()));
            poll_fn(|task| {
                // After a turn of sending all else goes first, or a stream that always has responses would see nothing else.
                let is_ending = stream.has_lost_permission();
                if (is_ending || !has_sent) && stream.poll_answers(task).is_ready() {
                    return Poll::Ready(Turn::Send);
                }
                if is_ending {
                    return Poll::Ready(Turn::End(end.clone()));
                }
                if dismissed.as_mut().poll(task).is_ready() {
                    return Poll::Ready(Turn::Move(errors::OPEN_NEW_STREAM));
                }
                if let Some(Poll::Ready(message)) =
                    postponed.as_mut().map(|it| it.as_mut().poll(task))
                {
                    return Poll::Ready(Turn::Request(Ok(Some(message))));
                }
                if takes_requests && let Poll::Ready(message) = message.as_mut().poll(task) {
                    return Poll::Ready(Turn::Request(message));
                }
                if gone.as_mut().poll(task).is_ready() {
                    return Poll::Ready(Turn::End(errors::WATCH_CANCELED));
                }
                if let Poll::Ready(status) = leader_lost.as_mut().poll(task) {
                    return Poll::Ready(Turn::End(status));
                }
                match progress.poll_due(task) {
                    Poll::Pending if has_sent => stream.poll_answers(task).map(|()| Turn::Send),
                    turn => turn,
                }
            })
            .await
        };
        has_sent = matches!(turn, Turn::Send);
        match turn {
            Turn::Send => stream.send_answers(permit, &mut v2_sight, out).await?,
            Turn::Request(Ok(Some(message))) => {
                let taken =
                    permit.take(context, &context.queues.calls, Cost::call(message.len())).await;
                postponed = stream.request(permit, message, taken.err(), &mut progress)?;
            }
            Turn::Request(Ok(None)) => has_requests = false,
            Turn::Request(Err(broken)) => return Err(end_of_broken(context, broken)),
            Turn::Progress => stream.report_progress(),
            Turn::Move(status) => {
                stream.prepare_move();
                end = status;
            }
            Turn::End(status) => return Err(status),
        }
    }
}

/// Counts a stream whose requests cannot be read, and returns its status.
fn end_of_broken(context: &Context, broken: Status) -> Status {
    context.thread_stats().watch_broken(&broken);
    if errors::is_overload(&broken) { broken } else { errors::WATCH_CANCELED }
}

/// Watches a key or range for the member itself, from a revision on. A revision is delivered at once, a long deletion only in part ([`Hub::subscribe`]).
pub(crate) fn subscribe(
    watches: &Rc<Watches>,
    key: Bytes,
    range_end: Bytes,
    start_revision: i64,
) -> Subscription {
    let stream = OpenStream::new(watches);
    let request =
        WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
    stream.change(|state, id| state.hub.subscribe(id, &request, &state.reader));
    Subscription { stream }
}

/// A stream of the hub; dropping it cancels its watchers.
#[derive(Debug)]
struct OpenStream {
    watches: Rc<Watches>,
    id: StreamId,
    /// Whether the postponed creation has had its read index, so that it needs no second one.
    has_caught_up: Cell<bool>,
}

impl OpenStream {
    fn new(watches: &Rc<Watches>) -> Self {
        let context = &watches.context;
        let mut state = watches.state.borrow_mut();
        if state.streams.is_empty() {
            context.runtime.deliver_events(true);
            let revision = state.reader.revision();
            state.hub.restored(revision);
        }
        let id = state.hub.open_stream();
        state.streams.insert(id, None);
        note_stats(context, &state);
        Self { watches: Rc::clone(watches), id, has_caught_up: Cell::new(false) }
    }

    fn assign(&self, client: &Client) {
        self.watches.state.borrow_mut().clients.insert(self.id, client.clone());
    }

    fn change(&self, change: impl FnOnce(&mut State, StreamId)) {
        change(&mut self.watches.state.borrow_mut(), self.id);
        pump(&self.watches);
    }

    fn has_room(&self) -> bool {
        self.watches.state.borrow().hub.has_room(self.id)
    }

    fn has_lost_permission(&self) -> bool {
        self.watches.state.borrow().rights.is_lost(self.id)
    }

    fn report_progress(&self) {
        let started = self.watches.context.now();
        self.change(|state, id| state.hub.progress_tick(id));
        self.watches
            .context
            .thread_stats()
            .watch
            .progress
            .observe(self.watches.context.since(started));
    }

    /// Tells the watchers where to resume. The stream ends when that is sent.
    fn prepare_move(&self) {
        // A stalled member does not know what the others have compacted, so all watchers that accept
        // a notification get one. A watcher with recent events gets it only from the second report.
        self.report_progress();
        self.report_progress();
        rights::end(&self.watches, self.id);
    }

    /// Ready when the hub has something for the stream.
    fn poll_answers(&self, task: &task::Context<'_>) -> Poll<()> {
        let mut state = self.watches.state.borrow_mut();
        if state.hub.has_answers(self.id) {
            return Poll::Ready(());
        }
        state.streams.insert(self.id, Some(task.waker().clone()));
        Poll::Pending
    }

    /// Serves a request. Returns a future that yields the request again if it has to wait.
    ///
    /// A creation waits while memory is short or the thread's queue is full. No client repeats a
    /// refused creation: Go's barrier would pass, and Python's client would wait forever. Ending
    /// the stream would stop its other watchers.
    fn request(
        &self,
        permit: &Permit<'_>,
        message: Bytes,
        refused: Option<fair_queue::Error>,
        progress: &mut Progress<'_>,
    ) -> Result<Option<LocalFuture<Bytes>>, Status> {
        let request_bytes = message.len();
        let request: WatchRequest = decode(message.clone())
            .inspect_err(|status| self.watches.context.thread_stats().watch_broken(status))?;
        match request.request_union {
            Some(watch_request::RequestUnion::CreateRequest(create)) => {
                progress.add_watcher(&create);
                if matches!(refused, Some(fair_queue::Error::TooManyRequests))
                    || self.watches.context.check_memory(Level::Low).is_err()
                {
                    return self.postpone(message).map(Some);
                }
                let context = &self.watches.context;
                if !self.has_caught_up.take() && lost_history::is_uncertain(context, &create) {
                    self.has_caught_up.set(true);
                    return Ok(Some(lost_history::catch_up(Rc::clone(context), message)));
                }
                let subscriber = rights::check(&self.watches.context, permit, &create);
                // A client that is about to log in and resume must not get a refusal first.
                if subscriber.is_err() {
                    recheck(&self.watches);
                }
                if self.has_lost_permission() {
                    return Ok(None);
                }
                permit.trail.watcher(&create, subscriber.as_ref().err());
                let measured = Measured {
                    request_bytes,
                    is_error: subscriber.is_err(),
                    ..Measured::default()
                };
                count(&self.watches.context, permit.caller(), "Watch", measured, || &create.key);
                self.change(|state, id| match subscriber {
                    Ok(subscriber) => {
                        let future = lost_history::future_start(context);
                        let watcher = state.hub.create_with(id, &create, future, &state.reader);
                        state.rights.add(id, watcher, subscriber);
                    }
                    Err(refused) => state.hub.refuse(id, refused, &state.reader),
                });
            }
            Some(watch_request::RequestUnion::CancelRequest(cancel)) => {
                self.change(|state, id| {
                    state.hub.cancel(id, cancel.watch_id, &state.reader);
                    state.rights.cancel(id, cancel.watch_id);
                });
            }
            Some(watch_request::RequestUnion::ProgressRequest(_)) => {
                self.change(|state, id| state.hub.progress(id, &state.reader));
            }
            // A kind of a later release is ignored, as etcd does.
            None => {}
        }
        Ok(None)
    }

    fn postpone(&self, creation: Bytes) -> Result<LocalFuture<Bytes>, Status> {
        let context = Rc::clone(&self.watches.context);
        if self.watches.state.borrow().hub.stream_stats(self.id).watchers == 0 {
            // The client loses nothing with this stream, and may find a member with more memory.
            context.check_memory(Level::Low)?;
        }
        Ok(Box::pin(async move {
            context.sleep(CREATION_PAUSE).await;
            creation
        }))
    }

    /// Sends what the hub has, as fast as the client takes it.
    async fn send_answers(
        &self,
        permit: &Permit<'_>,
        v2_sight: &mut V2Sight,
        out: &mut impl ResponseStream,
    ) -> Result<(), Status> {
        let header = header(&self.watches.context);
        let bytes_max = self.watches.context.options.request_bytes_max + FRAGMENT_MARGIN_BYTES;
        let mut turn = Vec::new();
        loop {
            let started = self.watches.context.now();
            let (mut bytes, mut events) = (0, 0);
            while bytes < TURN_BYTES
                && let Some(answer) = self.next_answer()
            {
                if matches!(answer.body, Body::Long(_)) {
                    Box::pin(self.send_long(permit, v2_sight, &answer, &mut turn, out)).await?;
                    continue;
                }
                let is_hidden = answer.events().iter().any(is_of_v2)
                    && Box::pin(v2_sight.is_hidden(&self.watches.context, permit)).await?;
                let answer = if is_hidden { answer.without(is_of_v2) } else { Some(answer) };
                let Some(answer) = answer else { continue };
                events += answer.events().len();
                for part in answer.parts(&header, bytes_max) {
                    let payload = payload_of(part);
                    bytes += payload.message_len();
                    turn.push(payload);
                }
            }
            if turn.is_empty() {
                // There may be space now for stalled watchers.
                pump(&self.watches);
                return Ok(());
            }
            gofail::reach("beforeSendWatchResponse");
            out.send_all(&mut turn).await.map_err(|Disconnected| errors::WATCH_CANCELED)?;
            // etcd observes each response, we those that are sent together.
            self.watches
                .context
                .thread_stats()
                .watch
                .sent(events, self.watches.context.since(started));
        }
    }

    /// Sends the `earlier` responses, and then the events of a long revision.
    async fn send_long(
        &self,
        permit: &Permit<'_>,
        v2_sight: &mut V2Sight,
        answer: &Answer,
        earlier: &mut Vec<Payload>,
        out: &mut impl ResponseStream,
    ) -> Result<(), Status> {
        let Body::Long(long) = &answer.body else { unreachable!("the caller has seen the kind") };
        out.send_all(earlier).await.map_err(|Disconnected| errors::WATCH_CANCELED)?;
        let context = &self.watches.context;
        let mut reader = context.reader().clone();
        if v2_sight.is_hidden(context, permit).await? {
            reader = reader.hiding(reserved::KEYS);
        }
        let workers = context.workers.lists.shared_by(permit.client().lists());
        let pages = long::Pages::new(context, workers, Arc::clone(long), reader);
        pages.send(answer, &header(context), out).await
    }

    fn next_answer(&self) -> Option<Answer> {
        self.watches.state.borrow_mut().hub.next_answer(self.id)
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let mut state = self.watches.state.borrow_mut();
        state.streams.remove(&self.id);
        state.clients.remove(&self.id);
        state.rights.remove(self.id);
        state.hub.close_stream(self.id);
        if state.streams.is_empty() {
            self.watches.context.runtime.deliver_events(false);
        }
        note_stats(&self.watches.context, &state);
    }
}

fn payload_of(part: Part<'_>) -> Payload {
    Payload::whole_or_pieces(
        part.encoded_len(),
        |buffer| part.encode(buffer),
        |frame| part.pieces(frame),
    )
}

fn header(context: &Context) -> Header {
    Header {
        cluster_id: context.status().cluster(),
        member_id: context.status().member(),
        raft_term: context.status().term(),
    }
}

/// Changes of a key or range, for the member itself.
#[derive(Debug)]
pub(crate) struct Subscription {
    stream: OpenStream,
}

impl Subscription {
    /// Makes it count as a watch of `client`.
    pub(crate) fn assign(&self, client: &Client) {
        self.stream.assign(client);
    }

    /// Waits for changes; `None` when the watch has ended, because what it needs is compacted.
    pub(crate) async fn next(&mut self) -> Option<Vec<(EventType, KeyValue)>> {
        loop {
            let Some(answer) = self.stream.next_answer() else {
                // There may be space now for a watcher that lags behind.
                pump(&self.stream.watches);
                poll_fn(|task| self.stream.poll_answers(task)).await;
                continue;
            };
            match &answer.body {
                Body::Created | Body::Progress => {}
                Body::Refused(_) | Body::Canceled | Body::Compacted { .. } => {
                    return None;
                }
                Body::Long(_) => unreachable!("a subscription gets a long revision in part"),
                Body::Events(events) => {
                    return events.as_slice().iter().map(event).collect();
                }
            }
        }
    }
}

/// Decodes an event; `None` for a damaged record, which the store would have refused to read.
fn event(event: &watch::Delivered) -> Option<(EventType, KeyValue)> {
    let kind = if event.is_delete { EventType::Delete } else { EventType::Put };
    Some((kind, prost::Message::decode(event.record.clone()).ok()?))
}

/// Waits until `key`, which existed before revision `from`, is deleted.
pub(crate) async fn wait_for_delete(
    watches: &Rc<Watches>,
    key: Bytes,
    from: i64,
) -> Result<(), Status> {
    let mut subscription = subscribe(watches, key, Bytes::new(), from);
    loop {
        let events = subscription.next().await.ok_or(errors::LOST_WATCHER)?;
        if events.iter().any(|(kind, _)| *kind == EventType::Delete) {
            return Ok(());
        }
    }
}
