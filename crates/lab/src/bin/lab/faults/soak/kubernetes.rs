//! Runs `quorate bench kubernetes` on the same objects, round after round.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use lab::certificates;
use lab::cluster::Cluster;
use lab::workspace;
use serde_json::Value;

use super::secured;

const OBJECTS: [&str; 3] = ["--objects", "--keys=5000", "--value-bytes=4500"];

pub(super) struct Kubernetes {
    binary: PathBuf,
    flags: Vec<String>,
    /// The prefix of all objects.
    pub(super) prefix: String,
}

/// The requests of one load.
#[derive(Default)]
pub(super) struct Requests {
    pub(super) succeeded: u64,
    pub(super) failed: u64,
    /// The first error of each kind of request, and of the watchers.
    pub(super) errors: Vec<String>,
}

impl Kubernetes {
    /// Writes the objects.
    pub(super) async fn fill(cluster: &Cluster, rate: u32) -> Result<Self> {
        let url = |address| format!("https://{}", secured(address));
        let urls: Vec<String> = cluster.addresses().into_iter().map(url).collect();
        let mut flags =
            certificates::client_flags(cluster.certificates.as_ref().context("no certificates")?)
                .to_vec();
        flags.extend([format!("--endpoints={}", urls.join(",")), "--user=root:root".to_owned()]);
        let binary = cluster.members[0].software.binary().to_owned();
        let mut this = Self { binary, flags, prefix: String::new() };
        let report = this.bench(&["fill", "--keep", "--clients=2", "--command-timeout=1m"]).await?;
        let prefix = report["prefix"].as_str().context("bench reports no prefix")?;
        this.flags.extend([format!("--reuse={prefix}"), format!("--rate={rate}")]);
        Ok(Self { prefix: prefix.to_owned(), ..this })
    }

    /// Runs the load without its compactions, which would remove history that the checks need.
    pub(super) async fn load(&self, time: Duration) -> Result<Requests> {
        let duration = format!("--duration={}s", time.as_secs());
        let report = self.bench(&["kubernetes", "--compaction-interval=1h", &duration]).await?;
        let mut requests = Requests::default();
        for operation in workspace::list(&report["operations"]) {
            requests.errors.extend(operation["first_error"].as_str().map(str::to_owned));
            if operation["name"] != "event" {
                requests.succeeded += operation["count"].as_u64().context("no count")?;
                requests.failed += operation["errors"].as_u64().context("no errors")?;
            }
        }
        Ok(requests)
    }

    /// Returns the report, also if requests have failed.
    async fn bench(&self, words: &[&str]) -> Result<Value> {
        let mut command = Command::new(&self.binary);
        command.arg("bench").args(words).args(OBJECTS).args(&self.flags).arg("--write-out=json");
        let output = tokio::task::spawn_blocking(move || command.output()).await??;
        serde_json::from_slice(&output.stdout).with_context(|| {
            format!("bench {}: {}", words[0], String::from_utf8_lossy(&output.stderr))
        })
    }
}
