//! `perf-cluster`: what three members take together, etcd and Quorate in turn.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::server::Server;
use super::{in_turn, median, parse_pairs};
use crate::workspace;

const USAGE: &str =
    "usage: cargo xtask perf-cluster --lab PATH --reference PATH --subject PATH [--rounds N]";
const MEMBERS: u8 = 3;
/// After the start: the leader is elected, and what follows from that is done.
const SETTLE: Duration = Duration::from_secs(5);
const IDLE: Duration = Duration::from_secs(20);
const PUTS: &[&str] =
    &["put", "--clients", "256", "--connections", "32", "--total", "100000", "--max-s", "60"];

/// One client with one request at a time.
const LONE_PUTS: &[&str] = &["put", "--clients", "1", "--connections", "1", "--total", "5000"];
const LONE_GETS: &[&str] =
    &["range", "--clients", "1", "--connections", "1", "--key-space", "100", "--total", "10000"];
const GETS: &[&str] =
    &["range", "--clients", "256", "--connections", "32", "--total", "100000", "--max-s", "60"];

/// What is measured, in this order: name and unit.
const ROWS: [(&str, &str); 17] = [
    ("put, one client, at the leader, CPU of all members", "µs"),
    ("median of such a put", "ms"),
    ("put, one client, at a follower, CPU of all members", "µs"),
    ("median of such a put", "ms"),
    ("get, one client, at the leader, CPU of all members", "µs"),
    ("median of such a get", "ms"),
    ("get, one client, at a follower, CPU of all members", "µs"),
    ("median of such a get", "ms"),
    ("linearizable get, 256 in flight, CPU of all members", "µs"),
    ("CPU without clients, all members", "ms per s"),
    ("put, 256 in flight, CPU of all members", "µs"),
    ("puts per second", ""),
    ("p99 of a put", "ms"),
    ("resident memory of a member after these puts of 256 B", "MiB"),
    ("of that, anonymous", "MiB"),
    ("resident memory of a member after 1 M keys × 256 B more", "MiB"),
    ("of that, anonymous", "MiB"),
];

type Measurements = [f64; ROWS.len()];

/// Measures all and prints a table.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let mut given = parse_pairs(arguments).context(USAGE)?;
    let mut path = |flag: &str| given.remove(flag).map(PathBuf::from).context(USAGE);
    let (lab, reference, subject) = (path("--lab")?, path("--reference")?, path("--subject")?);
    let rounds: usize = given.remove("--rounds").unwrap_or("3").parse().context(USAGE)?;
    ensure!(given.is_empty() && rounds > 0, "{USAGE}");
    let (mut of_reference, mut of_subject) = (Vec::new(), Vec::new());
    let mut busiest: f64 = 0.0;
    for round in 1..=rounds {
        let both = [(&reference, &mut of_reference), (&subject, &mut of_subject)];
        for (binary, all) in in_turn(round, both) {
            let (measurements, other) = measure(&lab, binary)?;
            workspace::say(&format!(
                "round {round}, {}: {measurements:.3?}, other {other:.2}",
                binary.display()
            ));
            all.push(measurements);
            busiest = busiest.max(other);
        }
    }
    workspace::say(&format!(
        "Medians of {rounds} rounds; other programs took at most {busiest:.2} CPUs during a run."
    ));
    workspace::say(&table(&of_reference, &of_subject));
    Ok(())
}

/// Measures one cluster; the second part is what other programs took of the CPUs, at most.
fn measure(lab: &Path, binary: &Path) -> Result<(Measurements, f64)> {
    let directory = tempfile::tempdir()?;
    let server = Server::start_members(binary, directory.path(), usize::from(MEMBERS))?;
    std::thread::sleep(SETTLE);
    let before = server.cpu_seconds()?;
    std::thread::sleep(IDLE);
    let idle = (server.cpu_seconds()? - before) * 1e3 / IDLE.as_secs_f64();
    let members = f64::from(MEMBERS);
    let at_leader = checked(server.run_at_one(true, lab, LONE_PUTS)?)?;
    let at_follower = checked(server.run_at_one(false, lab, LONE_PUTS)?)?;
    let get_at_leader = checked(server.run_at_one(true, lab, LONE_GETS)?)?;
    let get_at_follower = checked(server.run_at_one(false, lab, LONE_GETS)?)?;
    let gets = checked(server.run(lab, GETS)?)?;
    let puts = checked(server.run(lab, PUTS)?)?;
    let (resident, anonymous) = (server.resident_mib()?, server.anonymous_mib()?);
    let load = checked(server.run(lab, super::LOAD)?)?;
    let measurement = |line: &Value, name: &str| {
        line[name].as_f64().with_context(|| format!("no {name} in {line}"))
    };
    let measurements = [
        measurement(&at_leader, "server_cpu_us_per_op")?,
        measurement(&at_leader, "p50_ms")?,
        measurement(&at_follower, "server_cpu_us_per_op")?,
        measurement(&at_follower, "p50_ms")?,
        measurement(&get_at_leader, "server_cpu_us_per_op")?,
        measurement(&get_at_leader, "p50_ms")?,
        measurement(&get_at_follower, "server_cpu_us_per_op")?,
        measurement(&get_at_follower, "p50_ms")?,
        measurement(&gets, "server_cpu_us_per_op")?,
        idle,
        measurement(&puts, "server_cpu_us_per_op")?,
        measurement(&puts, "ops_per_s")?,
        measurement(&puts, "p99_ms")?,
        resident / members,
        anonymous / members,
        server.resident_mib()? / members,
        server.anonymous_mib()? / members,
    ];
    let other = |line: &Value| line["other_cpus_busy"].as_f64().unwrap_or(0.0);
    Ok((measurements, other(&puts).max(other(&load))))
}

fn checked(line: Value) -> Result<Value> {
    let errors = line["errors"].as_u64().unwrap_or(0);
    ensure!(errors == 0, "{errors} errors, the last: {}", line["last_error"]);
    Ok(line)
}

fn table(reference: &[Measurements], subject: &[Measurements]) -> String {
    let mut lines = vec![
        "| three members | unit | etcd | Quorate | Quorate / etcd |".to_owned(),
        "|---|---|---|---|---|".to_owned(),
    ];
    for (place, (name, unit)) in ROWS.iter().enumerate() {
        let of = |all: &[Measurements]| {
            median(&all.iter().map(|measurements| measurements[place]).collect::<Vec<f64>>())
        };
        let (theirs, ours) = (of(reference), of(subject));
        lines.push(format!("| {name} | {unit} | {theirs:.2} | {ours:.2} | {:.2} |", ours / theirs));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_has_medians_and_ratios() {
        let measurements = |factor: f64| {
            let mut measurement = -10.0 * factor;
            std::array::from_fn(|_| {
                measurement += 10.0 * factor;
                measurement
            })
        };
        let table =
            table(&[measurements(1.0), measurements(2.0), measurements(9.0)], &[measurements(0.5)]);
        assert_eq!(table.lines().count(), 2 + ROWS.len());
        assert!(table.contains("| p99 of a put | ms | 240.00 | 60.00 | 0.25 |"), "{table}");
    }
}
