//! What a directory needs as a store, beside the library's calls.

use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;
use std::{fs, io};

use object_store::path::Path as ObjectPath;

use crate::catalog::Listing;
use crate::catalog::chain::UNREADABLE;
use crate::format::names::DIRECTORIES;
use crate::{ChainName, Time};

/// Files contain all values and password hashes.
const CHAIN_MODE: u32 = 0o750;
/// Setgid and the group's permission to write: a group that may create chains may also delete those of its other users.
const INHERITED_MODE: u32 = 0o2020;

/// Shows that a directory is the backup's, and not the mount point below it.
const MARK: &str = ".quorate-backup";

pub(super) fn mark(root: &Path) -> io::Result<()> {
    match fs::File::create_new(root.join(MARK)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|_| fs::File::open(root)?.sync_all()),
    }
}

pub(super) fn check_marked(root: &Path) -> io::Result<()> {
    let mark = root.join(MARK);
    if mark.try_exists()? {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "its file system may not be mounted; if the directory is the right one, run `touch {}`",
        mark.display()
    )))
}

/// Creates the directories of `file`.
pub(super) fn create_parents(root: &Path, file: &ObjectPath) -> io::Result<()> {
    let mut parent = root.to_owned();
    for part in file.parts().take(file.parts().count() - 1) {
        let directory = parent.join(part.as_ref());
        match fs::DirBuilder::new().mode(CHAIN_MODE).create(&directory) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
            Ok(()) => {
                let mode = CHAIN_MODE | fs::metadata(root)?.permissions().mode() & INHERITED_MODE;
                // Some network file systems have no modes.
                drop(fs::set_permissions(&directory, fs::Permissions::from_mode(mode)));
                fs::File::open(&parent)?.sync_all()?;
            }
        }
        parent = directory;
    }
    Ok(())
}

/// Gives a file the mode of its chain, which a copy of the file keeps.
pub(super) fn make_private(root: &Path, file: &ObjectPath) {
    let mode = fs::Permissions::from_mode(CHAIN_MODE & 0o666);
    // Some network file systems have no modes.
    drop(fs::set_permissions(root.join(file.as_ref()), mode));
}

/// Returns what to list. A directory may have parts that we cannot read, such as `lost+found`. A chain among them is added
/// to `listing` as a problem.
pub(super) fn prefixes(root: &Path, listing: &mut Listing) -> io::Result<Vec<Option<ObjectPath>>> {
    let mut prefixes = Vec::new();
    for entry in fs::read_dir(root)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let path = root.join(&name);
        let is_denied = |error: io::Error| error.kind() == io::ErrorKind::PermissionDenied;
        match name.parse::<ChainName>() {
            Ok(chain) if fs::read_dir(&path).is_err_and(is_denied) => {
                listing.add(&chain.path(&UNREADABLE), 0, Time::default());
            }
            Err(_) if !DIRECTORIES.iter().any(|part| name == *part || path.join(part).exists()) => {
            }
            _ => prefixes.push(Some(ObjectPath::parse(name).map_err(io::Error::other)?)),
        }
    }
    Ok(prefixes)
}

/// Removes the library's temporary files from `chain`, and then its empty directories.
pub(super) fn remove_unfinished(chain: &Path) -> io::Result<()> {
    for directory in DIRECTORIES.map(|name| chain.join(name)).into_iter().chain([chain.to_owned()])
    {
        let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
        entries
            .filter(|entry| entry.file_name().to_string_lossy().contains('#'))
            .try_for_each(|entry| fs::remove_file(entry.path()))?;
        // It stays if it has files of others.
        drop(fs::remove_dir(directory));
    }
    Ok(())
}
