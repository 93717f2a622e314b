//! A folder with one file for each key. A file's bytes are the value, unchanged.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::entries::Collector;
use crate::go::quote;

/// Returns whether other programs put such files into a folder: Git, the Finder, and Kubernetes in a mounted volume.
fn is_foreign(name: &[u8]) -> bool {
    matches!(name, b".git" | b".DS_Store" | [b'.', b'.', ..])
}

pub(super) fn read(root: &Path, entries: &mut Collector) -> io::Result<()> {
    let root = root.canonicalize()?;
    let mut left = vec![PathBuf::new()];
    while let Some(name) = left.pop() {
        visit(&root, &name, &mut left, entries).map_err(|error| {
            io::Error::other(format!("{}: {error}", quote(name.as_os_str().as_bytes())))
        })?;
    }
    Ok(())
}

fn visit(
    root: &Path,
    name: &Path,
    left: &mut Vec<PathBuf>,
    entries: &mut Collector,
) -> io::Result<()> {
    let path = root.join(name);
    // A link in a checkout must not publish the files of whoever imports it.
    if path.is_symlink() && !path.canonicalize()?.starts_with(root) {
        return Err(io::Error::other("this link leads out of the folder; copy the file instead"));
    }
    let metadata = path.metadata()?;
    if metadata.is_dir() {
        for child in fs::read_dir(&path)? {
            let child = child?.file_name();
            if !is_foreign(child.as_bytes()) {
                left.push(name.join(child));
            }
        }
        return Ok(());
    }
    if !metadata.is_file() {
        return Err(io::Error::other("this is neither a file nor a folder"));
    }
    let mut value = Vec::new();
    File::open(path)?.take(entries.bytes_max as u64).read_to_end(&mut value)?;
    entries.add(name.as_os_str().as_bytes(), &value, 0)
}

/// Creates the file of `name` in a folder that only has the files of lower names, the last of which is `previous`.
pub(super) fn write(root: &Path, previous: &[u8], name: &[u8], value: &[u8]) -> io::Result<()> {
    let is_path = name
        .split(|byte| *byte == b'/')
        .all(|part| !matches!(part, b"" | b".") && !is_foreign(part));
    let unfit =
        |cause: &str| io::Error::other(format!("{cause}; JSON and YAML can hold every key"));
    if !is_path || name.contains(&0) {
        return Err(unfit("what follows the prefix is no path of a file in a folder"));
    }
    let path = |name: &[u8]| root.join(OsStr::from_bytes(name));
    let create = || {
        // Nothing is created twice, so names that the file system takes for equal are refused.
        for end in (0..name.len())
            .filter(|end| name[*end] == b'/' && !previous.starts_with(&name[..=*end]))
        {
            fs::create_dir(path(&name[..end]))?;
        }
        File::create_new(path(name))?.write_all(value)
    };
    create().map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => unfit("the file of another key is in its way"),
        io::ErrorKind::InvalidFilename => unfit("its name is too long for a file"),
        _ => error,
    })
}
