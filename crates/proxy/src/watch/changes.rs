//! A watch on all keys at the member, read as chunks of whole revisions.
//!
//! Every revision has an event while the member hides no keys, so the last event shows exactly how far the watch has come. Large responses are split
//! into fragments here: etcd's time for that is quadratic in the events, half a minute for 25,000.

use bytes::{Bytes, BytesMut};
use process::memory;
use prost::Message as _;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    ResponseHeader, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use proto::mvccpb::KeyValue;
use rpc::api::decode;
use rpc::api::method::Method;
use rpc::api::payload::{FRAME_LEN, framed};
use rpc::api::status::{Code, Status};

use super::history::{Change, Chunk};
use crate::namespace::next_field;
use crate::upstream::{Call, Lane, Sender, Upstream};

/// Memory for one revision. A deletion comes with all previous values, and can be as large as the store.
const REVISION_BYTES_MAX: usize = 256 << 20;
/// Bytes of a response that are read at once.
const FRAGMENT_BYTES: usize = 256 << 10;
/// The second watcher of the stream.
const TICKER: i64 = 1;

/// What the member has sent.
#[derive(Debug)]
pub(super) enum Update {
    Chunk(Chunk),
    /// The member's interval of progress notifications has passed.
    Tick,
    /// The watch has ended, because this revision is the first that is left.
    Compacted(i64),
    /// The next revision does not fit into memory.
    TooLarge,
}

#[derive(Debug)]
pub(super) struct Changes {
    call: Call,
    /// Bytes of the current response that have not been read, and those that have not been decoded.
    unread: usize,
    undecoded: BytesMut,
    header: ResponseHeader,
    assembly: Assembly,
}

impl Changes {
    /// Watches the revisions `from..=to`.
    pub(super) async fn open(
        upstream: &Upstream,
        namespace: &Bytes,
        from: i64,
        to: i64,
    ) -> Result<Self, Status> {
        let call = upstream.open(Lane::Feed, Method::Watch, Sender::ANONYMOUS).await;
        let mut changes = Self {
            call,
            unread: 0,
            undecoded: BytesMut::new(),
            header: ResponseHeader::default(),
            assembly: Assembly::new(namespace.clone(), from, to),
        };
        changes.send(RequestUnion::CreateRequest(WatchCreateRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            start_revision: from,
            prev_kv: true,
            ..WatchCreateRequest::default()
        }));
        // The member may refuse the watcher.
        changes.assembly.add(changes.call.responses.next().await?)?;
        Ok(changes)
    }

    /// Adds a watcher that gets nothing but progress notifications, so that the member's interval applies to the proxy, too.
    pub(super) fn request_ticks(&mut self) {
        self.send(RequestUnion::CreateRequest(WatchCreateRequest {
            key: Bytes::from_static(b"\0"),
            filters: vec![FilterType::Noput.into(), FilterType::Nodelete.into()],
            progress_notify: true,
            watch_id: TICKER,
            ..WatchCreateRequest::default()
        }));
    }

    /// Asks for a chunk that covers revisions without events.
    pub(super) fn request_progress(&mut self) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    /// Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<(ResponseHeader, Update), Status> {
        loop {
            let update = match self.next_fragment().await {
                // Beyond what gRPC can send.
                Err(status) if status.code == Code::ResourceExhausted => Some(Update::TooLarge),
                fragment => self.assembly.add(fragment?)?,
            };
            if let Some(update) = update {
                return Ok((self.header, update));
            }
        }
    }

    /// Returns the next fields of a response. Any sequence of whole fields is a message, and events come last.
    async fn next_fragment(&mut self) -> Result<WatchResponse, Status> {
        let responses = &mut self.call.responses;
        if self.unread == 0 {
            self.unread = responses.next_len().await? - FRAME_LEN;
            responses.take(FRAME_LEN).await?;
        }
        let piece = responses.take(self.unread.min(FRAGMENT_BYTES)).await?;
        self.unread -= piece.len();
        self.undecoded.extend_from_slice(&piece);
        let (mut rest, fragment) = (&self.undecoded[..], self.unread > 0);
        let mut whole = if fragment { 0 } else { rest.len() };
        while fragment && next_field(&mut rest).is_ok() {
            whole = self.undecoded.len() - rest.len();
        }
        let response: WatchResponse = decode(self.undecoded.split_to(whole).freeze())?;
        self.header = response.header.unwrap_or(self.header);
        Ok(WatchResponse { fragment, ..response })
    }

    fn send(&mut self, request: RequestUnion) {
        self.call.requests.queue(framed(&WatchRequest { request_union: Some(request) }));
    }
}

/// Joins fragments to whole revisions, with the keys of the namespace as its clients see them.
#[derive(Debug)]
pub(super) struct Assembly {
    namespace: Bytes,
    /// The first revision of the next chunk.
    next: i64,
    to: i64,
    pending: Vec<Change>,
    pending_bytes: usize,
}

impl Assembly {
    pub(super) fn new(namespace: Bytes, from: i64, to: i64) -> Self {
        Self { namespace, next: from, to, pending: Vec::new(), pending_bytes: 0 }
    }

    pub(super) fn add(&mut self, response: WatchResponse) -> Result<Option<Update>, Status> {
        if response.compact_revision > self.next && response.watch_id != TICKER {
            return Ok(Some(Update::Compacted(response.compact_revision)));
        }
        if response.canceled {
            return Err(Status::new(Code::Unavailable, response.cancel_reason));
        }
        if response.created || response.watch_id == TICKER {
            return Ok((!response.created).then_some(Update::Tick));
        }
        let mut last = if response.events.is_empty() && !response.fragment {
            response.header.unwrap_or_default().revision
        } else {
            0
        };
        for event in response.events {
            let (kind, current) = (event.r#type(), event.kv.unwrap_or_default());
            let revision = current.mod_revision;
            if revision < self.pending.last().map_or(self.next, |change| change.revision) {
                return Err(Status::fixed(
                    Code::Internal,
                    "the member has sent events out of order",
                ));
            }
            last = revision;
            if revision <= self.to
                && let Some((key, record)) = self.encode(current)
            {
                let previous = event.prev_kv.and_then(|previous| Some(self.encode(previous)?.1));
                let change = Change { revision, kind, key, record, previous };
                self.pending_bytes += change.bytes();
                self.pending.push(change);
            }
        }
        // The next fragment may continue the last revision.
        let complete = self.to.min(last - i64::from(response.fragment));
        if complete < self.next {
            return Ok((self.pending_bytes > memory::fitted(REVISION_BYTES_MAX))
                .then_some(Update::TooLarge));
        }
        let rest = self
            .pending
            .split_off(self.pending.partition_point(|change| change.revision <= complete));
        self.pending_bytes = rest.iter().map(Change::bytes).sum();
        let chunk = Chunk::new(self.next, complete, std::mem::replace(&mut self.pending, rest));
        self.next = complete + 1;
        Ok(Some(Update::Chunk(chunk)))
    }

    /// Returns key and record without the namespace. They are copies, so they do not keep the whole response in memory.
    fn encode(&self, record: KeyValue) -> Option<(Bytes, Bytes)> {
        let key = Bytes::copy_from_slice(record.key.strip_prefix(&self.namespace[..])?);
        Some((key.clone(), KeyValue { key, ..record }.encode_to_vec().into()))
    }
}
