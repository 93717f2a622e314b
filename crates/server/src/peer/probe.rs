//! Probes other members: measures the round trip and the difference of the clocks.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use text::go_duration::GoDuration;

use super::connect::Kept;
use super::pipeline::Settings;
use super::urls::Urls;
use crate::config::Url;
use crate::metrics::PeerStats;

/// The path of probes.
pub const PATH: &str = "/raft/probing";

/// Time between two probes, as in etcd. Members close connections that are idle for five seconds.
const INTERVAL: Duration = Duration::from_secs(4);

/// Time between two warnings about one peer.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Clock drift above which a warning is logged.
const DRIFT_MAX: Duration = Duration::from_secs(1);

/// Time for a response.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes of a response.
const BYTES_MAX: usize = 4 << 10;

/// The response to a probe.
#[derive(Debug, Deserialize)]
struct Response {
    #[serde(rename = "Now")]
    now: String,
}

/// The result of a probe.
struct Measurement {
    round_trip: Duration,
    drift: Duration,
}

/// Probes a peer periodically. Runs as a task of the peer thread.
pub async fn run(peer: u64, urls: Rc<Urls>, settings: Rc<Settings>, stats: Arc<PeerStats>) {
    let mut idle = None;
    let mut warned: Option<Instant> = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(url) = urls.current() else { continue };
        let probed = probe(&url, &settings, &mut idle).await;
        let is_recent = warned.is_some_and(|at| at.elapsed() < WARNING_INTERVAL);
        let Measurement { round_trip, drift } = match probed {
            Ok(measurement) => measurement,
            Err(_) if is_recent => continue,
            Err(error) => {
                warned = Some(Instant::now());
                tracing::warn!(remote_peer_id = format!("{peer:x}"), %error, "prober detected unhealthy status");
                continue;
            }
        };
        stats.probed(round_trip);
        if drift > DRIFT_MAX && !is_recent {
            warned = Some(Instant::now());
            tracing::warn!(
                remote_peer_id = format!("{peer:x}"),
                clock_drift = %GoDuration::from(drift),
                rtt = %GoDuration::from(round_trip),
                "prober found high clock drift"
            );
        }
    }
}

/// Sends one probe, on the former connection if it is still open.
async fn probe(url: &Url, settings: &Settings, idle: &mut Option<Kept>) -> io::Result<Measurement> {
    let mut kept = settings.connector.keep(idle.take(), url).await?;
    let (asked, asked_at) = (Instant::now(), Timestamp::now());
    let (_, body) = kept.connection.get(url, PATH, BYTES_MAX, TIMEOUT).await?;
    let round_trip = asked.elapsed();
    let now = parse(&body)?;
    *idle = Some(kept);
    Ok(Measurement { round_trip, drift: drift(asked_at, round_trip, now) })
}

fn parse(body: &[u8]) -> io::Result<Timestamp> {
    let Response { now } = serde_json::from_slice(body)?;
    now.parse().map_err(io::Error::other)
}

/// Returns how far the other clock differs. It was read in the middle of the round trip.
fn drift(asked_at: Timestamp, round_trip: Duration, theirs: Timestamp) -> Duration {
    let half = SignedDuration::try_from(round_trip / 2).unwrap_or(SignedDuration::ZERO);
    (theirs.duration_since(asked_at) - half).unsigned_abs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_are_compared_in_the_middle_of_the_round_trip() {
        let at =
            |millis: i64| Timestamp::from_millisecond(1_700_000_000_000 + millis).expect("a time");
        let round_trip = Duration::from_millis(100);
        assert_eq!(drift(at(0), round_trip, at(50)), Duration::ZERO);
        assert_eq!(drift(at(0), round_trip, at(2050)), Duration::from_secs(2));
        assert_eq!(drift(at(0), round_trip, at(-1950)), Duration::from_secs(2));
    }

    #[test]
    fn answers_of_etcd_are_read() {
        for text in [
            r#"{"OK":true,"Now":"2026-11-29T15:12:45.286639Z"}"#,
            r#"{"OK":true,"Now":"2026-11-29T16:12:45.286639+01:00"}"#,
        ] {
            let now = parse(text.as_bytes()).expect("an answer");
            assert_eq!(now.to_string(), "2026-11-29T15:12:45.286639Z");
        }
        for bad in ["", "{}", r#"{"OK":true,"Now":"noon"}"#] {
            assert!(parse(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
