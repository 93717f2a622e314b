//! The memory that the process may use, and what follows from it: the size of budgets, and when requests are refused.

use std::io;
use std::path::Path;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rpc::pressure::{Level, Pressure};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sys::process::machine_bytes;

/// With this much memory, budgets have their full size. Together they take half of it.
const FULL_SIZE_BYTES: usize = 2 << 30;
/// Memory that is set aside for each client connection. An idle one takes less.
const CONNECTION_BYTES: usize = 96 << 10;
/// Memory that is set aside for each serving thread, with its pool and its watchers' history.
const THREAD_BYTES: usize = 64 << 20;
/// Percent of the limit from which [`Level::Low`] and [`Level::Critical`] begin, and by how much use has to fall below that
/// to end them. The rest is for the page cache, sockets, and requests that were admitted.
const LOW_PERCENT: usize = 70;
const CRITICAL_PERCENT: usize = 80;
const HYSTERESIS_PERCENT: usize = 3;
/// The fastest growth between two measurements that is noticed in time, in bytes per millisecond.
const GROWTH_MAX: usize = 1 << 20;
/// Time after which the limit of the system is read again.
const LIMIT_INTERVAL: Duration = Duration::from_secs(1);

static LIMIT: AtomicUsize = AtomicUsize::new(usize::MAX);
static PRESSURE: LazyLock<Arc<Pressure>> = LazyLock::new(Arc::default);
static BOUNDS: Mutex<Vec<Resize>> = Mutex::new(Vec::new());

/// Adapts a bound to the limit that it is given.
type Resize = Box<dyn Fn(usize) + Send>;

/// Where the limit comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// `--memory-limit-bytes`.
    Flag,
    /// The control group or the machine, which may be resized while the process runs.
    System,
}

/// Returns the limit that a flag has given, or else the available memory.
pub fn resolve(given: Option<usize>) -> (usize, Source) {
    given.map_or_else(|| (available(), Source::System), |limit| (limit, Source::Flag))
}

/// Returns the memory of the machine, or less if a control group of this process has less.
pub fn available() -> usize {
    system_limit().unwrap_or_else(|_| machine_bytes())
}

fn system_limit() -> io::Result<usize> {
    let groups = read_if_present(Path::new("/proc/self/cgroup"))?;
    let limit = group_limit(Path::new("/sys/fs/cgroup"), &groups)?;
    Ok(limit.unwrap_or(usize::MAX).min(machine_bytes()))
}

/// Fails only for a lack of descriptors or memory, which must not look as if the limit had been removed.
fn read_if_present(path: &Path) -> io::Result<String> {
    sys::read_kernel_file(path).or_else(|error| match Errno::from_io_error(&error) {
        Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM) => Err(error),
        _ => Ok(String::new()),
    })
}

/// Returns the lowest limit of the process's groups and their ancestors, in either version of cgroups. A container often
/// sees its own group as the root.
fn group_limit(mounted: &Path, groups: &str) -> io::Result<Option<usize>> {
    let mut limits = Vec::new();
    for line in groups.lines() {
        let [_, controllers, group] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        let (root, files) = match controllers {
            "" => (mounted.to_owned(), &["memory.max", "memory.high"][..]),
            "memory" => (mounted.join("memory"), &["memory.limit_in_bytes"][..]),
            _ => continue,
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            for file in files {
                let text = read_if_present(&root.join(group).join(file))?;
                limits.extend(text.trim().parse::<usize>().ok());
            }
        }
    }
    Ok(limits.into_iter().min())
}

/// Returns the part of a budget of `bytes` that fits a process with `limit`.
pub fn fit(bytes: usize, limit: usize) -> usize {
    bytes.min(bytes.div_ceil(FULL_SIZE_BYTES >> 20).saturating_mul(limit >> 20))
}

/// Like [`fit`], with the limit that is being watched. For queues that have no flag.
pub fn fitted(bytes: usize) -> usize {
    fit(bytes, LIMIT.load(Relaxed))
}

/// Returns how many client connections fit.
pub fn connections_max(limit: usize) -> usize {
    limit / CONNECTION_BYTES
}

/// Returns how many serving threads fit.
pub fn threads_max(limit: usize) -> usize {
    (limit / THREAD_BYTES).max(1)
}

/// Starts a thread that compares the memory in use with `limit`. Budgets alone cannot keep a limit: the index of keys, leases
/// and watchers grow with what clients ask for.
pub fn watch(mut limit: usize, source: Source) -> io::Result<Arc<Pressure>> {
    LIMIT.store(limit, Relaxed);
    sys::process::return_large_blocks();
    std::thread::Builder::new().name("memory".to_owned()).spawn(move || {
        let mut limit_read = Instant::now();
        loop {
            if source == Source::System && limit_read.elapsed() >= LIMIT_INTERVAL {
                limit_read = Instant::now();
                limit = system_limit().unwrap_or(limit);
                set_limit(limit);
            }
            let (used, before) = (anonymous_bytes(), PRESSURE.level());
            let level = level(used, limit, before);
            PRESSURE.set(level);
            if before == Level::Enough && level > before {
                tracing::warn!(
                    used_bytes = used,
                    limit_bytes = limit,
                    "memory is low; refusing requests that need more. Raise the limit, or delete keys and compact"
                );
            } else if level == Level::Enough && level < before {
                tracing::info!(used_bytes = used, limit_bytes = limit, "memory is sufficient again");
            }
            let room = (limit / 100 * LOW_PERCENT).saturating_sub(used);
            std::thread::sleep(Duration::from_millis((room / GROWTH_MAX).clamp(5, 1000) as u64));
        }
    })?;
    Ok(Arc::clone(&PRESSURE))
}

fn set_limit(limit: usize) {
    for resize in &*BOUNDS.lock() {
        resize(limit);
    }
    let before = LIMIT.swap(limit, Relaxed);
    if limit != before {
        tracing::info!(
            before_bytes = before,
            limit_bytes = limit,
            "the memory limit has changed; caches, queues and threads keep their sizes until a restart"
        );
    }
}

/// Calls `resize` with the limit whenever [`watch`] has read it again.
pub fn follow_limit(resize: impl Fn(usize) + Send + 'static) {
    BOUNDS.lock().push(Box::new(resize));
}

/// Returns the limit that [`watch`] uses, once it runs.
pub fn current_limit() -> Option<usize> {
    Some(LIMIT.load(Relaxed)).filter(|limit| *limit != usize::MAX)
}

/// Returns the level that [`watch`] has measured last.
pub fn current_level() -> Level {
    PRESSURE.level()
}

fn level(used: usize, limit: usize, before: Level) -> Level {
    let reached = [(Level::Critical, CRITICAL_PERCENT), (Level::Low, LOW_PERCENT)]
        .into_iter()
        .find(|(level, percent)| {
            used >= limit / 100
                * if before >= *level { percent - HYSTERESIS_PERCENT } else { *percent }
        });
    reached.map_or(Level::Enough, |(level, _)| level)
}

/// Returns the resident memory that no file backs. The kernel can take back the rest.
pub fn anonymous_bytes() -> usize {
    let pages = sys::read_kernel_file("/proc/self/statm").unwrap_or_default();
    let field = |at| pages.split(' ').nth(at).and_then(|pages| pages.parse::<usize>().ok());
    let (resident, shared) = (field(1).unwrap_or(0), field(2).unwrap_or(0));
    resident.saturating_sub(shared) * rustix::param::page_size()
}

/// Keeps all pages of the process in RAM once they are used. Fails unless the process may lock any amount, because otherwise
/// an allocation would fail later.
pub fn lock() -> io::Result<()> {
    let hard = getrlimit(Resource::Memlock).maximum;
    // With a soft limit of 0, only a process that is exempt from the limit can lock.
    setrlimit(Resource::Memlock, Rlimit { current: hard.map(|_| 0), maximum: hard })?;
    sys::process::lock_memory()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_counts() {
        let mounted = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("pod/memory.max", "2000\n"),
            ("pod/container/memory.max", "max\n"),
            ("unit/memory.high", "3000\n"),
            ("memory/memory.limit_in_bytes", "4000\n"),
        ] {
            let path = mounted.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let limit = |groups| group_limit(mounted.path(), groups).unwrap();
        assert_eq!(limit("0::/pod/container\n"), Some(2000));
        assert_eq!(limit("0::/unit\n"), Some(3000));
        assert_eq!(limit("5:cpu:/pod\n4:memory:/docker/a:b\n0::/\n"), Some(4000));
        assert_eq!(limit("0::/\n"), None);
    }

    #[test]
    fn budgets_shrink_with_the_limit() {
        assert_eq!(fit(256 << 20, 128 << 20), 16 << 20);
        assert_eq!(fit(256 << 20, usize::MAX), 256 << 20);
    }

    #[test]
    fn a_level_ends_below_where_it_begins() {
        assert_eq!(level(690, 1000, Level::Enough), Level::Enough);
        assert_eq!(level(690, 1000, Level::Low), Level::Low);
        assert_eq!(level(790, 1000, Level::Low), Level::Low);
        assert_eq!(level(790, 1000, Level::Critical), Level::Critical);
        assert_eq!(level(600, 1000, Level::Critical), Level::Enough);
    }
}
