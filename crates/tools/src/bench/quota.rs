//! Ends a run before it fills the database, which would make the cluster refuse everyone's writes.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use client::{Code, HttpClient, Tls};
use parking_lot::Mutex;
use proto::etcdserverpb::StatusResponse;

use super::driver::Run;
use crate::exit::{ERROR, Failure};
use crate::printer::si_bytes;

const PERCENT_MAX: u64 = 75;
/// The default of etcd.
const USUAL_BYTES: u64 = 2 << 30;
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
const STATUS_INTERVAL: Duration = Duration::from_millis(200);
/// A server's size lacks what it has not committed yet, so the writes during so many of its last changes are added to it.
const CHANGES_OF_LAG: usize = 4;

/// What the last status has said.
#[derive(Debug, Clone, Copy)]
struct Reading {
    size: u64,
    quota: u64,
    /// The bytes of this run that the size includes.
    written: u64,
}

/// Returns when the database is nearly full. Without the permission to ask for its size, it never returns.
pub(super) async fn guard(run: &Run, tls: Option<&Tls>) -> Failure {
    let last = Mutex::new(None);
    // A status can take seconds when the server is busy, and the run writes on meanwhile.
    tokio::select! {
        alarm = read_sizes(run, tls, &last) => alarm,
        nearly_full = estimate(run, &last) => nearly_full,
    }
}

async fn estimate(run: &Run, last: &Mutex<Option<Reading>>) -> Failure {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(Reading { size, quota, written }) = *last.lock() else { continue };
        let used = size + run.bytes_written() - written;
        if used > quota / 100 * PERCENT_MAX {
            let [used, quota] = [used, quota].map(si_bytes);
            let remedy = "Compact its history, or make the run shorter";
            let text = format!("stopped: the database uses up to {used} of {quota}. {remedy}");
            return Failure::new(ERROR, text);
        }
    }
}

/// Returns only if the database is full.
async fn read_sizes(run: &Run, tls: Option<&Tls>, last: &Mutex<Option<Reading>>) -> Failure {
    let (mut of_metrics, mut written) = (None, VecDeque::from([0; CHANGES_OF_LAG]));
    let mut size = 0;
    loop {
        let written_before = run.bytes_written();
        let status = match run.client.with_timeout(run.timeout).status().await {
            Ok(status) => status,
            Err(error) if error.code() == Some(Code::PermissionDenied) => {
                std::future::pending().await
            }
            Err(_unavailable) => {
                tokio::time::sleep(STATUS_INTERVAL).await;
                continue;
            }
        };
        if let Some(alarm) = alarm(&status) {
            return alarm;
        }
        if std::mem::replace(&mut size, status.db_size_in_use) != size {
            written.pop_front();
            written.push_back(written_before);
        }
        let quota = match (status.db_size_quota, of_metrics) {
            (0, Some(quota)) => quota,
            (0, None) => {
                let read = tokio::time::timeout(run.timeout, read_metric(run, tls)).await;
                *of_metrics.insert(read.ok().flatten().unwrap_or(USUAL_BYTES))
            }
            (quota, _) => quota.try_into().unwrap_or(u64::MAX),
        };
        *last.lock() = Some(Reading { size: size.unsigned_abs(), quota, written: written[0] });
        tokio::time::sleep(STATUS_INTERVAL).await;
    }
}

/// Returns what to do if the database is full.
pub(super) fn alarm(status: &StatusResponse) -> Option<Failure> {
    let text = "the database is full (NOSPACE), and the cluster refuses all writes. Run 'quorate ctl compaction REVISION', \
                'quorate ctl defrag --cluster' and 'quorate ctl alarm disarm'";
    status.errors.iter().any(|error| error.contains("NOSPACE")).then(|| Failure::new(ERROR, text))
}

/// etcd before 3.6 reports its quota only as a metric.
async fn read_metric(run: &Run, tls: Option<&Tls>) -> Option<u64> {
    let endpoint = run.client.endpoints().first()?;
    let scheme = if tls.is_some() && !endpoint.contains("://") { "https://" } else { "" };
    let client = HttpClient::new(tls.cloned().unwrap_or_default()).ok()?;
    let connection = client.connect(&format!("{scheme}{endpoint}")).await.ok()?;
    let request = http::Request::get("/metrics").body(Bytes::new()).ok()?;
    let (_, body) = connection.send(request).await.ok()?.whole().await.ok()?;
    let mut lines = std::str::from_utf8(&body).ok()?.lines();
    let value = lines.find_map(|line| line.strip_prefix("etcd_server_quota_backend_bytes "))?;
    // Go writes large numbers with an exponent. A negative quota is none.
    Some(format!("{:.0}", value.parse::<f64>().ok()?).parse().unwrap_or(u64::MAX))
}
