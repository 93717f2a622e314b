//! Keeps the files of a member with its user when root runs a tool: the member could not open them otherwise.

use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

const ROOT: u32 = 0;

/// A user who gets root's files below some directories when this is dropped.
#[derive(Debug)]
pub(super) struct Owner {
    /// User and group; `None` if there is nothing to do.
    ids: Option<(u32, u32)>,
    directories: Vec<PathBuf>,
}

impl Owner {
    /// Takes the owner of `reference`, if that exists.
    pub(super) fn of(reference: &Path, directories: &[&Path]) -> Self {
        let ids = std::fs::metadata(reference).ok().map(|found| (found.uid(), found.gid()));
        let ids = ids.filter(|(user, _)| *user != ROOT && rustix::process::geteuid().is_root());
        Self { ids, directories: directories.iter().map(PathBuf::from).collect() }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        let Some(ids) = self.ids else { return };
        for directory in self.directories.iter().filter(|directory| directory.exists()) {
            if let Err(error) = give(directory, ids) {
                let path = directory.display();
                tracing::warn!(%path, %error, "cannot give the new files to the member's user; use chown");
            }
        }
    }
}

/// Returns the first of `paths` that belongs to another user than `root`. Root can write to it, a service may not.
pub(super) fn first_foreign<'a>(root: &Path, paths: &'a [PathBuf]) -> Option<&'a PathBuf> {
    let user = |path: &Path| std::fs::metadata(path).ok().map(|found| found.uid());
    let own = user(root).filter(|own| *own != ROOT)?;
    paths.iter().find(|path| user(path).is_some_and(|user| user != own))
}

fn give(path: &Path, (user, group): (u32, u32)) -> io::Result<()> {
    let found = std::fs::symlink_metadata(path)?;
    if found.is_dir() {
        for entry in std::fs::read_dir(path)? {
            give(&entry?.path(), (user, group))?;
        }
    }
    // A link may lead to a file of root's that is elsewhere.
    let is_only_here = found.is_dir() || (found.is_file() && found.nlink() == 1);
    if found.uid() == ROOT && is_only_here { lchown(path, Some(user), Some(group)) } else { Ok(()) }
}
