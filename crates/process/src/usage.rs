//! Usage of this process as the operating system reports it.

#![expect(clippy::cast_precision_loss, reason = "times and sizes of a process are far below 2^53")]

use rustix::process::{Resource, getrlimit};

use super::descriptors;

/// Resource usage and limits of the process.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub struct Stats {
    /// User and system time.
    pub cpu_seconds: f64,
    /// Resident memory.
    pub resident_bytes: u64,
    /// Address space.
    pub virtual_bytes: u64,
    /// Limit on the address space.
    pub max_virtual_bytes: u64,
    /// Open file descriptors.
    pub open_fds: u64,
    /// Limit on open file descriptors.
    pub max_fds: u64,
    /// When the process started, in seconds since 1970.
    pub start_seconds: f64,
    /// Bytes received in the network namespace, by all of its processes.
    pub received_bytes: u64,
    /// Bytes sent in the network namespace.
    pub sent_bytes: u64,
}

/// Clock ticks per second in `/proc`; fixed on Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// Reads the stats; those that the system does not provide are 0.
pub fn stats() -> Stats {
    let stat = sys::read_kernel_file("/proc/self/stat").unwrap_or_default();
    // The name in parentheses may contain anything; only numbers follow it.
    let fields: Vec<u64> = stat.rsplit_once(") ").map_or_default(|(_, rest)| {
        rest.split(' ').map(|field| field.parse().unwrap_or(0)).collect()
    });
    let field = |number: usize| fields.get(number - 3).copied().unwrap_or(0);
    let (received_bytes, sent_bytes) = network();
    Stats {
        cpu_seconds: (field(14) + field(15)) as f64 / TICKS_PER_SECOND,
        resident_bytes: field(24) * rustix::param::page_size() as u64,
        virtual_bytes: field(23),
        open_fds: std::fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count() as u64),
        max_fds: descriptors::limit(),
        max_virtual_bytes: getrlimit(Resource::As).current.unwrap_or(u64::MAX),
        received_bytes,
        sent_bytes,
        start_seconds: boot_seconds() + field(22) as f64 / TICKS_PER_SECOND,
    }
}

/// Returns the bytes of all IP packets in the process's network namespace: received, sent.
fn network() -> (u64, u64) {
    let netstat = sys::read_kernel_file("/proc/self/net/netstat").unwrap_or_default();
    ip_octets(&netstat).unwrap_or_default()
}

/// Finds the received and sent bytes in a table of two lines per protocol: names, then numbers.
fn ip_octets(netstat: &str) -> Option<(u64, u64)> {
    let mut lines = netstat.lines().filter_map(|line| line.strip_prefix("IpExt: "));
    let (names, numbers) = (lines.next()?, lines.next()?);
    let number = |wanted| {
        let mut columns = names.split(' ').zip(numbers.split(' '));
        columns.find(|(name, _)| *name == wanted)?.1.parse().ok()
    };
    Some((number("InOctets")?, number("OutOctets")?))
}

fn boot_seconds() -> f64 {
    let stat = sys::read_kernel_file("/proc/stat").unwrap_or_default();
    let boot = stat.lines().find_map(|line| line.strip_prefix("btime "));
    boot.and_then(|seconds| seconds.parse().ok()).unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_process_has_stats() {
        let stats = stats();
        assert!(stats.resident_bytes > 0 && stats.virtual_bytes >= stats.resident_bytes);
        assert!(stats.open_fds > 0 && stats.max_fds >= stats.open_fds);
        assert!(stats.start_seconds > 1e9);
        assert!(stats.max_virtual_bytes >= stats.virtual_bytes);
    }

    #[test]
    fn bytes_of_the_network_are_found_by_name() {
        let netstat = "TcpExt: A InOctets\nTcpExt: 1 2\n\
                       IpExt: InNoRoutes InOctets OutOctets\nIpExt: 0 12 34\n";
        assert_eq!(ip_octets(netstat), Some((12, 34)));
        assert_eq!(ip_octets("TcpExt: A\nTcpExt: 1\n"), None);
    }
}
