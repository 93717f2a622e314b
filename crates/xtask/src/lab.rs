//! Passes commands on to `crates/lab`, so that the others need no build of TLS, tokio or the storage engine.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::workspace;

pub(crate) const HELP: &str = "\
Commands of the lab, which is built first; each has its own --help:
  diff      Compare our binary with the real etcd, request by request
  faults    Check a cluster whose disks, network and processes fail
  migrate   Turn a cluster of etcds into ours and back while clients write
  mixed     Check a cluster of ours and real etcds under load and faults
  perf      Measure Quorate beside etcd
  snapshot  Write a snapshot of any size
  soak      Run a cluster with all features under load and faults for hours
  watchers  Watch with 100,000 connections through proxies";

/// Replaces this process with the lab.
pub(crate) fn run(arguments: &[OsString]) -> Result<()> {
    let name = arguments[0].to_string_lossy();
    // A typing error should not cost a build.
    ensure!(
        HELP.contains(&format!("\n  {name} ")),
        "there is no command `{name}`; `cargo xtask --help` lists them"
    );
    Err(command()?.args(arguments).exec()).context("starting the lab")
}

/// Builds the lab, and returns its program.
pub(crate) fn command() -> Result<Command> {
    let built = workspace::cargo().arg("build-lab").status();
    ensure!(built.context("starting cargo")?.success(), "the build of the lab failed");
    Ok(Command::new(workspace::target_directory()?.join("debug/lab")))
}
