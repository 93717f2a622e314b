//! Checks and measurements with real processes. `cargo xtask` builds this program, and passes these commands on to it.

mod diff;
mod faults;
mod migrate;
mod mixed;
mod perf;
mod snapshot;
mod training;
mod watchers;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use lab::workspace;

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Compare our binary with the real etcd, request by request.
    Diff(diff::Options),
    /// Check a cluster whose disks, network and processes fail.
    Faults(faults::Options),
    /// Turn a cluster of etcds into ours and back while clients write.
    Migrate(migrate::Options),
    /// Check a cluster of ours and real etcds under load and faults.
    Mixed(mixed::Plan),
    /// Measure Quorate beside etcd; without arguments, or with only --subject, update docs/reference/performance.md.
    Perf(perf::Options),
    /// Write a snapshot of any size.
    Snapshot(snapshot::Options),
    /// Run a cluster with all features under load and faults for hours, and report its resources.
    Soak(faults::soak::Options),
    /// Load a binary that records a profile for the packages.
    #[command(hide = true)]
    Train { binary: PathBuf },
    /// Watch with 100,000 connections through proxies, while the leader and a proxy are killed.
    Watchers(watchers::Options),
    #[command(name = watchers::CLIENTS, hide = true)]
    Clients { arguments: Vec<String> },
}

fn main() -> ExitCode {
    let result = match Task::parse() {
        Task::Diff(options) => diff::run(&options),
        Task::Faults(options) => faults::run(&options),
        Task::Migrate(options) => migrate::run(&options),
        Task::Mixed(plan) => mixed::run(&plan),
        Task::Perf(options) => perf::run(&options),
        Task::Snapshot(options) => snapshot::run(&options),
        Task::Soak(options) => faults::soak::run(&options),
        Task::Train { binary } => training::run(&binary),
        Task::Watchers(options) => watchers::run(&options),
        Task::Clients { arguments } => watchers::run_clients(&arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            workspace::warn(&format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_known_typed_and_given_once() {
        <Task as clap::CommandFactory>::command().debug_assert();
        let parse = |line| Task::try_parse_from(format!("xtask faults {line}").split(' '));
        assert!(parse("--server q --duration 10m --seed 7 --users yes").is_ok());
        for bad in [
            "--seed 7",
            "--server",
            "--server q --seed 10m",
            "--server q --c 1",
            "--server q --server r",
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
