//! Refuses grants that would report a false success, or leave members with different roles (`docs/internals/mixed.md`).
//!
//! Once a grant is in the log, it has to be applied as etcd applies it.

use futures_util::future::join_all;
use machine::{GrantEffect, RoleOrder};
use proto::etcdserverpb::AuthRoleGrantPermissionRequest;
use rpc::api::errors;
use rpc::api::status::Status;

use crate::admission::Permit;
use crate::admission::access::administrator;
use crate::context::Context;
use crate::corruption::roles::{self, Likeness};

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
    let (obstacles, refusal): (&[Likeness], _) =
        match context.reader().auth().effect_of_grant(&request.name, given) {
            GrantEffect::Plain => return Ok(()),
            GrantEffect::FailsToNarrow => return Err(errors::GRANT_LEAVES_WIDER),
            GrantEffect::Narrows(RoleOrder::ByRelease) => {
                (&[Likeness::Different, Likeness::SortsStably], errors::GRANT_LEAVES_WIDER)
            }
            GrantEffect::Narrows(_) => (&[Likeness::Different], errors::GRANT_LEAVES_WIDER),
            GrantEffect::Reorders => (&[Likeness::SortsStably], errors::GRANT_BESIDE_FORMER),
        };
    // A member that is down must not block grants. It is compared when it returns.
    let asked = roles::connected(context).into_iter().map(|peer| roles::compare(context, peer));
    let answers = join_all(asked).await;
    if answers.iter().flatten().any(|it| obstacles.contains(it)) { Err(refusal) } else { Ok(()) }
}
