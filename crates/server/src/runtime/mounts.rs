//! Notices that the host has renamed a directory which this process has mounted.
//!
//! An operator restores a static pod by moving `/var/lib/etcd` aside, and another directory into
//! its place. The container's mount follows the old directory, so all paths still name the open
//! files. But the next container mounts the new one, and lacks what was written meanwhile. Only
//! Linux's table of mounts shows the rename.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::time::Duration;

use node::Event;
use storage::Fault;
use storage::datadir::DataDir;

use super::inbox::Inbox;

const REMEDY: &str = "the member serves nothing, because the next container would not find its \
                      writes; put the right directory in that place, and restart the container";

/// The table is too slow to read before each acknowledgment.
const POLL: Duration = Duration::from_secs(1);

/// A line of `/proc/self/mountinfo`.
#[derive(Debug)]
struct Mount {
    id: String,
    /// The mounted directory, within its file system.
    source: String,
    /// Where this process sees it.
    target: String,
}

impl Mount {
    /// Returns the mount that has `directory`, unless that shows a whole file system.
    fn of(directory: &Path) -> Option<Self> {
        let directory = File::open(directory).ok()?;
        let info = fs::read(format!("/proc/self/fdinfo/{}", directory.as_raw_fd())).ok()?;
        let info = String::from_utf8_lossy(&info);
        let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?;
        Self::read(id.trim()).filter(|mount| mount.source != "/")
    }

    fn read(id: &str) -> Option<Self> {
        Self::find(&String::from_utf8_lossy(&fs::read("/proc/self/mountinfo").ok()?), id)
    }

    fn find(table: &str, id: &str) -> Option<Self> {
        let line = table.lines().find(|line| line.split(' ').next() == Some(id))?;
        let mut fields = line.split(' ').skip(3).map(str::to_owned);
        Some(Self { id: id.to_owned(), source: fields.next()?, target: fields.next()? })
    }

    /// The checks of the files themselves notice a deletion, and a target that has moved too.
    fn is_renamed_in(&self, now: &Self) -> bool {
        now.source != self.source && now.target == self.target && !now.source.ends_with("//deleted")
    }
}

/// Stops the node when the source of a mount that has its files is renamed.
pub(crate) fn watch(data_dir: &DataDir, inbox: Inbox) -> impl Future<Output = ()> + use<> {
    let directories = [data_dir.snap(), data_dir.wal()];
    let mut mounts: Vec<Mount> = directories.into_iter().filter_map(Mount::of).collect();
    mounts.dedup_by(|first, second| first.id == second.id);
    async move {
        if let Some(fault) = renamed(&mounts).await {
            inbox.send(Event::WalDone { job: 0, result: Err(fault) });
        }
    }
}

async fn renamed(mounts: &[Mount]) -> Option<Fault> {
    while !mounts.is_empty() {
        tokio::time::sleep(POLL).await;
        for mount in mounts {
            if let Some(now) = Mount::read(&mount.id).filter(|now| mount.is_renamed_in(now)) {
                let what = format!(
                    "it is a mount of {}, which the host has renamed to {}",
                    mount.source, now.source
                );
                return Some(Fault::unusable(Path::new(&mount.target), what, REMEDY));
            }
        }
    }
    None
}

/// Returns whether `fault` comes from [`watch`].
pub(crate) fn is_rename(fault: &Fault) -> bool {
    fault.problem_and_remedy().is_some_and(|(_, remedy)| remedy == REMEDY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rename_of_the_source_alone_counts() {
        let mount = |paths: &str| {
            let table = format!("41 1 0:5 / / rw\n4 41 254:0 {paths} rw - ext4 /dev/vda rw\n");
            Mount::find(&table, "4").expect("it is listed")
        };
        let before = mount("/lib/etcd /data");
        assert!(before.is_renamed_in(&mount("/lib/etcd.old /data")));
        for other in ["/lib/etcd /data", "/lib/etcd//deleted /data", "/lib/etcd.old /data.old"] {
            assert!(!before.is_renamed_in(&mount(other)), "{other}");
        }
    }
}
