//! `cargo xtask cluster`: `quorate demo` from this checkout, on the ports of etcd's Procfile and with data that stays.

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::workspace;

/// What is to be started.
#[derive(clap::Parser)]
pub(crate) struct Plan {
    #[arg(long, default_value_t = 3)]
    members: usize,
    /// What to start; target/quick/quorate by default, which is built first.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Where the members' data is.
    #[arg(long, default_value = "target/demo")]
    dir: PathBuf,
    /// Further flags for each member.
    #[arg(last = true)]
    flags: Vec<String>,
}

/// Replaces this process by the demo.
pub(crate) fn run(plan: &Plan) -> Result<()> {
    let binary = plan.binary.clone().map_or_else(build, Ok)?;
    let error = Command::new(&binary)
        .args(["demo", "--fixed-ports", "--empty", &format!("--members={}", plan.members), "--dir"])
        .arg(&plan.dir)
        .args(plan.flags.iter().map(|flag| format!("--flag={flag}")))
        .exec();
    Err(error).with_context(|| format!("cannot start {}", binary.display()))
}

fn build() -> Result<PathBuf> {
    let built = workspace::cargo().args(["build", "--profile=quick", "--locked"]).status();
    if !built.context("cannot run cargo")?.success() {
        bail!("the build failed");
    }
    Ok(workspace::root().join("target/quick/quorate"))
}
