//! Metrics of fair queues. They name no user and no certificate, because `/metrics` needs no login.

#![expect(clippy::cast_precision_loss, reason = "counters stay below 2^53")]

use std::cmp::Reverse;
use std::collections::BTreeMap;

use rpc::fair_queue::{ClientName, FairQueue, REPORTED_CLIENTS_MAX, Report};

use super::family::{Family, families, labels};

/// Waiting calls from which an address is shown. Otherwise every client would leave a series behind in time.
const SHOWN_CALLS_MIN: usize = 16;

/// Returns the metric families of queues, each with its value of the label `queue`. Those with the same value are added up.
pub fn queue_families<'a>(
    queues: impl IntoIterator<Item = (&'a str, &'a FairQueue)>,
) -> Vec<Family> {
    let mut reports: BTreeMap<&str, Vec<Report>> = BTreeMap::new();
    for (name, queue) in queues {
        reports.entry(name).or_default().push(queue.report());
    }
    let total = |count: fn(&Report) -> u64| {
        reports.iter().map(move |(queue, reports)| {
            (labels(&[("queue", queue)]), reports.iter().map(count).sum::<u64>() as f64)
        })
    };
    let clients = reports.iter().flat_map(|(queue, reports)| {
        busiest(reports).into_iter().map(move |(address, calls)| {
            (labels(&[("address", &address), ("queue", queue)]), calls as f64)
        })
    });
    families! {
        gauges "quorate_queue_waiting_calls" = clients,
            "Calls that wait for their turn, by the addresses of the busiest clients.";
        counters "quorate_queue_waits_total" = total(|report| report.waits),
            "Calls that had to wait for their turn.";
        counters "quorate_queue_refused_total" = total(|report| report.refused),
            "Calls that were refused because the queue was full.";
        counters "quorate_queue_timeouts_total" = total(|report| report.timed_out),
            "Calls that timed out in the queue.";
    }
}

/// Returns the waiting calls of the busiest addresses, and those of all others.
fn busiest(reports: &[Report]) -> Vec<(String, usize)> {
    let mut sums = BTreeMap::new();
    for (address, calls) in reports.iter().flat_map(|report| &report.clients) {
        *sums.entry(ClientName::Address(*address).to_string()).or_default() += calls;
    }
    let mut shown: Vec<_> = sums.into_iter().filter(|(_, sum)| *sum >= SHOWN_CALLS_MIN).collect();
    shown.sort_by_key(|(_, calls)| Reverse(*calls));
    shown.truncate(REPORTED_CLIENTS_MAX);
    let all: usize = reports.iter().map(|report| report.waiting).sum();
    shown.push(("other".to_owned(), all - shown.iter().map(|(_, calls)| calls).sum::<usize>()));
    shown
}
