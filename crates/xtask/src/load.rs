//! `load`: runs the tests of `crates/quorate/tests/load` on an optimized server.
//!
//! Only the server is optimized. `cargo test --profile quick` would compile all libraries once
//! more, because tests need other features and panics that unwind.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};

use crate::workspace;

pub(crate) fn run(arguments: &[OsString]) -> Result<()> {
    let tests = || {
        let mut command = workspace::cargo();
        command.args(["test", "--locked", "--workspace", "--test=load"]);
        command
    };
    workspace::run(tests().arg("--no-run"))?;
    // Cargo reports success if no test has run.
    let listed = workspace::output(tests().args(["--", "--list"]).args(arguments))?;
    ensure!(listed.contains(": test\n"), "no load test matches {arguments:?}");

    // With more tests than CPUs, the bounds on waits would measure the other tests.
    let threads = std::thread::available_parallelism()?.to_string();
    let mut command = tests();
    command.env("QUORATE_BINARY", server()?).env("RUST_TEST_THREADS", threads);
    workspace::run(command.arg("--").args(arguments))
}

fn server() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("QUORATE_BINARY") {
        // Tests run in another directory.
        return std::fs::canonicalize(&path)
            .with_context(|| format!("QUORATE_BINARY={}", path.display()));
    }
    workspace::run(workspace::cargo().args(["build", "--locked", "--profile=quick"]))?;
    Ok(workspace::target_directory()?.join("quick/quorate"))
}
