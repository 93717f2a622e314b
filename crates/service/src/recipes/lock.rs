//! The Lock service: the holder of a lock is the first session in its queue ([`crate::recipes`]).

use std::rc::Rc;

use proto::etcdserverpb::DeleteRangeRequest;
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use rpc::api::errors;
use rpc::api::payload::Payload;
use rpc::api::status::Status;

use crate::admission::Permit;
use crate::context::Context;
use crate::recipes::{Recipes, Session, acquire, checked_key, propose_for_recipe};
use crate::requests::log_request;

pub(crate) async fn lock(
    context: &Rc<Context>,
    recipes: &Recipes,
    permit: &Permit<'_>,
    request: LockRequest,
) -> Result<Payload, Status> {
    let LockRequest { name, lease } = request;
    let session = Session { context, recipes, permit, name: &name, lease };
    let held = acquire(session, None, errors::MUTEX_SESSION_EXPIRED).await?;
    Ok(Payload::of(&LockResponse { header: Some(context.header(held.first_at)), key: held.key }))
}

pub(crate) async fn unlock(
    context: &Context,
    permit: &Permit<'_>,
    request: UnlockRequest,
) -> Result<Payload, Status> {
    let delete = DeleteRangeRequest { key: checked_key(request.key)?, ..Default::default() };
    let delete = log_request!(delete_range, delete);
    let (revision, _deleted) = propose_for_recipe(context, permit, delete).await?;
    Ok(Payload::of(&UnlockResponse { header: Some(context.header(revision)) }))
}
