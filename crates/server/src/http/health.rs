//! `/health`, `/livez` and `/readyz`.

use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use node::{HealthStatus, Shedding};
use port::http::body::ResponseBody;
use port::http::health::report;
use port::http::text;
use process::memory;
use proto::etcdserverpb::{AlarmType, RangeRequest};
use rpc::api::errors;
use rpc::pressure::Level;

use super::serving::Serving;

const DISK_POLL: Duration = Duration::from_millis(20);

/// One health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    DataCorruption,
    /// The member can read its store, whether or not it serves clients.
    Alive,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

/// The endpoints and their checks.
const ENDPOINTS: [(&str, &[Check]); 2] = [
    ("livez", &[Check::Alive]),
    (
        "readyz",
        &[
            Check::DataCorruption,
            Check::SerializableRead,
            Check::LinearizableRead,
            Check::NonLearner,
        ],
    ),
];

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::Alive | Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    async fn run(self, serving: &Serving) -> Result<(), String> {
        let gate = serving.services.status();
        match self {
            Self::DataCorruption if gate.is_corrupt() => Err("alarm activated: CORRUPT".into()),
            Self::NonLearner if gate.is_plain_learner() || gate.awaits_vote() => {
                Err("not supported for learner".into())
            }
            Self::DataCorruption | Self::NonLearner => Ok(()),
            Self::SerializableRead if gate.shedding() == Some(Shedding::Stalled) => {
                Err(errors::DISK_STALLED.message.into_owned())
            }
            Self::SerializableRead if memory::current_level() >= Level::Critical => {
                Err(errors::MEMORY_LOW.message.into_owned())
            }
            Self::Alive | Self::SerializableRead => probe(serving, true).await,
            Self::LinearizableRead => probe(serving, false).await,
        }
    }
}

/// Reads one key without its value. The result does not matter.
async fn probe(serving: &Serving, serializable: bool) -> Result<(), String> {
    check_alive(serving)?;
    let status = serving.services.status();
    let awaits_root = serving.services.options().auth.awaits_root(serving.services.reader().auth());
    if !serializable && (!status.is_announced() || awaits_root) {
        return Err(errors::CATCHING_UP.message.into_owned());
    }
    let request = RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        limit: 1,
        keys_only: true,
        serializable,
        ..RangeRequest::default()
    };
    serving.services.range(request).await.map_err(|status| status.message.into_owned())?;
    if serializable { Ok(()) } else { wait_for_disk(serving).await }
}

/// A leader reads without its disk, so a read alone would call a single member ready while no
/// write works. etcd's read waits for the disk, and so does the probe.
async fn wait_for_disk(serving: &Serving) -> Result<(), String> {
    loop {
        let health = serving.services.status().health();
        if !health.awaits_disk {
            return Ok(());
        }
        if health.oldest_job >= serving.services.options().request_timeout {
            return Err(stalled(&health));
        }
        tokio::time::sleep(DISK_POLL).await;
    }
}

fn stalled(health: &HealthStatus) -> String {
    format!("the disk has been stalled for {} s", health.oldest_job.as_secs())
}

/// Fails if only a restart can help. The node may be blocked by a read while it applies an entry, and cannot exit then.
fn check_alive(serving: &Serving) -> Result<(), String> {
    let health = serving.services.status().health();
    let has_ticked = !health.at.0.is_zero();
    let silence = serving.services.now().since(health.at);
    if health.must_exit() {
        Err(stalled(&health))
    } else if has_ticked && health.config.stall_exit.is_some_and(|exit| silence >= exit) {
        Err(format!("raft has not run for {} s", silence.as_secs()))
    } else {
        Ok(())
    }
}

/// Answers `/health`.
pub(super) async fn health(serving: &Serving, query: &str) -> Response<ResponseBody> {
    let bad = is_unhealthy(serving, query).await;
    serving.metrics.health_checked(bad.is_none());
    report(bad)
}

async fn is_unhealthy(serving: &Serving, query: &str) -> Option<String> {
    for alarm in serving.services.reader().alarms().iter() {
        let name = match alarm.alarm() {
            AlarmType::Nospace => "NOSPACE",
            AlarmType::Corrupt => "CORRUPT",
            AlarmType::None => "UNKNOWN",
        };
        if !parameters(query, "exclude").any(|excluded| excluded == name) {
            return Some(format!("ALARM {name}"));
        }
    }
    let serializable = is_serializable(query);
    // As with NOSPACE, writes fail, and a liveness probe must not restart the member for that.
    let minds_space = !serializable && !parameters(query, "exclude").any(|it| it == "NOSPACE");
    if minds_space && memory::current_level() >= Level::Low {
        return Some("SHORT OF MEMORY".into());
    }
    if !serializable && serving.services.status().leader() == 0 {
        return Some("RAFT NO LEADER".into());
    }
    if !serializable && serving.services.status().awaits_vote() {
        return Some("LEARNER DOES NOT VOTE YET".into());
    }
    probe(serving, serializable).await.err().map(|error| format!("RANGE ERROR:{error}"))
}

/// Answers `/livez…` and `/readyz…`. Returns `None` for other paths.
pub(super) async fn checks(
    serving: &Serving,
    path: &str,
    query: &str,
) -> Option<Response<ResponseBody>> {
    let path = path.strip_prefix('/')?;
    let (endpoint, all) = ENDPOINTS.into_iter().find(|(name, _)| path.starts_with(name))?;
    let rest = &path[endpoint.len()..];
    let chosen: Vec<Check> = match rest.strip_prefix('/') {
        None if rest.is_empty() => without_excluded(all, query),
        Some(name) => all.iter().copied().filter(|check| check.name() == name).collect(),
        None => return None,
    };
    if chosen.is_empty() && !rest.is_empty() {
        return None;
    }
    Some(run(serving, endpoint, &chosen, parameters(query, "verbose").next().is_some()).await)
}

/// Answers a probe of a member that has no data to serve. It is alive, because a restart would only delay it.
pub(crate) fn without_data(uri: &http::Uri, reason: &str) -> Option<Response<ResponseBody>> {
    let is_serializable = is_serializable(uri.query().unwrap_or_default());
    Some(match uri.path() {
        "/health" => report((!is_serializable).then(|| reason.to_owned())),
        path if path.starts_with("/livez") => text(StatusCode::OK, "ok\n"),
        path if path.starts_with("/readyz") => {
            let check = Check::LinearizableRead.name();
            text(StatusCode::SERVICE_UNAVAILABLE, format!("[-]{check} failed: {reason}\n\n"))
        }
        _ => return None,
    })
}

fn is_serializable(query: &str) -> bool {
    parameters(query, "serializable").next() == Some("true")
}

fn without_excluded(all: &[Check], query: &str) -> Vec<Check> {
    for name in parameters(query, "exclude") {
        if !all.iter().any(|check| check.name() == name) {
            tracing::warn!(name, "some health checks cannot be excluded");
        }
    }
    let is_excluded = |check: &Check| parameters(query, "exclude").any(|name| name == check.name());
    all.iter().copied().filter(|check| !is_excluded(check)).collect()
}

async fn run(
    serving: &Serving,
    endpoint: &str,
    checks: &[Check],
    verbose: bool,
) -> Response<ResponseBody> {
    let mut lines = String::new();
    let mut all_well = true;
    for check in checks {
        let result = check.run(serving).await;
        serving.metrics.check_ran(endpoint, check.name(), result.is_ok());
        all_well &= result.is_ok();
        let line = match result {
            Ok(()) => writeln!(lines, "[+]{} ok", check.name()),
            Err(error) => writeln!(lines, "[-]{} failed: {error}", check.name()),
        };
        line.expect("a string takes all");
    }
    if !all_well {
        tracing::warn!(check = endpoint, reason = %lines.trim_end(), "Health check error");
        return text(StatusCode::SERVICE_UNAVAILABLE, lines + "\n");
    }
    text(StatusCode::OK, if verbose { lines + "ok\n" } else { "ok\n".into() })
}

/// Returns the values of a query parameter.
fn parameters<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    query.split('&').filter_map(move |pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        (key == name).then_some(value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_parameters_may_repeat_and_lack_values() {
        let query = "exclude=NOSPACE&verbose&exclude=CORRUPT&x=1";
        assert_eq!(parameters(query, "exclude").collect::<Vec<_>>(), ["NOSPACE", "CORRUPT"]);
        assert_eq!(parameters(query, "verbose").next(), Some(""));
        assert_eq!(parameters(query, "serializable").next(), None);
    }
}
