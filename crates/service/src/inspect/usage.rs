//! `Usage`: one walk at a time, in steps on the threads for long work. It ends when its caller leaves.

use std::time::Duration;

use prost::Message as _;
use proto::quoratepb::{UsageRequest, UsageResponse};

use super::space::Tree;
use crate::admission::{self, Permit};
use crate::api::errors;
use crate::api::payload::Payload;
use crate::api::status::Status;
use crate::api::streams::ResponseStream;
use crate::context::Context;
use crate::pressure::Level;
use crate::runtime::unless;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// Others wait for the walk of a client that does not read.
const UNREAD_MAX: Duration = Duration::from_secs(10);

pub(crate) async fn stream(
    context: &Context,
    permit: &Permit<'_>,
    request: UsageRequest,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    context.check_memory(Level::Critical)?;
    let turn = unless(context.inspect.member.walks.enter(), out.gone())
        .await
        .or(Err(errors::CANCELED))??;
    let mut work =
        (context.reader().begin_usage(&request.prefix), Tree::new(&request.prefix, request.depth));
    let mut reported = context.now();
    loop {
        let (mut walk, mut tree) = work;
        let step = move || (walk.step(&mut |key, usage| tree.add(key, usage)), (walk, tree));
        let has_ended;
        (has_ended, work) = context.workers.inspection.run(step).await?;
        if has_ended.map_err(|fault| context.read_fault(&fault.into()))? {
            break;
        }
        if context.since(reported) >= PROGRESS_INTERVAL {
            reported = context.now();
            let progress = Payload::of(&UsageResponse {
                keys_read: work.1.keys_read,
                ..UsageResponse::default()
            });
            context
                .within(UNREAD_MAX, out.send(progress))
                .await
                .and_then(Result::ok)
                .ok_or(errors::CANCELED)?;
        }
    }
    let (walk, tree) = work;
    let response =
        UsageResponse { revision: walk.revision(), is_partial: walk.is_partial(), ..tree.finish() };
    admission::confirm(context, permit).await?;
    let held = context.reserve_response(permit.responses(), response.encoded_len()).await?;
    let payload = Payload::of(&response).holding(Some(held));
    drop((response, walk, turn));
    out.send(payload).await.or(Err(errors::CANCELED))
}
