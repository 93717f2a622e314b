//! The Inspect service: what fills the store, who loads the member, and when revisions were applied.
//!
//! Everything here is local, in memory, and bounded whatever the number of keys and clients. Calls are always counted,
//! because operators look afterwards. See `docs/decisions/0017-console.md`.

mod space;
mod times;
pub(crate) mod usage;
pub(crate) mod watchers;

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::quoratepb::{InfoResponse, LoadRequest, PrefixesResponse};
use rpc::api::method::Method;
use rpc::api::payload::Payload;
use rpc::api::status::Status;
use rpc::api::{decode, errors};
use rpc::budget::{Budget, Reservation};

use crate::activity::Activity;
use crate::admission::Permit;
use crate::context::Context;

/// The prefixes in the description of a member.
const SUMMARY_PREFIXES: usize = 20;
const TICK: Duration = Duration::from_secs(1);
const TICK_LEAD: Duration = Duration::from_millis(20);

/// What all threads of a member share for the service.
pub struct Inspection {
    settings: Box<dyn Fn() -> InfoResponse + Send + Sync>,
    pub(crate) activity: Arc<Activity>,
    times: Mutex<times::Times>,
    threads: Mutex<Vec<watchers::Thread>>,
    walks: Line,
    censuses: Line,
}

impl Inspection {
    /// Creates it. `settings` returns what only the server knows, and may read files.
    pub fn new(settings: impl Fn() -> InfoResponse + Send + Sync + 'static) -> Self {
        Self {
            settings: Box::new(settings),
            activity: Arc::default(),
            times: Mutex::default(),
            threads: Mutex::default(),
            walks: Line::new(),
            censuses: Line::new(),
        }
    }
}

impl Default for Inspection {
    fn default() -> Self {
        Self::new(InfoResponse::default)
    }
}

impl fmt::Debug for Inspection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Inspection")
    }
}

/// Lets one caller work, and a few wait.
struct Line {
    places: Budget,
    turn: Budget,
}

impl Line {
    const WAITING_MAX: usize = 4;

    fn new() -> Self {
        Self { places: Budget::new(1 + Self::WAITING_MAX), turn: Budget::new(1) }
    }

    async fn enter(&self) -> Result<[Reservation; 2], Status> {
        let place = self.places.try_reserve(1).ok_or(errors::TOO_MANY_REQUESTS)?;
        Ok([place, self.turn.reserve(1).await.ok_or(errors::STOPPED)?])
    }
}

/// Serves the methods with one response.
pub(crate) async fn unary(
    context: &Context,
    inspection: &Arc<Inspection>,
    permit: &Permit<'_>,
    method: Method,
    message: Bytes,
) -> Result<Payload, Status> {
    let inspection = Arc::clone(inspection);
    let mut payload = match method {
        Method::InspectLoad => {
            let (request, now): (LoadRequest, _) = (decode(message)?, context.now());
            let sum = move || {
                let windows = inspection.activity.windows.lock().clone();
                windows.sum(&request, now)
            };
            Payload::of(&context.workers.inspection.run(sum).await?)
        }
        Method::InspectRequests => Payload::of(&inspection.activity.noted.lock().response()),
        Method::InspectWatchers => Payload::of(&watchers::census(&inspection).await?),
        Method::InspectTimes => {
            let (request, now) = (decode(message)?, times::Mark::now(context));
            let mut response = inspection.times.lock().convert(&request, now);
            if let Some(log) = context.audit() {
                response.authors = log.authors(&request.revisions[..response.times_ms.len()]);
                response.has_audit_log = true;
            }
            Payload::of(&response)
        }
        Method::InspectPrefixes => Payload::of(&prefixes(context, usize::MAX).await?),
        _ => Payload::of(&InfoResponse {
            prefixes: Some(prefixes(context, SUMMARY_PREFIXES).await?),
            time_ms: context.unix_ms(),
            is_auth_enabled: context.reader().auth().is_enabled(),
            has_root_without_password: context.reader().auth().has_root_without_password(),
            repairs: context.peers.repairs(&context.cluster()),
            ..context.workers.short.run(move || describe(&inspection)).await?
        }),
    };
    // It does not wait, because it would hold the response meanwhile.
    payload
        .tie(permit.responses().try_reserve(payload.message_len()).ok_or(errors::NO_ANSWER_ROOM)?);
    Ok(payload)
}

/// Returns the usage of the `fullest` prefixes.
async fn prefixes(context: &Context, fullest: usize) -> Result<PrefixesResponse, Status> {
    let reader = context.reader().clone();
    let mut report = context.workers.short.run(move || reader.prefixes()).await?;
    report.prefixes.truncate(fullest);
    Ok(report)
}

fn describe(inspection: &Inspection) -> InfoResponse {
    let leader_changes_last_hour = inspection.times.lock().leader_changes();
    InfoResponse { leader_changes_last_hour, ..(inspection.settings)() }
}

/// Hands the thread's counts over once a second. The first thread also notes the revision.
pub(crate) async fn run(context: &Context, inspection: &Inspection) {
    let mut may_be_behind = false;
    loop {
        let slept = context.now();
        // Just before a second of the clock ends, so that a revision gets the second in which it was applied.
        let passed = (context.runtime.unix_time() + 2 * TICK_LEAD).subsec_nanos();
        context.sleep((TICK + TICK_LEAD).saturating_sub(Duration::from_nanos(passed.into()))).await;
        context.activity.next_second(context.now());
        let status = context.status();
        // A member that is catching up would give old revisions the present time.
        if context.node.thread() != 0 || !status.is_announced() {
            continue;
        }
        may_be_behind |= status.leader() == 0 || context.since(slept) > 2 * TICK;
        let is_late = may_be_behind;
        if may_be_behind && status.leader() != 0 {
            may_be_behind =
                !matches!(context.within(TICK, context.read_index()).await, Some(Ok(())));
        }
        let mark =
            times::Mark { is_late: is_late && !status.is_leader(), ..times::Mark::now(context) };
        inspection.times.lock().note(mark, status.leader_changes());
    }
}
