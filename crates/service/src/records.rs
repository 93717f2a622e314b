//! Records that the member reads for itself, decoded.

use bytes::Bytes;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;
use rpc::api::status::{Code, Status};

use crate::context::Context;
use crate::into_status::IntoStatus;

/// Returns the records of a short range. Holds all of them in memory. A caller that names a
/// revision has pinned it.
pub(crate) async fn read(
    context: &Context,
    request: RangeRequest,
) -> Result<Vec<KeyValue>, Status> {
    let reader = context.reader().continuing();
    let (_, reply) = if let Some(found) = reader.range_resident(&request) {
        found.map_err(IntoStatus::into_status)?
    } else {
        context.read_blocking(move || reader.range(&request)).await?
    };
    reply.kvs.iter().map(record_of).collect()
}

/// Decodes a record of the store.
pub(crate) fn record_of(record: &Bytes) -> Result<KeyValue, Status> {
    prost::Message::decode(record.clone()).map_err(|error| {
        Status::new(Code::Internal, format!("a stored record is damaged: {error}"))
    })
}
