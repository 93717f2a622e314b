//! A subject behind a proxy with a namespace. To its clients it must look like the reference, which has the same keys without a prefix.

use anyhow::{Result, ensure};
use lab::grpc::{Answer, Connection};
use prost::Message as _;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{HashKvResponse, PutRequest, RequestOp, TxnRequest};

use super::generate::{Call, prefix_end};
use super::method;

/// A member's limits on a request, and on a gRPC message.
const LIMITS_BYTES: [usize; 2] = [3 << 19, 4 << 19];
/// More keys than a generated request with a large value has.
const KEYS_MAX: usize = 500;

pub(super) struct Namespace {
    pub(super) prefix: String,
    /// To the subject's member, without the proxy.
    pub(super) member: Connection,
}

impl Namespace {
    /// Whether the call has the same effect on both sides.
    pub(super) fn is_comparable(&self, call: &Call) -> bool {
        // Names of locks and elections get no prefix, so only the reference would show their keys.
        let is_outside = call.method.service.starts_with("v3");
        let prefixed = call.message.len()..call.message.len() + KEYS_MAX * self.prefix.len();
        !is_outside && !LIMITS_BYTES.iter().any(|limit| prefixed.contains(limit))
    }

    /// Puts keys on both sides of the namespace, which no response or event may show. The same transaction puts one inside, as
    /// the reference does, so that revisions stay equal.
    pub(super) async fn surround(&self, reference: &Connection) -> Result<()> {
        let put_all = async |connection: &Connection, keys: &[&[u8]]| {
            let puts = keys.iter().map(|key| {
                let put = PutRequest { key: key.to_vec().into(), ..PutRequest::default() };
                RequestOp { request: Some(Request::RequestPut(put)) }
            });
            let txn = TxnRequest { success: puts.collect(), ..TxnRequest::default() };
            connection.call(&method::TXN.path(), &txn.encode_to_vec(), None).await
        };
        let (inside, after) = (format!("{}k00", self.prefix), prefix_end(self.prefix.as_bytes()));
        let subject = put_all(&self.member, &[b"\0", inside.as_bytes(), &after]).await?;
        let reference = put_all(reference, &[b"k00"]).await?;
        // During an alarm, both refuse.
        ensure!(reference.code == subject.code, "reference: {reference:?}, subject: {subject:?}");
        Ok(())
    }
}

/// Returns the answer to a `HashKV` without the hash, which covers the prefix.
pub(super) fn without_hash(answer: &Answer) -> Result<Answer> {
    let mut answer = answer.clone();
    for message in &mut answer.messages {
        let response = HashKvResponse { hash: 0, ..HashKvResponse::decode(message.as_ref())? };
        *message = response.encode_to_vec().into();
    }
    Ok(answer)
}
