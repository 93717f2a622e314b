//! The encrypted backup of a soak, and its restore.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use lab::cluster::Cluster;
use lab::network::Network;
use lab::workspace;
use proto::etcdserverpb::RangeRequest;
use tokio::time::sleep;

use crate::faults::users;

/// 32 bytes in Base64.
const KEY: &str = "dGhlIGtleSBvZiB0aGUgYmFja3VwIG9mIGEgc29hay4=";
/// The leases of locks expire in this time, and members upload their last changes.
const SETTLES: Duration = Duration::from_secs(20);

pub(super) struct Backup {
    url: String,
    key_flag: String,
}

impl Backup {
    pub(super) fn new(directory: &Path) -> Result<Self> {
        let (store, key) = (directory.join("backup"), directory.join("backup.key"));
        std::fs::create_dir(&store)?;
        std::fs::write(&key, KEY)?;
        Ok(Self {
            url: format!("file://{}", store.display()),
            key_flag: format!("--backup-key-file={}", key.display()),
        })
    }

    /// Returns the flags of a member. The periods are short, so that snapshots are taken and deleted during a soak.
    pub(super) fn flags(&self) -> [String; 4] {
        [
            format!("--backup-url={}", self.url),
            self.key_flag.clone(),
            "--backup-snapshot-interval=10m".to_owned(),
            "--backup-retention=30m".to_owned(),
        ]
    }

    /// Verifies the backup, starts a member from it, and compares all its keys with those of the idle `cluster`.
    pub(super) async fn restore(&self, cluster: &Cluster, directory: &Path) -> Result<()> {
        sleep(SETTLES).await;
        let source = &cluster.members[0];
        let all =
            RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let expected = source.api.range(all.clone()).await?.kvs;
        let mut verify = Command::new(source.software.binary());
        let verified =
            verify.args(["utl", "backup", "verify", &self.url, &self.key_flag]).output()?;
        let text = [verified.stdout, verified.stderr].concat();
        ensure!(
            verified.status.success(),
            "verifying the backup: {}",
            String::from_utf8_lossy(&text)
        );

        let directory = directory.join("restored");
        std::fs::create_dir(&directory)?;
        let mut restored = Cluster::new(Network::loopback(1), &directory, None);
        restored.add(&source.software)?;
        restored.flags = vec![
            format!("--restore-from-url={}", self.url),
            "--restore-from-backup=latest".to_owned(),
            self.key_flag.clone(),
            users::flag(&directory)?,
        ];
        let anonymous = restored.members[0].api.clone();
        restored.members[0].api.token = source.api.token.clone();
        restored.start().await.context("restoring the backup")?;
        ensure!(anonymous.get("any").await.is_err(), "the restored member has no authentication");
        let found = restored.members[0].api.range(all).await?.kvs;
        ensure!(
            found == expected,
            "the {} restored keys differ from the cluster's {}",
            found.len(),
            expected.len()
        );
        workspace::say(&format!("The backup is intact, and restores all {} keys.", found.len()));
        Ok(())
    }
}
