//! The service Standby, and the confirmations of a replica (`docs/decisions/0022-sites.md`). Nothing here needs a quorum.

use std::sync::Arc;
use std::time::Duration;

use machine::Author;
use node::Now;
use node::standby::{Error, Stage, Standby};
use proto::etcdserverpb::AlarmType;
use proto::quoratepb::{PromotionPlan, StandbyRequest, StandbyStatus};
use rpc::api::errors;
use rpc::api::method::Method;
use rpc::api::payload::Payload;
use rpc::api::status::{Code, Status};

use crate::admission::Permit;
use crate::context::Context;
use crate::into_status::IntoStatus;
use crate::{cluster, password, v2_users};

const CONFIRMATION_INTERVAL: Duration = Duration::from_secs(1);
/// A stored confirmation matters only after a restart, and an old one claims less.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// The election timeouts without a leader before a promotion.
const LEADERLESS_TIMEOUTS: u32 = 30;

/// Keeps asking up to which time this replica has all writes.
pub(crate) async fn confirm(context: &Context) {
    let Some(standby) = context.status().standby() else { return };
    let mut saved: Option<(Now, u64)> = None;
    let began_ms = millis(context.runtime.unix_time().saturating_sub(context.now().0));
    while context.status().is_learner() || !context.status().is_announced() {
        let (asked, unix_ms) = (context.now(), millis(context.runtime.unix_time()));
        let is_confirmed =
            context.status().leader() != 0 && context.node.read_index().await.is_ok();
        if is_confirmed {
            // An entry is applied only when it is durable here.
            standby.confirm(context.status().applied_index(), asked, unix_ms);
        } else if context.status().is_announced() && standby.record().confirmed_ms == 0 {
            // It has lost its leader right after it became ready, with all that was acknowledged before its process started.
            standby.confirm(context.status().applied_index(), Now::default(), began_ms);
        }
        let confirmed_ms = standby.record().confirmed_ms;
        let is_due = saved.map_or(is_confirmed || confirmed_ms == began_ms, |(at, saved_ms)| {
            saved_ms != confirmed_ms && (!is_confirmed || context.since(at) >= SAVE_INTERVAL)
        });
        if is_due {
            match change(context, Standby::save).await {
                Ok(()) => saved = Some((asked, confirmed_ms)),
                Err(status) => tracing::warn!(%status, "cannot store how complete this replica is"),
            }
        }
        context.runtime.sleep_until(asked + CONFIRMATION_INTERVAL).await;
    }
}

/// Serves a method of the service.
pub(crate) async fn serve(
    context: &Context,
    permit: &Permit<'_>,
    method: Method,
    request: StandbyRequest,
) -> Result<Payload, Status> {
    authorize(context, permit, request.user, request.password).await?;
    let plan = request.plan.unwrap_or_default();
    if method != Method::StandbyStatus {
        check(context, method, &plan)?;
        let cluster = format!("{:x}", plan.cluster_id);
        change(context, move |standby| match method {
            Method::StandbyDetach => standby.detach(&plan),
            Method::StandbyPromote => standby.order(&plan),
            _ => standby.cancel(&plan),
        })
        .await?;
        tracing::warn!(step = method.name(), cluster, "took a step of a promotion");
    }
    Ok(Payload::of(&status(context)))
}

fn status(context: &Context) -> StandbyStatus {
    let (status, alarms) = (context.status(), context.reader().alarms());
    let is_voter = context.cluster().member(status.member()).is_some_and(|own| !own.is_learner);
    StandbyStatus {
        header: Some(context.header(context.reader().revision())),
        record: status.standby().map(|standby| standby.record()),
        is_replica: status.standby().is_some() && !is_voter,
        is_serving: status.leader() != 0 && status.is_announced(),
        is_corrupt: alarms
            .iter()
            .any(|it| it.member_id == status.member() && it.alarm() == AlarmType::Corrupt),
        applied_index: status.applied_index(),
        leaderless_ms: millis(status.health().leaderless),
        leaderless_min_ms: millis(LEADERLESS_TIMEOUTS * context.options.election_timeout),
        members: cluster::members(context),
    }
}

/// Checks a plan that is about to be stored. Later steps only compare theirs with it.
fn check(context: &Context, method: Method, plan: &PromotionPlan) -> Result<(), Status> {
    let found = status(context);
    if found.record.is_some_and(|record| record.stage() != Stage::Following) {
        return Ok(());
    }
    let is_valid = plan.old_cluster_id == context.status().cluster()
        && ![0, plan.old_cluster_id].contains(&plan.cluster_id)
        && (1..1 << 50).contains(&plan.revision_bump)
        && plan.members.iter().any(|it| it.old_id == context.status().member())
        && plan.members.iter().all(|it| it.id != 0 && !it.peer_urls.is_empty());
    if !found.is_replica {
        Err(refusal("this member is no replica"))
    } else if context.cluster().member(context.status().member()).is_none() {
        // It lacks the users too, so it has admitted anyone.
        Err(refusal("this replica has no data yet"))
    } else if !is_valid {
        Err(refusal("the plan is not for this replica"))
    } else if method == Method::StandbyDetach && found.leaderless_ms < found.leaderless_min_ms {
        Err(refusal("this replica has heard a leader a moment ago"))
    } else {
        Ok(())
    }
}

async fn change(
    context: &Context,
    step: impl FnOnce(&Standby) -> Result<(), Error> + Send + 'static,
) -> Result<(), Status> {
    let standby = Arc::clone(context.status().standby().expect("the caller has checked the role"));
    context.workers.short.run(move || step(&standby)).await?.map_err(|error| match error {
        Error::Busy => Status::new(Code::Unavailable, error.to_string()),
        _ => refusal(&error.to_string()),
    })
}

/// Admits administrators, by the users that this member knows. Tokens do not count: after a start without a quorum, the
/// member cannot know which have expired.
async fn authorize(
    context: &Context,
    permit: &Permit<'_>,
    user: String,
    password: String,
) -> Result<(), Status> {
    let (auth, password) = (context.reader().auth(), password::shorten(password));
    if !auth.is_enabled() {
        let is_admitted = !v2_users::store::is_guarded(context)
            || v2_users::login::admits_as_root(context, permit.applicant(), &user, password)
                .await?;
        return if is_admitted { Ok(()) } else { Err(errors::NEEDS_ROOT_OF_V2) };
    }
    let caller = permit.caller();
    let user = if user.is_empty() {
        // A proxy sends a token, so that its own certificate does not count for its clients.
        caller
            .common_name()
            .filter(|_| caller.token().is_none())
            .ok_or(errors::USER_EMPTY)?
            .to_owned()
    } else {
        let (hash, _) = auth.password_hash(&user).map_err(IntoStatus::into_status)?;
        if !password::is_right(context, caller, password, hash).await? {
            password::log_failure(caller, &user);
            permit.trail.checked_password(&user, false);
            return Err(errors::AUTH_FAILED);
        }
        user
    };
    let author = Author { username: user.into(), revision: auth.revision() };
    permit.trail.verified(|| Some(author.username.clone()).filter(|name| auth.has_user(name)));
    auth.check_admin(&author).map_err(IntoStatus::into_status)
}

fn refusal(reason: &str) -> Status {
    Status::new(Code::FailedPrecondition, format!("quorate: {reason}"))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
