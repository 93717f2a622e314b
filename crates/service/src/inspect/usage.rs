//! `Usage`: one walk at a time, in steps on the threads for long work. It ends when its caller leaves.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use machine::quota::BesideKeys;
use prost::Message as _;
use proto::quoratepb::{UsageRequest, UsageResponse};
use rpc::api::errors;
use rpc::api::payload::Payload;
use rpc::api::status::Status;
use rpc::api::streams::ResponseStream;
use rpc::future::unless;
use rpc::pressure::Level;

use super::Inspection;
use super::space::Tree;
use crate::admission::{self, Permit};
use crate::context::Context;

/// Also while a call waits for its turn, so that its client can tell a paused member from a busy one.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) async fn stream(
    context: &Context,
    inspection: &Inspection,
    permit: &Permit<'_>,
    request: UsageRequest,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    context.check_memory(Level::Critical)?;
    let keys_read = Cell::new(0);
    let mut measured = pin!(measure(context, inspection, permit, request, &keys_read));
    let payload = loop {
        if let Some(payload) = context.within(PROGRESS_INTERVAL, &mut measured).await {
            break payload;
        }
        let progress = UsageResponse { keys_read: keys_read.get(), ..UsageResponse::default() };
        // The walk goes on meanwhile: others would wait for a thread that it is given and does not use.
        let mut sending = pin!(out.send(Payload::of(&progress)));
        match unless(&mut measured, &mut sending).await {
            Ok(payload) => break sending.await.or(Err(errors::CANCELED)).and(payload),
            Err(sent) => sent.or(Err(errors::CANCELED))?,
        }
    };
    out.send(payload?).await.or(Err(errors::CANCELED))
}

async fn measure(
    context: &Context,
    inspection: &Inspection,
    permit: &Permit<'_>,
    request: UsageRequest,
    keys_read: &Cell<u64>,
) -> Result<Payload, Status> {
    let _turn = inspection.walks.enter().await?;
    let mut walk = context.reader().begin_usage(&request.prefix);
    let mut tree = Tree::new(&request.prefix, request.depth);
    loop {
        let step = move || (walk.step(&mut |key, usage| tree.add(key, usage)), walk, tree);
        let has_ended;
        (has_ended, walk, tree) = context.workers.inspection.run(step).await?;
        if has_ended.map_err(|fault| context.read_fault(&fault.into()))? {
            break;
        }
        keys_read.set(tree.keys_read);
    }
    let BesideKeys { leases, lease_bytes, auth_bytes } = if request.prefix.is_empty() {
        context.reader().beside_keys()
    } else {
        BesideKeys::default()
    };
    let response = UsageResponse {
        revision: walk.revision(),
        is_partial: walk.is_partial(),
        leases,
        lease_bytes,
        auth_bytes,
        ..tree.finish()
    };
    admission::confirm(context, permit).await?;
    let held = permit.responses().reserve_response(response.encoded_len()).await?;
    Ok(Payload::of(&response).holding(Some(held)))
}
