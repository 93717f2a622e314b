//! The CPU time of processes on this machine.

use std::time::Duration;

use crate::exit::Failure;

/// The unit of times in `/proc`, on every Linux.
const TICK: Duration = Duration::from_millis(10);

/// Returns the user and system time of all `pids` together.
pub(super) fn cpu_time(pids: &[u32]) -> Result<Duration, Failure> {
    let of = |pid: &u32| {
        let stat = sys::read_kernel_file(format!("/proc/{pid}/stat")).ok()?;
        // The name, in parentheses, may contain anything.
        let fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
        fields.map(|ticks| Some(TICK * ticks.parse().ok()?)).sum::<Option<Duration>>()
    };
    let absent =
        |pid| Failure::bad_arguments(format!("no process {pid} on this machine, or no /proc"));
    pids.iter().map(|pid| of(pid).ok_or_else(|| absent(pid))).sum()
}
