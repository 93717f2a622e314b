//! `perf-cluster`: what three members take together.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::pair::{at_once, both, in_bursts};
use super::server::Server;
use super::{CPU, LOAD, MEMORY_SETTLES, Row, compare};

const MEMBERS: u8 = 3;
const IDLE: Duration = Duration::from_secs(20);

/// Measures all rows and prints them as a table.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    compare(arguments, MEMBERS.into(), &[("requests", requests), ("idle", idle), ("large", large)])
}

fn requests(servers: &mut [Server; 2], lab: &Path) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (request, load) in [("put", "put --total 400"), ("get", "range --total 800")] {
        for (member, is_leader) in [("the leader", true), ("a follower", false)] {
            let load = format!("{load} --clients 1 --connections 1 --key-space 400");
            let runs =
                in_bursts(servers, &load, |server, load| server.run_at_one(is_leader, lab, load))?;
            let name = format!("{request}, one client, at {member}");
            rows.push((format!("{name}, µs CPU"), runs.mean(CPU)?));
            rows.push((format!("{name}, median ms"), runs.mean("p50_ms")?));
        }
    }
    for (request, load) in [("linearizable get", "range"), ("put", "put")] {
        let load = format!("{load} --clients 256 --connections 32 --key-space 10000 --total 10000");
        let runs = in_bursts(servers, &load, |server, load| server.run(lab, load))?;
        for (unit, field) in [
            ("µs CPU", CPU),
            ("median ms", "p50_ms"),
            ("p99 ms", "p99_ms"),
            ("per second", "ops_per_s"),
        ] {
            rows.push((format!("{request}, 256 in flight, {unit}"), runs.mean(field)?));
        }
    }
    rows.extend(memory(servers, "these requests")?);
    Ok(rows)
}

fn idle(servers: &mut [Server; 2], _lab: &Path) -> Result<Vec<Row>> {
    let before = both(servers, Server::cpu_seconds)?;
    std::thread::sleep(IDLE);
    let after = both(servers, Server::cpu_seconds)?;
    let used = [0, 1].map(|side| (after[side] - before[side]) * 1e3 / IDLE.as_secs_f64());
    Ok(vec![("CPU without clients, ms per s".into(), used)])
}

fn large(servers: &mut [Server; 2], lab: &Path) -> Result<Vec<Row>> {
    at_once(servers, lab, LOAD)?;
    memory(servers, "1 M keys × 256 B one by one")
}

fn memory(servers: &[Server; 2], after: &str) -> Result<Vec<Row>> {
    std::thread::sleep(MEMORY_SETTLES);
    let row = |kind: &str, all: [f64; 2]| {
        let name = format!("{kind} memory of a member after {after}, MiB");
        (name, all.map(|all| all / f64::from(MEMBERS)))
    };
    Ok(vec![
        row("resident", both(servers, Server::resident_mib)?),
        row("anonymous", both(servers, Server::anonymous_mib)?),
    ])
}
