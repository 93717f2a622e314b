//! A *check*: a count-only get of one key, without a user. It shows that the member answers, whether authentication is enabled,
//! and if not, the member's revision.

use bytes::Bytes;
use proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use service::api::errors;
use service::api::status::Status;

use super::Call;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Consistency {
    Serializable,
    Linearizable,
}

/// The answer to a check.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Checked {
    /// Every client may read everything.
    Open(ResponseHeader),
    /// Authentication is enabled. Members refuse a linearizable get only after they have caught up.
    NeedsUser,
}

pub(super) async fn send(call: Call, consistency: Consistency) -> Result<Checked, Status> {
    let serializable = consistency == Consistency::Serializable;
    let request = RangeRequest {
        key: Bytes::from_static(b"a"),
        count_only: true,
        serializable,
        ..RangeRequest::default()
    };
    match call.exchange::<RangeResponse>(&request).await {
        Ok(response) => Ok(Checked::Open(response.header.unwrap_or_default())),
        Err(status) if status == errors::USER_EMPTY || status == errors::PERMISSION_DENIED => {
            Ok(Checked::NeedsUser)
        }
        Err(status) => Err(status),
    }
}
