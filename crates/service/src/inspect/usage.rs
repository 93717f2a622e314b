//! `Usage`: one walk at a time, in steps on the threads for long work. It ends when its caller leaves.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use machine::KeyUsage;
use machine::quota::BesideKeys;
use machine::rules::{MATCHES_MAX, Pattern};
use prost::Message as _;
use proto::quoratepb::{PrefixUsage, UsageRequest, UsageResponse};
use rpc::api::errors;
use rpc::api::payload::Payload;
use rpc::api::status::{Code, Status};
use rpc::api::streams::ResponseStream;
use rpc::future::unless;
use rpc::pressure::Level;

use super::Inspection;
use super::space::Tree;
use crate::admission::access::{ReadRight, administrator};
use crate::admission::{self, Permit};
use crate::context::Context;
use crate::requests::prefix_end;

/// Also while a call waits for its turn, so that its client can tell a paused member from a busy one.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// The limited prefixes in one response.
const LIMITED_MAX: usize = 2000;

pub(crate) async fn stream(
    context: &Context,
    inspection: &Inspection,
    permit: &Permit<'_>,
    request: UsageRequest,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    authorize(context, permit, &request)?;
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
    let pattern = (!request.pattern.is_empty()).then(|| Pattern::parse(&request.pattern));
    let pattern =
        pattern.transpose().map_err(|bad| Status::new(Code::InvalidArgument, bad.to_string()))?;
    let prefix = pattern.as_ref().map_or(&request.prefix[..], Pattern::fixed_part);
    let (mut walk, mut tree) =
        (context.reader().begin_usage(prefix), Tree::new(prefix, request.depth));
    let mut matches = Matches { pattern, found: Vec::new() };
    loop {
        let step = move || {
            let stepped = walk.step(&mut |key, usage| {
                tree.add(key, usage);
                matches.add(key, usage);
            });
            (stepped, walk, tree, matches)
        };
        let has_ended;
        (has_ended, walk, tree, matches) = context.workers.inspection.run(step).await?;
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
    let mut prefixes = matches.found;
    if matches.pattern.is_none() {
        prefixes = super::prefixes(context, usize::MAX).await?.prefixes;
        prefixes.retain(|usage| usage.prefix.starts_with(&request.prefix));
        prefixes.truncate(LIMITED_MAX);
    }
    let response = UsageResponse {
        prefixes,
        revision: walk.revision(),
        is_partial: walk.is_partial(),
        leases,
        lease_bytes,
        auth_bytes,
        ..tree.finish()
    };
    admission::confirm(context, permit).await?;
    authorize(context, permit, &request)?;
    let held = permit.responses().reserve_response(response.encoded_len()).await?;
    Ok(Payload::of(&response).holding(Some(held)))
}

/// Lets a user measure a prefix that it may read. Other users' data, rules and the keys of the v2
/// API are for administrators.
fn authorize(context: &Context, permit: &Permit<'_>, request: &UsageRequest) -> Result<(), Status> {
    let UsageRequest { prefix, pattern, .. } = request;
    if !pattern.is_empty() || matches!(prefix[..], [] | [0, ..]) {
        return administrator(context, permit);
    }
    ReadRight::to_read(context, Some(permit), prefix, &prefix_end(prefix))?.confirm(context)
}

/// The sums of the prefixes that match a pattern. One more than a rule may have shows the excess.
struct Matches {
    pattern: Option<Pattern>,
    found: Vec<PrefixUsage>,
}

impl Matches {
    /// Keys come in order, so those of one prefix are adjacent.
    fn add(&mut self, key: &[u8], usage: KeyUsage) {
        let Some(prefix) = self.pattern.as_ref().and_then(|it| it.prefix_of(key)) else { return };
        if self.found.last().is_none_or(|last| last.prefix != prefix) {
            if self.found.len() > MATCHES_MAX {
                return;
            }
            self.found
                .push(PrefixUsage { prefix: Bytes::copy_from_slice(prefix), ..Default::default() });
        }
        let last = self.found.last_mut().expect("it was just added");
        last.bytes += usage.live_bytes + usage.old_bytes;
        last.keys += u64::from(usage.live_bytes > 0);
    }
}
