//! Refuses grants that would report a false success (`docs/internals/mixed.md`).
//!
//! Once a grant is in the log, it has to be applied as etcd applies it.

use machine::GrantEffect;
use proto::etcdserverpb::AuthRoleGrantPermissionRequest;
use rpc::api::errors;
use rpc::api::status::Status;

use crate::admission::Permit;
use crate::admission::access::administrator;
use crate::context::Context;

/// Checks a grant before it is proposed. The refusals that etcd has are left to the log.
pub(super) async fn check(
    context: &Context,
    permit: &Permit<'_>,
    request: &AuthRoleGrantPermissionRequest,
) -> Result<(), Status> {
    context.read_index().await?;
    let (Some(given), Ok(())) = (&request.perm, administrator(context, permit)) else {
        return Ok(());
    };
    match context.reader().auth().effect_of_grant(&request.name, given) {
        GrantEffect::Plain => Ok(()),
        GrantEffect::FailsToNarrow => Err(errors::GRANT_LEAVES_WIDER),
    }
}
