//! The metrics that members and proxies both have.

use process::usage;
use prometheus::Registry;
use prometheus::core::Collector;

use family::{Family, families};

pub mod family;
mod grpc;
mod queues;

pub use grpc::GrpcMetrics;
pub use queues::queue_families;

/// Returns the metric families of the process: CPU time, memory and descriptors.
#[expect(clippy::cast_precision_loss, reason = "metrics are floating-point numbers")]
pub fn process_families() -> Vec<Family> {
    let process = usage::stats();
    families! {
        gauge "os_fd_used" = process.open_fds as f64, "The number of used file descriptors.";
        gauge "os_fd_limit" = process.max_fds as f64, "The file descriptor limit.";
        counter "process_cpu_seconds_total" = process.cpu_seconds,
            "Total user and system CPU time spent in seconds.";
        gauge "process_open_fds" = process.open_fds as f64, "Number of open file descriptors.";
        gauge "process_max_fds" = process.max_fds as f64,
            "Maximum number of open file descriptors.";
        gauge "process_resident_memory_bytes" = process.resident_bytes as f64,
            "Resident memory size in bytes.";
        gauge "process_virtual_memory_bytes" = process.virtual_bytes as f64,
            "Virtual memory size in bytes.";
        gauge "process_start_time_seconds" = process.start_seconds,
            "Start time of the process since unix epoch in seconds.";
        gauge "process_virtual_memory_max_bytes" = process.max_virtual_bytes as f64,
            "Maximum amount of virtual memory available in bytes.";
        counter "process_network_receive_bytes_total" = process.received_bytes as f64,
            "Number of bytes received by the process over the network.";
        counter "process_network_transmit_bytes_total" = process.sent_bytes as f64,
            "Number of bytes sent by the process over the network.";
    }
}

/// Registers a collector, which shares its values with the returned one.
pub fn registered<C: Collector + Clone + 'static>(
    registry: &Registry,
    collector: Result<C, prometheus::Error>,
) -> Result<C, prometheus::Error> {
    let collector = collector?;
    registry.register(Box::new(collector.clone()))?;
    Ok(collector)
}
