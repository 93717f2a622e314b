//! Converts between messages and JSON by their descriptors.

use std::sync::OnceLock;

use bytes::Bytes;
use prost::Message;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor};
use rpc::api::method::Method;
use rpc::api::status::{Code, Status};

use super::transcode::{MALFORMED, Transcoder};
use super::txn_ops;

/// The request and response types of a method.
#[derive(Debug, Clone)]
pub struct Shape {
    is_txn: bool,
    input: MessageDescriptor,
    pub(super) output: MessageDescriptor,
}

impl Shape {
    /// Returns the types of `method`.
    pub fn of(method: Method) -> Self {
        let is_txn = method == Method::Txn;
        let method = pool()
            .get_service_by_name(method.service())
            .and_then(|service| service.methods().find(|known| known.name() == method.name()))
            .expect("every method that is served is defined");
        Self { is_txn, input: method.input(), output: method.output() }
    }

    /// Converts a JSON document to an encoded request; an empty document is an empty message. A transaction may have
    /// `txn_ops_max` operations.
    pub fn decode(&self, json: &[u8], txn_ops_max: usize) -> Result<Bytes, Status> {
        if json.iter().all(u8::is_ascii_whitespace) {
            return Ok(Bytes::new());
        }
        if self.is_txn {
            txn_ops::check(json, txn_ops_max)?;
        }
        let mut input = serde_json::Deserializer::from_slice(json);
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let message =
            DynamicMessage::deserialize_with_options(self.input.clone(), &mut input, &options)
                .map_err(|error| malformed(&error))?;
        input.end().map_err(|error| malformed(&error))?;
        Ok(message.encode_to_vec().into())
    }

    /// Begins to convert an encoded response of `len` bytes to JSON.
    pub fn transcoder(&self, len: usize) -> Transcoder {
        Transcoder::new(self.output.clone(), len)
    }

    /// Converts a whole response to JSON.
    pub fn encode(&self, message: &[u8]) -> Result<String, Status> {
        let mut transcoder = self.transcoder(message.len());
        let json = transcoder.push(message)?;
        transcoder.has_ended().then_some(json).ok_or(MALFORMED)
    }
}

fn malformed(error: &serde_json::Error) -> Status {
    Status::new(Code::InvalidArgument, format!("proto: {error}"))
}

fn pool() -> &'static DescriptorPool {
    static POOL: OnceLock<DescriptorPool> = OnceLock::new();
    POOL.get_or_init(|| {
        DescriptorPool::decode(proto::DESCRIPTORS).expect("the generated descriptors are valid")
    })
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;

    use super::*;

    #[test]
    fn requests_are_read_in_both_spellings_and_unknown_fields_are_passed_over() {
        let json = br#"{"key":"Zm9v","rangeEnd":"Zm9w","sort_order":"DESCEND","limit":"5","revision":3,"what":1}"#;
        let message = Shape::of(Method::Range).decode(json, 0).expect("valid");
        let request = pb::RangeRequest::decode(message).expect("valid");
        assert_eq!((&request.key[..], &request.range_end[..]), (&b"foo"[..], &b"fop"[..]));
        assert_eq!((request.limit, request.revision, request.sort_order), (5, 3, 2));
    }

    #[test]
    fn responses_use_proto_names_strings_for_64_bits_and_no_defaults() {
        let response = pb::LeaseTimeToLiveResponse {
            header: Some(pb::ResponseHeader { revision: 7, ..Default::default() }),
            id: 1,
            ttl: -1,
            granted_ttl: 0,
            keys: vec!["a".into()],
        };
        let json =
            Shape::of(Method::LeaseTimeToLive).encode(&response.encode_to_vec()).expect("valid");
        assert_eq!(json, r#"{"header":{"revision":"7"},"ID":"1","TTL":"-1","keys":["YQ=="]}"#);
    }

    #[test]
    fn malformed_documents_are_refused() {
        let shape = Shape::of(Method::Put);
        for json in [&b"{"[..], b"[]", br#"{"key":"%%"}"#, br#"{"lease":"x"}"#, b"{} {}"] {
            assert_eq!(shape.decode(json, 0).expect_err("malformed").code, Code::InvalidArgument);
        }
        assert_eq!(shape.decode(b" \n", 0), Ok(Bytes::new()));
    }
}
