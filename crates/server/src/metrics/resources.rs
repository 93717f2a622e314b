//! Metrics of what a member can run out of: memory, disk space, client connections, and the time of its certificates.

#![expect(clippy::cast_precision_loss, reason = "sizes stay below 2^53")]

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use port::metrics::family::{Family, families, labels};
use port::system::connections::Connections;
use process::memory;
use storage::Disk as _;
use storage::os::OsDisk;

use crate::config::{Config, Memory};
use crate::inspection::CertificateFiles;

const SPACE_INTERVAL: Duration = Duration::from_secs(2);
/// An older measurement is shown as NaN, so that a hung file system does not look as if it had room.
const SPACE_AGE_MAX: Duration = Duration::from_secs(6);

/// When a directory was last measured, and its free bytes then.
type Space = Mutex<Option<(Instant, u64)>>;

/// The limited resources of a member.
#[derive(Debug)]
pub struct Resources {
    /// The client connections of all serving threads.
    pub connections: Arc<Connections>,
    first_memory_limit: usize,
    /// By the label `directory`.
    spaces: Vec<(&'static str, Arc<Space>)>,
    certificates: CertificateFiles,
}

impl Resources {
    pub(super) fn new(config: &Config) -> io::Result<Self> {
        let Memory { serving_threads, limit_bytes, .. } = config.memory;
        let mut spaces = vec![("data", watch_space(config.data_dir.clone())?)];
        if let Some(wal) = &config.wal_dir {
            spaces.push(("wal", watch_space(wal.clone())?));
        }
        let connections = Connections::of_clients(serving_threads, limit_bytes);
        let certificates = CertificateFiles::of(config);
        Ok(Self { connections, first_memory_limit: limit_bytes, spaces, certificates })
    }

    pub(super) fn families(&self) -> Vec<Family> {
        let spaces = self.spaces.iter().map(|(directory, space)| {
            let recent = space.lock().filter(|(at, _)| at.elapsed() < SPACE_AGE_MAX);
            (
                labels(&[("directory", directory)]),
                recent.map_or(f64::NAN, |(_, bytes)| bytes as f64),
            )
        });
        let (open, open_max) = self.connections.usage();
        let memory_limit = memory::current_limit().unwrap_or(self.first_memory_limit);
        let certificates = self.certificates.expiries();
        let expiries = certificates
            .iter()
            .map(|file| (labels(&[("file", &file.path)]), file.expires_ms as f64 / 1000.0));
        families! {
            gauges "quorate_certificate_expiry_timestamp_seconds" = expiries,
                "When the certificate or CA in a file expires, as the member last accepted the file.";
            gauge "quorate_memory_used_bytes" = memory::anonymous_bytes() as f64,
                "Resident anonymous memory, which the memory limit counts.";
            gauge "quorate_memory_limit_bytes" = memory_limit as f64,
                "The memory limit: --memory-limit-bytes, or that of the container or machine.";
            gauge "quorate_memory_pressure" = f64::from(memory::current_level() as u8),
                "1 while puts are refused for lack of memory, 2 while reads are refused too, else 0.";
            gauges "quorate_disk_available_bytes" = spaces,
                "Free space, by directory: data, and wal with --wal-dir. NaN while the file system \
                 does not answer.";
            gauge "quorate_client_connections" = open as f64, "Open client connections.";
            gauge "quorate_client_connections_max" = open_max as f64,
                "Client connections that the limits on descriptors and memory allow.";
        }
    }
}

/// Measures on a thread of its own until the result is dropped, because a scrape must not wait for a hung file system.
fn watch_space(directory: PathBuf) -> io::Result<Arc<Space>> {
    let measure =
        move || OsDisk.available_bytes(&directory).ok().map(|bytes| (Instant::now(), bytes));
    let result = Arc::new(Mutex::new(measure()));
    let shared = Arc::downgrade(&result);
    std::thread::Builder::new().name("disk-space".to_owned()).spawn(move || {
        while let Some(result) = shared.upgrade() {
            std::thread::sleep(SPACE_INTERVAL);
            let measured = measure();
            *result.lock() = measured;
        }
    })?;
    Ok(result)
}
