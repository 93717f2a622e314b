//! `--namespace`: adds a prefix to the keys in requests, and removes it from those in responses.
//!
//! Messages are rewritten field by field and never decoded: a transaction of 2 MiB can take a hundred times that as structs.
//! Every occurrence of a field is rewritten, so repeating one does not get a client out of the namespace. Empty keys stay empty,
//! so that the member refuses them.

use bytes::{Bytes, BytesMut};
use machine::TXN_LEVELS_MAX;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use rpc::api::method::Method;
use rpc::api::payload::{FRAME_LEN, field_len, put_field, put_frame};
use rpc::api::status::Status;
use rpc::api::{errors, malformed};

/// Each level of a transaction is two messages, and the last has a key in a record in a response.
const DEPTH_MAX: usize = 2 * TXN_LEVELS_MAX + 4;

/// A prefix that is not empty.
#[derive(Debug)]
pub(crate) struct Namespace {
    prefix: Bytes,
    /// The first key behind the namespace.
    end: Bytes,
}

/// The type of a message that contains keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Also of a deletion.
    RangeRequest,
    PutRequest,
    TxnRequest,
    Compare,
    RequestOp,
    WatchRequest,
    WatchCreate,
    /// Also of a put.
    RangeResponse,
    RangeStreamResponse,
    DeleteResponse,
    TxnResponse,
    ResponseOp,
    WatchResponse,
    Event,
    KeyValue,
    TimeToLiveResponse,
}

enum Field {
    Key,
    RangeEnd,
    /// A key in a response. It is left out if it is outside the namespace, as those of a lease may be.
    StoredKey,
    Message(Shape),
}

impl Shape {
    pub(crate) fn of_request(method: Method) -> Option<Self> {
        Some(match method {
            Method::Range | Method::RangeStream | Method::DeleteRange => Self::RangeRequest,
            Method::Put => Self::PutRequest,
            Method::Txn => Self::TxnRequest,
            Method::Watch => Self::WatchRequest,
            // As in etcd's proxy, locks and elections keep their names. A mix of both proxies would allow two holders otherwise.
            _ => return None,
        })
    }

    pub(crate) fn of_response(method: Method) -> Option<Self> {
        Some(match method {
            Method::Range | Method::Put => Self::RangeResponse,
            Method::RangeStream => Self::RangeStreamResponse,
            Method::DeleteRange => Self::DeleteResponse,
            Method::Txn => Self::TxnResponse,
            Method::Watch => Self::WatchResponse,
            Method::LeaseTimeToLive => Self::TimeToLiveResponse,
            _ => return None,
        })
    }

    /// Returns what the field with this number holds, if that is or contains a key.
    fn field(self, tag: u32) -> Option<Field> {
        Some(match (self, tag) {
            (Self::RangeRequest | Self::PutRequest | Self::WatchCreate, 1) | (Self::Compare, 3) => {
                Field::Key
            }
            (Self::RangeRequest | Self::WatchCreate, 2) | (Self::Compare, 64) => Field::RangeEnd,
            (Self::TxnRequest, 1) => Field::Message(Self::Compare),
            (Self::TxnRequest, 2 | 3) => Field::Message(Self::RequestOp),
            (Self::RequestOp, 1 | 3) => Field::Message(Self::RangeRequest),
            (Self::RequestOp, 2) => Field::Message(Self::PutRequest),
            (Self::RequestOp, 4) => Field::Message(Self::TxnRequest),
            (Self::WatchRequest, 1) => Field::Message(Self::WatchCreate),
            (Self::KeyValue, 1) | (Self::TimeToLiveResponse, 5) => Field::StoredKey,
            (Self::RangeResponse, 2) | (Self::DeleteResponse, 3) | (Self::Event, 2 | 3) => {
                Field::Message(Self::KeyValue)
            }
            (Self::RangeStreamResponse, 1) | (Self::ResponseOp, 1 | 2) => {
                Field::Message(Self::RangeResponse)
            }
            (Self::TxnResponse, 3) => Field::Message(Self::ResponseOp),
            (Self::ResponseOp, 3) => Field::Message(Self::DeleteResponse),
            (Self::ResponseOp, 4) => Field::Message(Self::TxnResponse),
            (Self::WatchResponse, 11) => Field::Message(Self::Event),
            _ => return None,
        })
    }
}

/// One of the two passes over a message. The length of a nested message precedes it, so the first pass only measures.
struct Pass<'a> {
    namespace: &'a Namespace,
    /// The new lengths of nested messages, in the order in which they begin; reversed for the second pass.
    lengths: Vec<usize>,
    /// `None` in the first pass.
    out: Option<&'a mut BytesMut>,
}

impl Namespace {
    pub(crate) fn new(prefix: &str) -> Option<Self> {
        let prefix = Bytes::copy_from_slice(prefix.as_bytes());
        (!prefix.is_empty()).then(|| Self { end: client::prefix_end(&prefix), prefix })
    }

    /// Returns the rewritten message with its frame, unless it would be longer than `bytes_max`.
    pub(crate) fn rewrite(
        &self,
        shape: Shape,
        message: &[u8],
        bytes_max: usize,
    ) -> Result<Bytes, Status> {
        let mut pass = Pass { namespace: self, lengths: Vec::new(), out: None };
        let len = pass.message(shape, message, 0)?;
        if len > bytes_max {
            return Err(errors::message_too_large(len, bytes_max));
        }
        let mut out = BytesMut::with_capacity(FRAME_LEN + len);
        put_frame(&mut out, len);
        pass.lengths.reverse();
        pass.out = Some(&mut out);
        pass.message(shape, message, 0)?;
        Ok(out.freeze())
    }
}

impl Pass<'_> {
    /// Returns the new length of the message.
    fn message(&mut self, shape: Shape, mut rest: &[u8], depth: usize) -> Result<usize, Status> {
        if depth > DEPTH_MAX {
            return Err(errors::TOO_MANY_OPS);
        }
        // A watch without a key begins at the first one. A key that follows replaces this one.
        let mut len =
            if shape == Shape::WatchCreate { self.key(shape, 1, &Field::Key, b"") } else { 0 };
        while !rest.is_empty() {
            let before = rest;
            let (tag, content) = next_field(&mut rest).map_err(|error| malformed(&error))?;
            len += match shape.field(tag).zip(content) {
                None => self.copy(&before[..before.len() - rest.len()]),
                Some((Field::Message(shape), content)) => {
                    self.nested(tag, shape, content, depth)?
                }
                Some((field, key)) => self.key(shape, tag, &field, key),
            };
        }
        Ok(len)
    }

    fn nested(
        &mut self,
        tag: u32,
        shape: Shape,
        content: &[u8],
        depth: usize,
    ) -> Result<usize, Status> {
        let position = self.lengths.len();
        match &mut self.out {
            Some(out) => put_field(tag, self.lengths.pop().expect("it was measured"), out),
            None => self.lengths.push(0),
        }
        let len = self.message(shape, content, depth + 1)?;
        if self.out.is_none() {
            self.lengths[position] = len;
        }
        Ok(field_len(tag, len))
    }

    fn key(&mut self, shape: Shape, tag: u32, field: &Field, key: &[u8]) -> usize {
        let Namespace { prefix, end } = self.namespace;
        let (head, tail): (&[u8], &[u8]) = match (field, key) {
            (Field::StoredKey, _) => match key.strip_prefix(&prefix[..]) {
                Some(key) => (b"", key),
                None => return 0,
            },
            (Field::Key, b"") if shape == Shape::WatchCreate => (prefix, b"\0"),
            (_, b"") => (b"", b""),
            (Field::RangeEnd, b"\0") => (end, b""),
            _ => (prefix, key),
        };
        if let Some(out) = &mut self.out {
            put_field(tag, head.len() + tail.len(), out);
        }
        field_len(tag, self.copy(head) + self.copy(tail))
    }

    fn copy(&mut self, bytes: &[u8]) -> usize {
        if let Some(out) = &mut self.out {
            out.extend_from_slice(bytes);
        }
        bytes.len()
    }
}

/// Reads a field. Returns its number, and its content if it has a length.
pub(crate) fn next_field<'a>(
    rest: &mut &'a [u8],
) -> Result<(u32, Option<&'a [u8]>), prost::DecodeError> {
    let (tag, wire_type) = decode_key(rest)?;
    let mut value = *rest;
    skip_field(wire_type, tag, rest, DecodeContext::default())?;
    if wire_type != WireType::LengthDelimited {
        return Ok((tag, None));
    }
    decode_varint(&mut value)?;
    Ok((tag, Some(&value[..value.len() - rest.len()])))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message;
    use proto::etcdserverpb::request_op::Request;
    use proto::etcdserverpb::watch_request::RequestUnion;
    use proto::etcdserverpb::{LeaseTimeToLiveResponse, TxnRequest, WatchRequest};

    use super::*;

    fn rewritten(shape: Shape, message: &[u8]) -> Result<Bytes, Status> {
        Ok(Namespace::new("n/").unwrap().rewrite(shape, message, 1 << 20)?.slice(FRAME_LEN..))
    }

    fn field(tag: u32, content: &[u8]) -> Vec<u8> {
        let mut out = BytesMut::new();
        put_field(tag, content.len(), &mut out);
        [&out, content].concat()
    }

    /// Messages with any fields of these numbers, missing or repeated.
    fn fields(
        tags: &[u32],
        content: impl Strategy<Value = Vec<u8>> + 'static,
    ) -> BoxedStrategy<Vec<u8>> {
        let one = (prop::sample::select(tags.to_vec()), content)
            .prop_map(|(tag, content)| field(tag, &content));
        prop::collection::vec(one, 0..4).prop_map(|all| all.concat()).boxed()
    }

    fn keys(tags: &[u32]) -> BoxedStrategy<Vec<u8>> {
        fields(tags, prop::sample::select(vec![vec![], vec![0], vec![b'a'], vec![255; 126]]))
    }

    fn txns() -> impl Strategy<Value = Vec<u8>> {
        let flat = (
            fields(&[1], keys(&[3, 7, 64])),
            fields(&[2, 3], fields(&[1, 2, 3], keys(&[1, 2, 99]))),
        );
        flat.prop_map(|(compares, ops)| [compares, ops].concat())
            .prop_recursive(2, 8, 2, |txn| fields(&[2, 3], fields(&[4], txn)))
    }

    fn prefix(key: &mut Bytes, end: &mut Bytes) {
        let is_open = end[..] == [0];
        for key in [key, end].into_iter().filter(|key| !key.is_empty()) {
            *key = [b"n/", &key[..]].concat().into();
        }
        if is_open {
            *end = "n0".into();
        }
    }

    fn prefix_txn(txn: &mut TxnRequest) {
        for compare in &mut txn.compare {
            prefix(&mut compare.key, &mut compare.range_end);
        }
        for op in txn.success.iter_mut().chain(&mut txn.failure).flat_map(|op| &mut op.request) {
            match op {
                Request::RequestRange(op) => prefix(&mut op.key, &mut op.range_end),
                Request::RequestPut(op) => prefix(&mut op.key, &mut Bytes::new()),
                Request::RequestDeleteRange(op) => prefix(&mut op.key, &mut op.range_end),
                Request::RequestTxn(op) => prefix_txn(op),
            }
        }
    }

    proptest! {
        #[test]
        fn a_transaction_is_rewritten_as_if_it_were_decoded(message in txns()) {
            let mut expected = TxnRequest::decode(&message[..]).unwrap();
            prefix_txn(&mut expected);
            assert_eq!(TxnRequest::decode(rewritten(Shape::TxnRequest, &message).unwrap()), Ok(expected));
        }

        #[test]
        fn no_watch_leaves_the_namespace(message in fields(&[1], keys(&[1, 2]))) {
            let request = WatchRequest::decode(rewritten(Shape::WatchRequest, &message).unwrap()).unwrap();
            if let Some(RequestUnion::CreateRequest(create)) = request.request_union {
                assert!(create.key.starts_with(b"n/"));
                assert!(matches!(create.range_end[..], [] | [b'n', b'0'] | [b'n', b'/', ..]));
            }
        }

        #[test]
        fn only_what_a_member_would_refuse_is_refused(mut message in txns(), at: prop::sample::Index, byte: u8) {
            message.insert(at.index(message.len() + 1), byte);
            assert!(rewritten(Shape::TxnRequest, &message).is_ok() || TxnRequest::decode(&message[..]).is_err());
        }
    }

    #[test]
    fn depth_and_growth_are_bounded() {
        let nested = |levels| (0..levels).fold(Vec::new(), |txn, _| field(2, &field(4, &txn)));
        assert!(rewritten(Shape::TxnRequest, &nested(TXN_LEVELS_MAX)).is_ok());
        assert_eq!(rewritten(Shape::TxnRequest, &nested(10_000)), Err(errors::TOO_MANY_OPS));
        let keys = field(1, b"k").repeat(300_000);
        assert_eq!(
            rewritten(Shape::PutRequest, &keys),
            Err(errors::message_too_large(1_500_000, 1 << 20))
        );
    }

    #[test]
    fn a_lease_shows_only_its_keys_in_the_namespace() {
        let with = |keys: &[&'static str]| {
            let keys = keys.iter().map(|key| Bytes::from(*key)).collect();
            LeaseTimeToLiveResponse { ttl: 5, keys, ..LeaseTimeToLiveResponse::default() }
                .encode_to_vec()
        };
        assert_eq!(
            rewritten(Shape::TimeToLiveResponse, &with(&["a", "n/b", "n"])).unwrap(),
            with(&["b"])
        );
    }
}
