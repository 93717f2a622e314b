//! The project's own tools: `cargo xtask <subcommand>`. One file per subcommand.

mod ci;
mod cluster;
#[cfg(feature = "codegen")]
mod codegen;
mod lab;
mod load;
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
    /// Run the load tests on an optimized server.
    #[command(after_help = "QUORATE_BINARY names a server to use instead of the profile `quick`.")]
    Load {
        /// Parts of the names of tests, and options of the test harness.
        #[arg(allow_hyphen_values = true)]
        arguments: Vec<OsString>,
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
        Task::Codegen { check } => codegen(check),
        Task::Load { arguments } => load::run(&arguments),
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

#[cfg(feature = "codegen")]
fn codegen(only_compares: bool) -> anyhow::Result<()> {
    if only_compares { codegen::check() } else { codegen::write() }
}

/// Builds this tool again with the generator, and runs that.
#[cfg(not(feature = "codegen"))]
fn codegen(only_compares: bool) -> anyhow::Result<()> {
    let mut command = workspace::cargo();
    command.args(["run", "--locked", "--package=xtask", "--features=codegen", "--", "codegen"]);
    workspace::run(command.args(only_compares.then_some("--check")))
}
