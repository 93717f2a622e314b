//! This process and its threads, and the list of all processes.

use std::io;
use std::path::PathBuf;
use std::process::Command;

use rustix::process::{Pid, Resource, getrlimit};

#[cfg(target_os = "linux")]
const RUNNING_PROGRAM: &str = "/proc/self/exe";
/// macOS reports no hard limit on descriptors, and may refuse a soft one above this.
const OPEN_MAX: u64 = 10_240;

/// Returns a path that runs this program. With `/proc`, it does so even if the file was replaced or removed.
pub fn program() -> io::Result<PathBuf> {
    on_linux!({
        let running = PathBuf::from(RUNNING_PROGRAM);
        // Without a directory, the name would be searched for in `PATH`.
        Ok(if running.exists() { running } else { PathBuf::from(".").join(called_program()) })
    });
    std::env::current_exe()
}

#[cfg(target_os = "linux")]
fn called_program() -> &'static std::ffi::OsStr {
    std::os::unix::ffi::OsStrExt::from_bytes(rustix::param::linux_execfn().to_bytes())
}

/// Gives a process that was started from [`program`] its name back: Linux calls it `exe`, which `pgrep` would not find.
pub fn restore_name() {
    on_linux!({
        let path = PathBuf::from(std::env::args_os().next().unwrap_or_default());
        if let Some(name) = path.file_name().filter(|_| called_program() == RUNNING_PROGRAM) {
            let _keeps_its_name = std::fs::write("/proc/self/comm", name.as_encoded_bytes());
        }
    });
}

/// Keeps `signals` from the calling thread. They stay blocked and pending across an `exec`.
pub fn block_signals(signals: &[i32]) -> io::Result<()> {
    change_signal_mask(libc::SIG_BLOCK, signals)
}

/// Lets the calling thread receive `signals`, including pending ones.
pub fn unblock_signals(signals: &[i32]) -> io::Result<()> {
    change_signal_mask(libc::SIG_UNBLOCK, signals)
}

#[expect(unsafe_code, reason = "rustix has no safe wrapper")]
fn change_signal_mask(how: i32, signals: &[i32]) -> io::Result<()> {
    let mut set = std::mem::MaybeUninit::<libc::sigset_t>::zeroed();
    // SAFETY: the call writes only `set`.
    unsafe { libc::sigemptyset(set.as_mut_ptr()) };
    for &signal in signals {
        // SAFETY: `set` is initialized.
        unsafe { libc::sigaddset(set.as_mut_ptr(), signal) };
    }
    // SAFETY: `set` is initialized, and the last argument may be null.
    let error = unsafe { libc::pthread_sigmask(how, set.as_ptr(), std::ptr::null_mut()) };
    if error == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(error)) }
}

/// Undoes an inherited order to ignore SIGCHLD, under which the children of this process would
/// leave no exit status.
#[expect(unsafe_code, reason = "rustix has no safe wrapper")]
pub fn keep_exit_statuses() {
    // SAFETY: no handler is installed, and no memory is passed.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_DFL) };
}

/// Returns the highest limit on open descriptors that the process may set.
pub fn descriptors_max() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let hard = limit.maximum.unwrap_or(u64::MAX);
    if crate::is_linux() { hard } else { hard.min(OPEN_MAX).max(limit.current.unwrap_or(0)) }
}

/// Returns the memory of the machine.
#[expect(unsafe_code, reason = "rustix has this only for Linux")]
pub fn machine_bytes() -> usize {
    // SAFETY: no memory is passed.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    usize::try_from(pages).unwrap_or(usize::MAX).saturating_mul(rustix::param::page_size())
}

/// Makes the C library return large blocks to the system when they are freed.
///
/// glibc stops doing so after the first one, and would keep 7 MiB from the training of a dictionary.
pub fn return_large_blocks() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[expect(unsafe_code, reason = "rustix does not have this")]
    // SAFETY: no memory is passed.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10);
    }
}

/// Keeps all pages of the process in RAM once they are used.
pub fn lock_memory() -> io::Result<()> {
    on_linux!({
        use rustix::mm::{MlockAllFlags, mlockall};
        Ok(mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)?)
    });
    Err(io::ErrorKind::Unsupported.into())
}

/// Adds to the nice value of the calling thread. On other systems, the same call would affect the whole process.
pub fn add_thread_nice(increment: i32) -> io::Result<()> {
    on_linux!({
        crate::filter::Optional::Priority.check()?;
        let nice = rustix::process::getpriority_process(None)? + increment;
        Ok(rustix::process::setpriority_process(None, nice)?)
    });
    Err(io::ErrorKind::Unsupported.into())
}

/// Sets only the length of the time slice of the calling thread.
pub fn set_time_slice(nanoseconds: u64) -> io::Result<()> {
    on_linux!({
        const CALLING_THREAD: libc::pid_t = 0;
        const NO_FLAGS: libc::c_uint = 0;
        crate::filter::Optional::TimeSlice.check()?;
        let attributes = libc::sched_attr {
            size: u32::try_from(size_of::<libc::sched_attr>()).expect("a small structure"),
            sched_policy: 0,
            sched_flags: u64::try_from(libc::SCHED_FLAG_KEEP_POLICY).expect("a flag"),
            sched_nice: rustix::process::getpriority_process(None)?,
            sched_priority: 0,
            sched_runtime: nanoseconds,
            sched_deadline: 0,
            sched_period: 0,
        };
        #[expect(unsafe_code, reason = "no safe wrapper of this system call exists")]
        // SAFETY: the call reads `size` bytes of `attributes`, which lives until it returns, and writes nothing.
        let result = unsafe {
            libc::syscall(libc::SYS_sched_setattr, CALLING_THREAD, &raw const attributes, NO_FLAGS)
        };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    });
    Err(io::ErrorKind::Unsupported.into())
}

/// Makes this process the parent of its descendants whose own parents exit. Returns whether the system does that.
pub fn adopt_orphans() -> bool {
    on_linux!({ rustix::process::set_child_subreaper(Some(rustix::process::getpid())).is_ok() });
    false
}

/// Returns the process group of `process`, or of this process. `None` if the process has exited, or
/// if the group belongs to an outer PID namespace, as after `unshare --pid --fork`.
#[expect(unsafe_code, reason = "rustix takes the 0 of such a group for a valid ID")]
pub fn group(process: Option<Pid>) -> Option<Pid> {
    // SAFETY: no memory is passed.
    let group = unsafe { libc::getpgid(Pid::as_raw(process)) };
    Pid::from_raw(group.max(0))
}

/// A process that has not exited.
#[derive(Debug, Clone, Copy)]
pub struct Process {
    /// Its own ID.
    pub id: Pid,
    /// The ID of its parent.
    pub parent: Pid,
}

/// Lists the processes of the machine that have a parent.
pub fn list() -> io::Result<Vec<Process>> {
    on_linux!({
        let mut processes = Vec::new();
        for entry in std::fs::read_dir("/proc")? {
            // Most other entries have no such file, and a process may have exited by now.
            let Ok(stat) = std::fs::read(entry?.path().join("stat")) else { continue };
            let stat = String::from_utf8_lossy(&stat);
            // The name, in parentheses, may contain anything.
            if let Some(((id, _), (_, rest))) = stat.split_once(" (").zip(stat.rsplit_once(") ")) {
                processes.extend(parse(std::iter::once(id).chain(rest.split(' '))));
            }
        }
        Ok(processes)
    });
    let mut ps = Command::new("/bin/ps");
    ps.args(["-A", "-o", "pid=", "-o", "stat=", "-o", "ppid="]);
    let child = ps.stdout(std::process::Stdio::piped()).spawn()?;
    let (own, output) = (Pid::from_child(&child), child.wait_with_output()?);
    if !output.status.success() {
        return Err(io::Error::other(format!("ps has failed: {}", output.status)));
    }
    let lines = String::from_utf8_lossy(&output.stdout);
    let processes = lines.lines().filter_map(|line| parse(line.split_whitespace()));
    Ok(processes.filter(|process| process.id != own).collect())
}

/// Reads an ID, a state and a parent.
fn parse<'a>(mut fields: impl Iterator<Item = &'a str>) -> Option<Process> {
    let (id, state, parent) = (fields.next()?, fields.next()?, fields.next()?);
    let pid = |text: &str| Pid::from_raw(text.parse().ok()?);
    (!state.starts_with('Z')).then_some(Process { id: pid(id)?, parent: pid(parent)? })
}
