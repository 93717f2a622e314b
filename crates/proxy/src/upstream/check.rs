//! A *check*: a count-only get of one key, without a user. It shows that the member answers, whether authentication is enabled,
//! and if not, the member's revision.

use bytes::Bytes;
use proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use proto::quoratepb::TimesRequest;
use rpc::api::status::{Code, Status};
use rpc::api::{PROXY_CHECK_KEY, errors};

use super::Call;

/// The answer of a proxy with a namespace to the Inspect service. It tells a proxy in front of it that keys are hidden.
pub(crate) const NOT_IN_NAMESPACE: Status = Status::fixed(
    Code::Unimplemented,
    "a proxy with a namespace does not serve reports about all keys",
);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Consistency {
    Serializable,
    Linearizable,
}

/// The answer to a check.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Checked {
    /// Authentication of v3 is disabled.
    Open(ResponseHeader),
    /// Authentication is enabled. Members refuse a linearizable get only after they have caught up.
    NeedsUser,
}

pub(super) async fn send(call: Call, consistency: Consistency) -> Result<Checked, Status> {
    let serializable = consistency == Consistency::Serializable;
    let request = RangeRequest {
        key: Bytes::from_static(PROXY_CHECK_KEY),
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

/// Returns whether a client without a user may read every key.
///
/// With authentication of v2, a get cannot tell: the member hides the keys of that API without an error. But it refuses the
/// Inspect service then, of which this is the cheapest call. etcd has neither that service nor such keys.
pub(super) async fn shows_every_key(call: Call) -> Result<bool, Status> {
    match call.exchange::<()>(&TimesRequest::default()).await {
        Ok(()) => Ok(true),
        Err(status) if status.code == Code::Unimplemented => Ok(status != NOT_IN_NAMESPACE),
        Err(status) if status == errors::USER_EMPTY || status.code == Code::PermissionDenied => {
            Ok(false)
        }
        Err(status) => Err(status),
    }
}
