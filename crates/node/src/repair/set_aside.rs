//! Moves the files that a repair replaces to `member.damaged`. A crash may interrupt that at any point.

use std::io::ErrorKind;
use std::path::Path;

use storage::datadir::{Aside, create_dir_all};
use storage::{Disk, Fault, OrFault as _};

/// Selects the files of the database.
pub(crate) fn is_of_database(name: &str) -> bool {
    name == "db" || name.starts_with("db.")
}

/// Selects all files of a member. The directory of the log may be a mount point with other content.
pub(crate) fn is_of_member(name: &str) -> bool {
    let suffixes = [".wal", ".wal.broken", ".snap", ".snap.db", ".import"];
    is_of_database(name) || suffixes.iter().any(|suffix| name.ends_with(suffix))
}

/// Lists the files in `dir` that `is_chosen` selects.
pub(crate) fn list(
    disk: &dyn Disk,
    dir: &Path,
    is_chosen: fn(&str) -> bool,
) -> Result<Vec<String>, Fault> {
    if !disk.exists(dir).or_fault("look for", dir)? {
        return Ok(Vec::new());
    }
    Ok(disk.list(dir).or_fault("list", dir)?.into_iter().filter(|name| is_chosen(name)).collect())
}

/// Removes the files in `dir` that `is_chosen` selects.
pub(crate) fn remove(
    disk: &dyn Disk,
    dir: &Path,
    is_chosen: fn(&str) -> bool,
) -> Result<(), Fault> {
    let names = list(disk, dir, is_chosen)?;
    for path in names.iter().map(|name| dir.join(name)) {
        disk.remove_file(&path).or_fault("remove", &path)?;
    }
    if names.is_empty() { Ok(()) } else { disk.sync_dir(dir).or_fault("sync", dir) }
}

/// Moves the files that `is_chosen` selects. Only the attempt shows whether a mount or a link is in the way.
pub(crate) fn move_files(
    disk: &dyn Disk,
    aside: &Aside,
    is_chosen: fn(&str) -> bool,
) -> Result<(), Fault> {
    match move_to(disk, &aside.from, &aside.beside, is_chosen) {
        Err(Fault::Io { source, .. }) if source.kind() == ErrorKind::CrossesDevices => {
            move_to(disk, &aside.from, &aside.within, is_chosen)
        }
        moved => moved,
    }
}

/// A file that is there already stays: it is the original, and the other one is of an earlier attempt of this repair.
fn move_to(
    disk: &dyn Disk,
    from: &Path,
    to: &Path,
    is_chosen: fn(&str) -> bool,
) -> Result<(), Fault> {
    let names = list(disk, from, is_chosen)?;
    if names.is_empty() {
        return Ok(());
    }
    create_dir_all(disk, to)?;
    for name in names {
        let (source, target) = (from.join(&name), to.join(&name));
        if disk.exists(&target).or_fault("look for", &target)? {
            disk.remove_file(&source).or_fault("remove", &source)?;
        } else {
            disk.rename(&source, &target).or_fault("move", &source)?;
        }
    }
    [to, from].into_iter().try_for_each(|dir| disk.sync_dir(dir).or_fault("sync", dir))
}
