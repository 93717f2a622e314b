//! Connects the audit log of the services with its output.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use port::logging::AuditOutput;
use port::system::memory;
use service::audit::{Log, Priority};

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
    pub(crate) fn start(config: &Config) -> Result<Option<Self>, Exit> {
        let Some(given) = &config.monitoring.audit else { return Ok(None) };
        let bytes = memory::fit(BUFFER_BYTES, config.memory.limit_bytes).max(BUFFER_BYTES_MIN);
        let output = AuditOutput::start(given.output.clone(), config.name.clone(), bytes).map_err(|error| {
            Exit::invalid(format!("cannot open --audit-log {:?}: {error}; name a file that the member's user can write", given.name))
        })?;
        let own = Arc::clone(&output);
        let write =
            Box::new(move |line: &str, priority| own.push(line, priority == Priority::High));
        let log = Arc::new(Log::new(config.name.clone(), &given.read_prefixes, write));
        log.event(now(), "Start");
        Ok(Some(Self { log, output }))
    }
}

impl Drop for Audit {
    fn drop(&mut self) {
        self.log.event(now(), "Stop");
        self.output.flush();
    }
}

pub(crate) fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}
