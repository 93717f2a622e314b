//! The result of a run, as a table or as JSON.

use std::time::Duration;

use serde::Serialize;

use super::command::Workload;
use super::driver::Run;
use super::tally::Outcomes;
use super::watchers::EVENT;
use crate::printer::table_with;

const HEADINGS: [&str; 9] = [
    "OPERATION",
    "COUNT",
    "ERRORS",
    "PER SECOND",
    "P50 MS",
    "P90 MS",
    "P99 MS",
    "P99.9 MS",
    "MAX MS",
];
/// A thread of the load generator that is busier than this may be what limits the rate.
const BUSY_MAX: f64 = 0.9;

#[derive(Debug, Serialize)]
pub(super) struct Report {
    workload: &'static str,
    prefix: String,
    clients: usize,
    connections: usize,
    seconds: f64,
    /// Successful requests per second; for the workload `watch`, events. CPU times are per one of these.
    per_second: f64,
    /// Known only on Linux.
    client_cpu_us: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    server_cpu_us: Option<f64>,
    is_client_saturated: bool,
    operations: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    name: &'static str,
    count: u64,
    errors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_error: Option<String>,
    per_second: f64,
    p50_ms: f64,
    p90_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    max_ms: f64,
}

#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
fn real(count: u64) -> f64 {
    count as f64
}

impl Row {
    fn new(name: &'static str, outcomes: Outcomes, seconds: f64) -> Self {
        let Outcomes { latencies, errors, first_error } = outcomes;
        let [p50_ms, p90_ms, p99_ms, p999_ms, max_ms] =
            [0.5, 0.9, 0.99, 0.999, 1.0].map(|part| real(latencies.value_at_quantile(part)) / 1e3);
        let (count, per_second) = (latencies.len(), real(latencies.len()) / seconds);
        Self {
            name,
            count,
            errors,
            first_error,
            per_second,
            p50_ms,
            p90_ms,
            p99_ms,
            p999_ms,
            max_ms,
        }
    }

    fn cells(&self) -> Vec<String> {
        let digits = usize::from(self.per_second < 100.0);
        let rate = format!("{:.digits$}", self.per_second);
        let counts = [self.name.to_owned(), self.count.to_string(), self.errors.to_string(), rate];
        let times = [self.p50_ms, self.p90_ms, self.p99_ms, self.p999_ms, self.max_ms];
        let times =
            times.map(|ms| if self.count == 0 { "-".to_owned() } else { format!("{ms:.2}") });
        counts.into_iter().chain(times).collect()
    }
}

impl Report {
    pub(super) fn new(
        run: &Run,
        took: Duration,
        own_cpu: Option<Duration>,
        server_cpu: Option<Duration>,
    ) -> Self {
        let (seconds, load) = (took.as_secs_f64(), &run.options.load);
        let outcomes = run.tally.outcomes().into_iter();
        let operations: Vec<Row> =
            outcomes.map(|(name, outcomes)| Row::new(name, outcomes, seconds)).collect();
        let counts_events = run.options.workload == Workload::Watch && run.options.watchers > 0;
        let counted = operations.iter().filter(|row| (row.name == EVENT) == counts_events);
        let count: u64 = counted.map(|row| row.count).sum();
        let each = |cpu: Duration| cpu.as_secs_f64() * 1e6 / real(count.max(1));
        let threads = real(load.threads.min(load.connections) as u64);
        Self {
            workload: run.options.name,
            prefix: run.prefix.clone(),
            clients: load.clients,
            connections: load.connections,
            seconds,
            per_second: real(count) / seconds,
            client_cpu_us: own_cpu.map(each),
            server_cpu_us: server_cpu.map(each),
            is_client_saturated: seconds > 1.0
                && own_cpu.is_some_and(|cpu| cpu.as_secs_f64() > BUSY_MAX * threads * seconds),
            operations,
        }
    }

    pub(super) fn json(&self) -> String {
        serde_json::to_string(self).expect("numbers and texts are valid JSON") + "\n"
    }

    pub(super) fn text(&self) -> String {
        let Self { workload, prefix, clients, connections, seconds, client_cpu_us, .. } = self;
        let rows: Vec<_> = self.operations.iter().map(Row::cells).collect();
        let table = table_with(&HEADINGS, &rows);
        let server = self.server_cpu_us.map(|cpu| format!("servers {cpu:.1} µs, "));
        let server = server.unwrap_or_default();
        let cpu = client_cpu_us.map_or_default(|own| {
            format!("CPU per operation: {server}load generator {own:.1} µs\n")
        });
        let saturated = "The load generator was the limit: raise --threads and --connections.\n";
        format!(
            "{workload}: {seconds:.1} s, {clients} in flight over {connections} connections, keys in {prefix:?}\n\
             {table}{}{}",
            // The kernel counts CPU time in steps of 10 ms.
            if *seconds < 1.0 { "" } else { &cpu },
            if self.is_client_saturated { saturated } else { "" },
        )
    }

    /// Describes the errors, if there were any.
    pub(super) fn failure(&self) -> Option<String> {
        let describe = |row: &Row| {
            let first = row.first_error.as_ref()?;
            Some(format!("{}: {} failed, the first with {first:?}", row.name, row.errors))
        };
        let failures: Vec<String> = self.operations.iter().filter_map(describe).collect();
        (!failures.is_empty()).then(|| failures.join("; "))
    }
}
