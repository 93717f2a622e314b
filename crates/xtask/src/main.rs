//! The project's own tools: `cargo xtask <subcommand>`. One file per subcommand.

mod ci;
mod cluster;
mod codegen;
mod lab;
mod package;
mod tidy;
mod workspace;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;

#[derive(Parser)]
#[command(bin_name = "cargo xtask", after_help = lab::HELP)]
enum Task {
    /// Run the tests and lints of the Rust code.
    Ci {
        #[arg(long)]
        skip_tests: bool,
    },
    /// Start a cluster of several members on this machine.
    Cluster(cluster::Plan),
    /// Generate crates/proto/src/generated from its definitions.
    Codegen {
        /// Only compare.
        #[arg(long)]
        check: bool,
    },
    /// Build everything that users install.
    Package(package::Options),
    /// Build and sign the packages of this commit, and record the data that later releases must open.
    Release(package::release::Options),
    /// Check the rules of the project that the compiler does not know.
    Tidy,
    #[command(external_subcommand)]
    Lab(Vec<OsString>),
}

fn main() -> ExitCode {
    let mut arguments: Vec<OsString> = std::env::args_os().collect();
    // clap's `help COMMAND` knows no commands of the lab.
    if arguments.len() == 3 && arguments[1] == "help" {
        arguments.remove(1);
        arguments.push("--help".into());
    }
    let result = match Task::parse_from(arguments) {
        Task::Ci { skip_tests } => ci::run(skip_tests),
        Task::Cluster(plan) => cluster::run(&plan),
        Task::Codegen { check: false } => codegen::write(),
        Task::Codegen { check: true } => codegen::check(),
        Task::Package(options) => package::run(&options).map(drop),
        Task::Release(options) => package::release::run(&options),
        Task::Tidy => tidy::run(),
        Task::Lab(arguments) => lab::run(&arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            workspace::warn(&format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}
