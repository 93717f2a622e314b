//! Enables authentication before the member serves its first client (`--initial-root-password`).
//!
//! Each voter proposes the request that the replicated state still lacks. A request that another
//! member has made already is refused, or changes nothing. So the members need no coordination, and
//! any of them continues after a crash.

use std::sync::atomic::Ordering;
use std::time::Duration;

use machine::{ROOT, SetupStep};
use proto::authpb::UserAddOptions;
use proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserGrantRoleRequest,
};
use rpc::api::status::{Code, Status};

use crate::context::Context;
use crate::options::InitialRoot;
use crate::requests::log_request;
use crate::write::propose;

/// Time after a failed step, and between two checks of an obstacle.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Completes the setup, and then lets the member serve.
pub(crate) async fn run(context: &Context) {
    let Some(root) = &context.options.auth.initial_root else { return };
    let auth = context.reader().auth();
    let mut has_warned = false;
    // Until then, the rest of the log may still have an `auth disable`.
    context.status().until(|| context.status().is_announced()).await;
    while let Some(step) = auth.setup_step() {
        if let Some(obstacle) = obstacle(context, root) {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!("{obstacle}");
            }
            context.sleep(RETRY_PAUSE).await;
        } else if let Err(error) = take_step(context, root, step).await
            && auth.setup_step() == Some(step)
        {
            tracing::warn!(?step, %error, "cannot enable authentication yet; trying again");
            context.sleep(RETRY_PAUSE).await;
        }
    }
    root.is_pending.store(false, Ordering::Release);
    context.status().wake_waiters();
}

/// Returns why this member must not enable authentication.
fn obstacle(context: &Context, root: &InitialRoot) -> Option<&'static str> {
    if context.status().is_learner() {
        // The settings of a replica must not lock the clients of another site out.
        Some(
            "this learner serves no client until authentication is enabled; give a voter the \
             --initial-root-* settings too, or remove them here",
        )
    } else if !root.accepts_certificate && context.reader().auth().has_root_without_password() {
        // Nobody could log in to disable authentication again.
        Some(
            "this member serves no client, because root exists without a password and could not \
             log in; add --initial-root-cert-auth, or remove --initial-root-password, add root \
             again with a password, and run `auth enable`",
        )
    } else {
        None
    }
}

async fn take_step(context: &Context, root: &InitialRoot, step: SetupStep) -> Result<(), Status> {
    let name = || ROOT.to_owned();
    let request = match step {
        SetupStep::AddUser => {
            let options = Some(UserAddOptions { no_password: !root.has_password() });
            let hashed_password = hashed_password(context, root).await?;
            let user =
                AuthUserAddRequest { name: name(), options, hashed_password, ..Default::default() };
            log_request!(auth_user_add, user)
        }
        SetupStep::AddRole => log_request!(auth_role_add, AuthRoleAddRequest { name: name() }),
        SetupStep::GrantRole => {
            let grant = AuthUserGrantRoleRequest { user: name(), role: name() };
            log_request!(auth_user_grant_role, grant)
        }
        // `etcdctl user add root:$UNSET` leaves such a root, as whom anyone could log in.
        SetupStep::Enable if has_empty_password(context).await? => {
            let hashed_password = hashed_password(context, root).await?;
            let change = AuthUserChangePasswordRequest {
                name: name(),
                hashed_password,
                ..Default::default()
            };
            log_request!(auth_user_change_password, change)
        }
        SetupStep::Enable => log_request!(auth_enable, AuthEnableRequest {}),
    };
    // Another member may have taken the step.
    context.read_index().await?;
    if context.reader().auth().setup_step() == Some(step) && obstacle(context, root).is_none() {
        propose(context, None, request).await?;
        tracing::info!(?step, "took a step to enable authentication for the initial root");
    }
    Ok(())
}

async fn has_empty_password(context: &Context) -> Result<bool, Status> {
    let hash = context.reader().auth().root_hash().unwrap_or_default();
    context.workers.passwords.run(move || machine::verify_password("", &hash)).await
}

/// Without a password, returns an empty hash, which no password matches.
async fn hashed_password(context: &Context, root: &InitialRoot) -> Result<String, Status> {
    let Some(password) = root.password.clone() else { return Ok(String::new()) };
    let salt = context.credentials.secrets.salt();
    let cost = context.options.auth.bcrypt_cost;
    let hash = move || machine::hash_password(&password, salt, cost);
    let hash = context.workers.passwords.run(hash).await?;
    let hash = hash.map_err(|too_long| Status::new(Code::Unknown, too_long.to_string()))?;
    Ok(machine::encode_hash(&hash))
}
