//! Connects the audit log of the services with its output.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use process::logging::{AuditOutput, Output};
use process::memory;
use process::shutdown::StopSignals;
use service::audit::{Log, Priority};
use storage::{Disk as _, OsDisk};

use crate::config::{Config, Exit};

/// For lines that wait. The batch that is being written may take as much again.
const BUFFER_BYTES: usize = 8 << 20;
const BUFFER_BYTES_MIN: usize = 1 << 20;

/// The audit log of this process. It records its start and its end, so a missing end shows a crash.
#[derive(Debug)]
pub(crate) struct Audit {
    pub(crate) log: Arc<Log>,
    pub(crate) output: Arc<AuditOutput>,
}

impl Audit {
    /// Returns `None` without `--audit-log`.
    pub(crate) fn start(config: &Config, signals: &StopSignals) -> Result<Option<Self>, Exit> {
        let Some(given) = &config.monitoring.audit else { return Ok(None) };
        check_rotation(&given.output).map_err(Exit::invalid)?;
        for warning in &given.warnings {
            tracing::warn!("{warning}");
        }
        let bytes = memory::fit(BUFFER_BYTES, config.memory.limit_bytes).max(BUFFER_BYTES_MIN);
        let output = AuditOutput::start(given.output.clone(), config.name.clone(), bytes).map_err(|error| {
            Exit::invalid(format!("cannot open --audit-log {:?}: {error}; name a file that the member's user can write", given.name))
        })?;
        let own = Arc::clone(&output);
        let write =
            Box::new(move |line: &str, priority| own.push(line, priority == Priority::High));
        let log = Arc::new(Log::new(config.name.clone(), &given.read_prefixes, write));
        log.event(now(), "Start");
        signals.before_early_end({
            let log = Arc::clone(&log);
            let output = Arc::clone(&output);
            move || record_stop(&log, &output)
        });
        Ok(Some(Self { log, output }))
    }
}

impl Drop for Audit {
    fn drop(&mut self) {
        record_stop(&self.log, &self.output);
    }
}

fn record_stop(log: &Log, output: &AuditOutput) {
    log.event(now(), "Stop");
    output.flush();
}

/// Fails for a file that could be written only until it is full.
pub(crate) fn check_rotation(output: &Output) -> Result<(), String> {
    let Output::Rotated(path, _) = output else { return Ok(()) };
    let is_writable = |path: &Path| OsDisk.check_writable(path).is_ok();
    // `/dev/stdout` is a link, which may lead to a file.
    let is_file = path.symlink_metadata().is_ok_and(|found| found.is_file());
    if is_file && is_writable(path) && !is_writable(&path.with_file_name(".")) {
        let path = path.display();
        return Err(format!(
            "cannot rotate --audit-log {path}: let the member's user write its directory"
        ));
    }
    Ok(())
}

pub(crate) fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}
