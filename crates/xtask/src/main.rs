//! The project's own tools: `cargo xtask <subcommand>`. One file per subcommand.

mod abuse;
mod ci;
mod cluster;
mod codegen;
mod diff;
mod faults;
mod grpc;
mod harness;
mod migrate;
mod mixed;
mod package;
mod perf;
mod random;
mod snapshot;
mod tidy;
mod watchers;
mod workspace;

use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask <subcommand>

  abuse ...           measure ordinary clients while another one misbehaves
  ci [--skip-tests]   everything a change has to pass
  cluster ...         start a cluster of several members on this machine
  codegen [--check]   generate crates/proto/src/generated from its definitions; only compare with --check
  diff ...            compare our binary with the real etcd, request by request
  faults ...          check a cluster whose disks, network and processes fail
  migrate ...         turn a cluster of etcds into ours and back while clients write
  mixed ...           check a cluster of ours and real etcds under load and faults
  package ...         build everything that users install
  perf [GROUP...]     measure Quorate beside etcd, and update docs/performance.md
  snapshot ...        write a snapshot of any size
  tidy                check the rules of the project that the compiler does not know
  watchers ...        watch with 100,000 connections through proxies, while the leader and a proxy are killed
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = match arguments.as_slice() {
        ["abuse", arguments @ ..] => abuse::run(arguments),
        [abuse::ATTACKER, arguments @ ..] => abuse::attack(arguments),
        ["ci"] => ci::run(false),
        ["ci", "--skip-tests"] => ci::run(true),
        ["cluster", arguments @ ..] => cluster::run(arguments),
        ["codegen"] => codegen::write(),
        ["codegen", "--check"] => codegen::check(),
        ["diff", arguments @ ..] => diff::run(arguments),
        ["faults", arguments @ ..] => faults::run(arguments),
        ["migrate", arguments @ ..] => migrate::run(arguments),
        ["mixed", arguments @ ..] => mixed::run(arguments),
        ["package", arguments @ ..] => package::run(arguments),
        ["perf", arguments @ ..] => perf::run(arguments),
        ["snapshot", arguments @ ..] => snapshot::run(arguments),
        ["tidy"] => tidy::run(),
        ["watchers", arguments @ ..] => watchers::run(arguments),
        [watchers::CLIENTS, arguments @ ..] => watchers::run_clients(arguments),
        _ => Err(anyhow::anyhow!("{USAGE}")),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            workspace::warn(&format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}
