//! Signals that stop the process, and its restart.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread;

use parking_lot::Mutex;
use signal_hook::consts::{SIGINT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::flag;
use signal_hook::iterator::Signals;
use tokio::sync::oneshot;
use tracing::{info, warn};

use crate::logging::DETAIL;

const STOP_SIGNALS: [i32; 2] = [SIGINT, SIGTERM];

// The handlers use these themselves, because a restart does not wait for the thread that reports signals.
static HAS_STOP_SIGNAL: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
static IS_RESTARTING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// A signal that stops the process: `SIGINT` from the keyboard, or `SIGTERM` from the service manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Signal(i32);

impl Signal {
    /// The name in log lines.
    pub const fn name(self) -> &'static str {
        if self.0 == SIGINT { "interrupt" } else { "terminated" }
    }
}

/// Handles the signals of the process, from its start: as the first process of a container it would ignore them otherwise.
///
/// Until [`Self::first`] is called, a signal ends the process immediately, which a start survives like a crash. So does
/// the second signal.
#[derive(Clone, Default)]
pub struct StopSignals(Arc<Mutex<Option<Reaction>>>);

/// What happens at the first signal.
type Reaction = Box<dyn FnOnce(Signal) + Send>;

impl std::fmt::Debug for StopSignals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("StopSignals")
    }
}

impl StopSignals {
    /// Starts the thread that waits for signals, and lets their senders find a restarted process by its name.
    pub fn install() -> io::Result<Self> {
        sys::process::restore_name();
        // The last two are ignored, as in etcd; unhandled they would end the process.
        let mut signals = Signals::new([SIGINT, SIGTERM, SIGUSR1, SIGUSR2])?;
        for signal in STOP_SIGNALS {
            flag::register(signal, Arc::clone(&HAS_STOP_SIGNAL))?;
            flag::register_conditional_shutdown(signal, 0, Arc::clone(&IS_RESTARTING))?;
        }
        sys::process::unblock_signals(&STOP_SIGNALS)?;
        let installed = Self::default();
        let Self(reaction) = installed.clone();
        thread::Builder::new().name("signals".to_owned()).spawn(move || {
            let stops = |number: &i32| STOP_SIGNALS.contains(number);
            let mut arrived = signals.forever().filter(stops).map(Signal);
            let Some(first) = arrived.next() else { return };
            info!(target: DETAIL, signal = first.name(), "received signal; shutting down");
            let Some(react) = reaction.lock().take() else { end_by(first) };
            react(first);
            let Some(second) = arrived.next() else { return };
            warn!(signal = second.name(), "received another signal; ending at once");
            end_by(second)
        })?;
        Ok(installed)
    }

    /// Calls `finish` if a signal ends the process before [`Self::first`]. It must return soon.
    pub fn before_early_end(&self, finish: impl FnOnce() + Send + 'static) {
        *self.0.lock() = Some(Box::new(move |signal| {
            finish();
            end_by(signal);
        }));
    }

    /// Returns the first signal from now on. The caller stops the member and then calls [`end_by`].
    pub fn first(self) -> oneshot::Receiver<Signal> {
        let (sender, receiver) = oneshot::channel();
        *self.0.lock() = Some(Box::new(move |signal| {
            // The receiver is dropped only when the member is stopping already.
            let _ended = sender.send(signal);
        }));
        receiver
    }
}

/// Ends the process with the signal that stopped it, so that its parent sees the reason. The first process of a
/// container cannot be killed by its own signals and exits with 0.
pub fn end_by(signal: Signal) -> ! {
    // A build that records a profile for `cargo xtask package` writes it only when it exits.
    if std::process::id() != 1 && option_env!("QUORATE_BUILD_RECORDS_PROFILE").is_none() {
        // Returns only if it fails.
        let _failed = signal_hook::low_level::emulate_default_handler(signal.0);
    }
    exit()
}

#[expect(clippy::exit, reason = "the process was asked to end")]
fn exit() -> ! {
    std::process::exit(0)
}

/// Runs the program again in this process, so that its supervisor notices nothing. Returns only if that fails.
///
/// After a stop signal, the process exits with 0 instead.
///
/// The new program finds `value` in the environment variable `name`.
pub fn restart(name: &str, value: &str) -> io::Error {
    IS_RESTARTING.store(true, Ordering::SeqCst);
    if HAS_STOP_SIGNAL.load(Ordering::SeqCst) {
        exit();
    }
    // Until it has handlers again, the first process of a container loses the signals that it does not block.
    if let Err(error) = sys::process::block_signals(&STOP_SIGNALS) {
        return error;
    }
    let mut arguments = std::env::args_os();
    // Another release may have been installed at the program's path, and a restart must not be an upgrade.
    match sys::process::program() {
        Ok(program) => Command::new(program)
            .arg0(arguments.next().unwrap_or_default())
            .args(arguments)
            .env(name, value)
            .exec(),
        Err(error) => error,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Output;

    use rustix::process::{getpid, kill_process};
    use signal_hook::low_level::raise;

    use super::*;

    /// Runs `test` again in a child, through a link, and returns its output. The child calls `before`, removes the link,
    /// restarts, and calls `after`.
    fn around_restart(test: &str, before: fn(), after: fn()) -> Output {
        let called = std::path::PathBuf::from(std::env::args_os().next().unwrap());
        if !called.ends_with("restarting") {
            let directory = tempfile::tempdir().unwrap();
            let link = directory.path().join("restarting");
            std::os::unix::fs::symlink(std::env::current_exe().unwrap(), &link).unwrap();
            let output = Command::new(&link).arg(test).output().unwrap();
            assert!(!link.exists(), "{output:?}");
            return output;
        }
        if called.exists() {
            before();
            std::fs::remove_file(&called).unwrap();
            let error = restart("NAME", "value");
            panic!("cannot restart: {error}");
        }
        after();
        exit()
    }

    #[test]
    fn a_restart_keeps_the_program_and_its_name() {
        let after = || {
            StopSignals::install().unwrap();
            assert_eq!(std::fs::read_to_string("/proc/self/comm").unwrap(), "restarting\n");
        };
        let output = around_restart("a_restart_keeps_the_program", || (), after);
        assert!(output.status.success(), "{output:?}");
    }

    #[test]
    fn a_signal_after_the_stop_prevents_the_restart() {
        let before = || {
            drop(StopSignals::install().unwrap().first());
            raise(SIGTERM).unwrap();
        };
        let output = around_restart("a_signal_after_the_stop", before, || panic!("it runs again"));
        assert!(output.status.success(), "{output:?}");
    }

    #[test]
    fn a_signal_during_the_restart_waits_for_the_handlers() {
        let after = || {
            kill_process(getpid(), rustix::process::Signal::TERM).unwrap();
            io::Write::write_all(&mut io::stderr(), b"pending").unwrap();
            StopSignals::install().unwrap();
            thread::sleep(Duration::from_mins(1));
        };
        let output = around_restart("a_signal_during_the_restart", || (), after);
        assert_eq!(output.stderr, b"pending");
        assert_eq!(output.status.signal(), Some(SIGTERM));
    }
}
