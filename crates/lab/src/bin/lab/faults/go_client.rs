//! etcd's Go client with all endpoints, as a process that writes all the time (`interop/clients/go/failover`).

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use lab::api::Api;
use lab::process::Process;
use lab::workspace;

/// The time without a failed put after which the client counts as having left a member.
const QUIET: Duration = Duration::from_secs(1);

/// A running client.
pub(super) struct GoClient {
    process: Process,
    /// A line for each put that has failed: when, in milliseconds since 1970.
    failures: PathBuf,
}

impl GoClient {
    /// Builds the program and returns its path.
    pub(super) fn build() -> Result<PathBuf> {
        let interop = workspace::root().join("interop");
        let binary = interop.join(".cache/bin/failover");
        let mut go = Command::new("go");
        go.current_dir(interop.join("clients/go"));
        go.args(["build", "-o"]).arg(&binary).arg("./failover");
        workspace::output(&mut go).context("--go-client needs Go")?;
        Ok(binary)
    }

    pub(super) fn start(binary: &Path, members: &[Api], directory: &Path) -> Result<Self> {
        let failures = directory.join("go-failures");
        let endpoints = members.iter().map(|api| api.address.to_string());
        let mut command = Command::new(binary);
        command.args(endpoints).stdout(File::create(&failures)?);
        Ok(Self { process: Process::spawn(&mut command)?, failures })
    }

    /// Returns how long after `began` the last put has failed, or `None` if puts still fail.
    pub(super) fn left_after(&mut self, began: Instant) -> Result<Option<Duration>> {
        self.process.check("the Go client")?;
        let last =
            std::fs::read_to_string(&self.failures)?.lines().last().map_or(Ok(0), str::parse)?;
        let ago = SystemTime::now()
            .duration_since(UNIX_EPOCH)?
            .saturating_sub(Duration::from_millis(last));
        Ok((ago >= QUIET).then(|| began.elapsed().saturating_sub(ago)))
    }
}
