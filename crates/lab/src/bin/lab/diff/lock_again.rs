//! A session that locks or campaigns again. The subject then writes the session's key once more (`docs/internals/differences.md` says why),
//! and the reference is made to do the same, so that all later revisions stay equal.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use lab::grpc::{Answer, Connection};
use prost::Message as _;
use proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use proto::v3electionpb::CampaignRequest;
use proto::v3lockpb::{LockRequest, LockResponse};

use super::generate::Call;
use super::method;

/// Returns the key that the subject writes once more if `call` succeeds, before the reference is sent the call.
pub(crate) async fn rewritten_key(reference: &Connection, call: &Call) -> Result<Option<Bytes>> {
    let (name, lease, value) = match call.method.name {
        "Lock" => {
            let Ok(request) = LockRequest::decode(call.message.clone()) else { return Ok(None) };
            (request.name, request.lease, None)
        }
        "Campaign" => {
            let Ok(request) = CampaignRequest::decode(call.message.clone()) else {
                return Ok(None);
            };
            (request.name, request.lease, Some(request.value))
        }
        _ => return Ok(None),
    };
    let key = Bytes::from([&name[..], format!("/{lease:x}").as_bytes()].concat());
    let range = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let found: RangeResponse = send(reference, &method::RANGE, &range).await?;
    // A campaign for another value is written by both.
    let is_rewritten = found
        .kvs
        .first()
        .is_some_and(|kv| kv.version == 1 && value.is_none_or(|value| value == kv.value));
    Ok(is_rewritten.then_some(key))
}

/// Writes `key` once more at the reference. Its `answer` to a `Lock` then has the revision of that.
pub(crate) async fn rewrite(
    reference: &Connection,
    key: Bytes,
    call: &Call,
    answer: &mut Answer,
) -> Result<()> {
    let put = PutRequest { key, ignore_value: true, ignore_lease: true, ..PutRequest::default() };
    let written: PutResponse = send(reference, &method::PUT, &put).await?;
    if call.method.name == "Lock" {
        let message = answer.messages.first_mut().context("the reference does not answer")?;
        let locked = LockResponse::decode(message.clone())?;
        *message = LockResponse { header: written.header, ..locked }.encode_to_vec().into();
    }
    Ok(())
}

async fn send<M: prost::Message + Default>(
    reference: &Connection,
    method: &method::Method,
    request: &impl prost::Message,
) -> Result<M> {
    let answer = reference.call(&method.path(), &request.encode_to_vec(), None).await?;
    let message = answer.messages.into_iter().next().context("the reference does not answer")?;
    Ok(M::decode(message)?)
}
