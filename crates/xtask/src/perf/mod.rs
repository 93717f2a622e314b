//! `perf`: the rows of `docs/performance.md` for one member. The reference is etcd, or an earlier Quorate.
//!
//! The load comes from the `lab` tool, which prints one line of JSON per run with the server's own CPU time and memory.
//! On a machine that is busy with other things the results mean little.

pub(crate) mod beside;
pub(crate) mod cluster;
pub(crate) mod deletions;
mod pair;
mod server;
pub(crate) mod waits;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::json;

use self::pair::{at_once, both, in_bursts};
use self::server::Server;
use crate::harness::options::Options;
use crate::workspace;

const USAGE: &str = "usage: cargo xtask perf|perf-cluster --lab PATH --reference PATH --subject PATH [--rounds N] [--only GROUP]";
const CPU: &str = "server_cpu_us_per_op";
const LOAD: &str = "load --batch 1 --key-space 1000000 --val-size 256 --connections 32 --clients 512 --settle 0 --max-s 600";
/// A server listens before its start is complete, and a cluster has yet to elect its leader.
const START_SETTLES: Duration = Duration::from_secs(3);
/// Freed memory takes a second to go back to the system. The caches are still full then.
const MEMORY_SETTLES: Duration = Duration::from_secs(2);

/// What was measured, and the values of the reference and of the subject.
type Row = (String, [f64; 2]);

/// A name, and a function that measures rows on freshly started servers.
type Group = (&'static str, fn(&mut [Server; 2], &Path) -> Result<Vec<Row>>);

/// Measures all rows and prints them as a table.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    compare(
        arguments,
        1,
        &[("requests", requests), ("streams", streams), ("idle", idle), ("large", large)],
    )
}

fn requests(servers: &mut [Server; 2], lab: &Path) -> Result<Vec<Row>> {
    let loads = [
        (
            "put, 512 in flight over 32 connections",
            "put --clients 512 --connections 32 --key-space 10000 --total 10000",
        ),
        (
            "linearizable get, 256 in flight over 32 connections",
            "range --clients 256 --connections 32 --key-space 10000 --total 20000",
        ),
        (
            "serializable get, 256 in flight over 32 connections",
            "range --serializable --no-fill --clients 256 --connections 32 --key-space 10000 --total 20000",
        ),
        (
            "get, 64 connections with one request each at a time",
            "range --no-fill --clients 64 --connections 64 --key-space 10000 --total 10000",
        ),
        (
            "txn compare-and-put, 64 in flight",
            "txn-cas --clients 64 --connections 8 --key-space 10000 --total 6000",
        ),
    ];
    cpu_rows(servers, lab, &loads)
}

fn streams(servers: &mut [Server; 2], lab: &Path) -> Result<Vec<Row>> {
    let loads = [
        (
            "event to one of 1,000 watchers",
            "watch-fanout --connections 10 --streams 10 --watchers 1000 --key-space 1 --total 200",
        ),
        (
            "list 10,000 × 1 KiB",
            "range-big --key-space 10000 --val-size 1024 --connections 4 --clients 1 --total 20",
        ),
        ("keepalive", "lease --leases 5000 --keys-per-lease 1 --clients 64 --total 20000"),
    ];
    cpu_rows(servers, lab, &loads)
}

fn cpu_rows(servers: &mut [Server; 2], lab: &Path, loads: &[(&str, &str)]) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (name, load) in loads {
        let load = format!("{load} --settle 0");
        let runs = in_bursts(servers, &load, |server, load| server.run(lab, load))?;
        rows.push((format!("{name}, µs CPU"), runs.mean(CPU)?));
    }
    Ok(rows)
}

fn idle(servers: &mut [Server; 2], lab: &Path) -> Result<Vec<Row>> {
    let load = "watch-idle --connections 1000 --streams 100 --watchers 100000 --settle 6";
    let runs = at_once(servers, lab, load)?;
    Ok(vec![
        ("memory of an idle connection, bytes".into(), runs.mean("rss_bytes_per_connection")?),
        ("memory of an idle watch, bytes".into(), runs.mean("rss_bytes_per_watch")?),
    ])
}

fn large(servers: &mut [Server; 2], lab: &Path) -> Result<Vec<Row>> {
    at_once(servers, lab, LOAD)?;
    std::thread::sleep(MEMORY_SETTLES);
    let memory = both(servers, Server::anonymous_mib)?;
    let mut rows = vec![("anonymous memory after 1 M keys × 256 B one by one, MiB".into(), memory)];
    for (end, signal) in [("a kill", Signal::KILL), ("an orderly end", Signal::TERM)] {
        let starts = in_bursts(servers, "wait", |server, wait| {
            let started = server.restart(signal)?;
            server.run(lab, wait)?;
            Ok(json!({ "seconds": started.elapsed().as_secs_f64() }))
        })?;
        let name = format!("start with 1 M keys after {end}, to the first linearizable get, s");
        rows.push((name, starts.mean("seconds")?));
    }
    Ok(rows)
}

fn compare(arguments: &[&str], members: usize, groups: &[Group]) -> Result<()> {
    let known = ["--lab", "--reference", "--subject", "--rounds", "--only"];
    let options = Options::parse(USAGE, &known, arguments)?;
    let lab = options.path("--lab")?;
    let binaries =
        [("reference", options.path("--reference")?), ("subject", options.path("--subject")?)];
    let is_chosen = |group: &&Group| options.text("--only").is_none_or(|only| only == group.0);
    let names: Vec<&str> = groups.iter().map(|group| group.0).collect();
    ensure!(groups.iter().any(|group| is_chosen(&group)), "the groups are {names:?}");
    let mut rounds = Vec::new();
    for round in 1..=options.number("--rounds", 5)? {
        let mut rows = Vec::new();
        for (_, measure) in groups.iter().filter(is_chosen) {
            let directory = tempfile::tempdir()?;
            let mut servers = both(&binaries, |(role, binary)| {
                Server::start_members(binary, &directory.path().join(role), members)
            })?;
            std::thread::sleep(START_SETTLES);
            for (name, values) in measure(&mut servers, &lab)? {
                workspace::say(&format!("round {round}: {name}: {values:.3?}"));
                rows.push((name, values));
            }
        }
        rounds.push(rows);
    }
    workspace::say(&table(&rounds).context(USAGE)?);
    Ok(())
}

/// Shows medians. Ratios are taken within a round, where both servers had the same conditions.
fn table(rounds: &[Vec<Row>]) -> Option<String> {
    let mut lines = vec![
        "| work | reference | subject | subject / reference | lowest, highest |".to_owned(),
        "|---|---|---|---|---|".to_owned(),
    ];
    for (place, (name, _)) in rounds.first()?.iter().enumerate() {
        let pairs = || rounds.iter().map(|rows| rows[place].1);
        let [reference, subject] =
            [0, 1].map(|side| median(&pairs().map(|pair| pair[side]).collect::<Vec<_>>()));
        let mut ratios: Vec<f64> =
            pairs().map(|[reference, subject]| subject / reference).collect();
        ratios.sort_by(f64::total_cmp);
        let (ratio, lowest, highest) = (median(&ratios), ratios.first()?, ratios.last()?);
        lines.push(format!(
            "| {name} | {reference:.2} | {subject:.2} | {ratio:.3} | {lowest:.2}, {highest:.2} |"
        ));
    }
    Some(lines.join("\n"))
}

/// Reverses the order in every other round, so that no binary always runs on what the other has left in the system's caches.
fn in_turn<T>(round: usize, binaries: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut binaries = Vec::from_iter(binaries);
    if round.is_multiple_of(2) {
        binaries.reverse();
    }
    binaries
}

fn median(measurements: &[f64]) -> f64 {
    let mut sorted = measurements.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    if sorted.len() % 2 == 1 {
        sorted[middle]
    } else {
        f64::midpoint(sorted[middle - 1], sorted[middle])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle() {
        let shown = [&[3.0, 1.0, 2.0][..], &[4.0, 1.0]]
            .map(|measurements| format!("{:.1}", median(measurements)));
        assert_eq!(shown, ["2.0", "2.5"]);
    }

    #[test]
    fn a_table_has_the_median_of_the_ratios_of_each_round() {
        let rounds =
            [[10.0, 9.0], [20.0, 4.0], [40.0, 20.0]].map(|pair| vec![("put".into(), pair)]);
        let table = table(&rounds).expect("three rounds");
        assert!(table.ends_with("| put | 20.00 | 9.00 | 0.500 | 0.20, 0.90 |"), "{table}");
    }
}
