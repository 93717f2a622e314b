//! Delays the syncs of running processes with `strace`, which works on etcd too.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::process::Process;

const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);

/// Delays each sync of the processes by `delay`, until the result is dropped.
pub async fn delay_syncs(pids: &[u32], delay: Duration) -> Result<Vec<Process>> {
    let mut tracers = Vec::new();
    for pid in pids {
        let mut strace = Command::new("strace");
        strace
            .args(["--follow-forks", "--output=/dev/null", "--trace=fsync,fdatasync"])
            .arg(format!("--inject=fsync,fdatasync:delay_enter={}", delay.as_micros()))
            .arg(format!("--attach={pid}"))
            .stderr(Stdio::null());
        tracers.push(Process::spawn(&mut strace).context("faults of disks need strace")?);
    }
    let deadline = Instant::now() + ATTACH_TIMEOUT;
    for pid in pids {
        while std::fs::read_to_string(format!("/proc/{pid}/status"))?.contains("TracerPid:\t0\n") {
            ensure!(Instant::now() < deadline, "strace cannot attach to process {pid}");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    Ok(tracers)
}
