//! Scheduling of threads when there are fewer processors than runnable threads.
//!
//! Threads that answer requests run for some microseconds at a time and have to start immediately; others use all the
//! time they get. When Linux wakes a thread, that thread replaces a running one only if its time slice would end
//! sooner; else it waits for the next scheduler tick, up to 4 ms. So the first kind requests short slices. The second
//! kind requests long ones (Linux 6.12 and later; older kernels ignore it). Clients on the
//! same machine, whose slices have the default length, are therefore preferred to the second kind as well.
//!
//! No privileges are needed. This only improves latency, so failures are only logged.

use sys::filter::Optional;

/// For the backend thread. Writes wait for it only when the write-behind tail is full, so it may be delayed, but it has
/// to keep up in the long run: it gets about a third of the time of another thread. The value is relative, because
/// operators run members with a high priority, beside which a fixed one would starve the thread.
const NICE_OF_BACKEND: i32 = 5;

/// The shortest slice that Linux allows.
const SHORT_TURN_NS: u64 = 100_000;

/// The longest slice that Linux allows.
const LONG_TURN_NS: u64 = 100_000_000;

/// Finds out which calls a filter allows, while the process is small and has locked no file.
pub fn prepare() {
    for call in [Optional::Priority, Optional::TimeSlice] {
        if let Err(error) = call.check() {
            tracing::info!(?call, %error, "threads keep their default scheduling");
        }
    }
}

/// For threads that answer requests, and for those that they wait for: lets the calling thread start soon after it is
/// woken.
pub fn prefer_latency() {
    ask_for(SHORT_TURN_NS);
}

/// For the backend thread: lowers the priority of the calling thread slightly.
pub fn prefer_throughput() {
    if let Err(error) = sys::process::add_thread_nice(NICE_OF_BACKEND) {
        tracing::debug!(%error, "cannot lower the priority of a thread");
    }
    ask_for(LONG_TURN_NS);
}

/// For long work: lets threads that wake up go first. The priority stays, because a client waits for this work: with a lower one,
/// other busy processes would make it miss the client's deadline.
pub fn background() {
    ask_for(LONG_TURN_NS);
}

fn ask_for(turn_ns: u64) {
    if let Err(error) = sys::process::set_time_slice(turn_ns) {
        tracing::debug!(%error, turn_ns, "cannot ask for a length of turns on a processor");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_length_of_turns_needs_no_privilege_and_keeps_the_priority() {
        // As in a process that was started by `nice`.
        rustix::process::nice(2).expect("a lower priority needs no privilege");
        let before = rustix::process::getpriority_process(None);
        let lowered = before.map(|nice| (nice + NICE_OF_BACKEND).min(19));
        for turn_ns in [SHORT_TURN_NS, LONG_TURN_NS] {
            let thread = std::thread::spawn(move || {
                prefer_throughput();
                (
                    sys::process::set_time_slice(turn_ns).is_ok(),
                    rustix::process::getpriority_process(None),
                )
            });
            assert_eq!(thread.join().expect("no panic"), (true, lowered));
        }
        assert_eq!(rustix::process::getpriority_process(None), before, "other threads keep theirs");
    }
}
