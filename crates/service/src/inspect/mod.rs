//! The Inspect service: what fills the store, who loads the member, and when revisions were applied.
//!
//! Everything here is local, in memory, and bounded whatever the number of keys and clients. Calls are always counted,
//! because operators look afterwards. See `docs/decisions/0017-console.md`.

pub(crate) mod count;
mod load;
pub(crate) mod noted;
mod space;
mod table;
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
use proto::quoratepb::{InfoResponse, LoadRequest};
use rpc::api::method::Method;
use rpc::api::payload::Payload;
use rpc::api::status::Status;
use rpc::api::{decode, errors};
use rpc::budget::{Budget, Reservation};

use crate::admission::Permit;
use crate::audit;
use crate::context::Context;
use crate::stats::KnownClients;

const TICK: Duration = Duration::from_secs(1);
const TICK_LEAD: Duration = Duration::from_millis(20);

/// What all threads of a member share for the service.
pub struct Inspection {
    settings: Box<dyn Fn() -> InfoResponse + Send + Sync>,
    windows: Mutex<load::Windows>,
    noted: Mutex<noted::Rings>,
    times: Mutex<times::Times>,
    threads: Mutex<Vec<watchers::Thread>>,
    walks: Line,
    censuses: Line,
    audit: Option<Arc<audit::Log>>,
}

impl Inspection {
    /// Creates it. `settings` returns what only the server knows, and may read files.
    pub fn new(settings: impl Fn() -> InfoResponse + Send + Sync + 'static) -> Self {
        let (windows, noted, times, threads) = Default::default();
        Self {
            settings: Box::new(settings),
            windows,
            noted,
            times,
            threads,
            walks: Line::new(),
            censuses: Line::new(),
            audit: None,
        }
    }

    /// Lets all calls be recorded in `audit`.
    pub fn with_audit(self, audit: Option<Arc<audit::Log>>) -> Self {
        Self { audit, ..self }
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

/// What one thread counts of its calls.
#[derive(Debug)]
pub(crate) struct Local {
    member: Arc<Inspection>,
    counter: count::Counter,
    pub(crate) audit: Option<Arc<audit::Log>>,
    pub(crate) known_clients: KnownClients,
}

impl Local {
    pub(crate) fn new(member: Arc<Inspection>) -> Self {
        Self {
            audit: member.audit.clone(),
            member,
            counter: count::Counter::default(),
            known_clients: KnownClients::default(),
        }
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
    permit: &Permit<'_>,
    method: Method,
    message: Bytes,
) -> Result<Payload, Status> {
    let inspection = Arc::clone(&context.inspect.member);
    let mut payload = match method {
        Method::InspectLoad => {
            let (request, now): (LoadRequest, _) = (decode(message)?, context.now());
            let sum = move || {
                let windows = inspection.windows.lock().clone();
                windows.sum(&request, now)
            };
            Payload::of(&context.workers.inspection.run(sum).await?)
        }
        Method::InspectRequests => Payload::of(&inspection.noted.lock().response()),
        Method::InspectWatchers => Payload::of(&watchers::census(context).await?),
        Method::InspectTimes => {
            let (request, now) = (decode(message)?, times::Mark::now(context));
            let mut response = inspection.times.lock().convert(&request, now);
            if let Some(log) = context.audit() {
                response.authors = log.authors(&request.revisions[..response.times_ms.len()]);
                response.has_audit_log = true;
            }
            Payload::of(&response)
        }
        _ => Payload::of(&InfoResponse {
            time_ms: unix_ms(context),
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

fn describe(inspection: &Inspection) -> InfoResponse {
    let leader_changes_last_hour = inspection.times.lock().leader_changes();
    InfoResponse { leader_changes_last_hour, ..(inspection.settings)() }
}

/// Hands the thread's counts over once a second. The first thread also notes the revision.
pub(crate) async fn run(context: &Context) {
    let mut may_be_behind = false;
    loop {
        let slept = context.now();
        // Just before a second of the clock ends, so that a revision gets the second in which it was applied.
        let passed = (context.runtime.unix_time() + 2 * TICK_LEAD).subsec_nanos();
        context.sleep((TICK + TICK_LEAD).saturating_sub(Duration::from_nanos(passed.into()))).await;
        context.inspect.counter.next_second(context);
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
        context.inspect.member.times.lock().note(mark, status.leader_changes());
    }
}

fn unix_ms(context: &Context) -> i64 {
    i64::try_from(context.runtime.unix_time().as_millis()).unwrap_or(i64::MAX)
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Copies at most `length` bytes, so that nothing keeps a request's buffer alive.
fn beginning(bytes: &[u8], length: usize) -> Bytes {
    Bytes::copy_from_slice(&bytes[..bytes.len().min(length)])
}
