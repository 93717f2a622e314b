//! The files of a folder that are no keys.
//!
//! A name alone cannot tell: an export has the key `.lock` as a hidden file, and a mounted Secret
//! has `.dockerconfigjson`. So Git decides in a checkout, and a tracked file is data.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Files of a developer and of editors. They count as ignored even if no `.gitignore` says so.
pub(super) const PERSONAL: [&str; 8] =
    [".env", ".env.*", ".envrc", ".*.swp", ".*.swo", ".#*", "#*#", "*~"];

/// Returns whether a pattern matches the last parts of the path `name`. A pattern may have one `*`.
pub(super) fn matches_any(patterns: &[impl AsRef<str>], name: &[u8]) -> bool {
    patterns.iter().any(|pattern| {
        let pattern = pattern.as_ref().trim_start_matches("./").trim_matches('/');
        let starts = (0..name.len()).filter(|start| *start == 0 || name[start - 1] == b'/');
        starts.map(|start| &name[start..]).any(|parts| match pattern.split_once('*') {
            Some((start, end)) => {
                parts.strip_prefix(start.as_bytes()).is_some_and(|it| it.ends_with(end.as_bytes()))
            }
            None => parts == pattern.as_bytes(),
        })
    })
}

pub(super) fn is_top_of_checkout(folder: &Path) -> bool {
    folder.join(".git").exists()
}

/// Returns what Git ignores in `folder`, relative to that folder. Only Git knows all its rules, and
/// which files are tracked in spite of them.
pub(super) fn ignored_by_git(folder: &Path) -> io::Result<BTreeSet<PathBuf>> {
    // A folder that is ignored as a whole, such as one of backups, was named on purpose.
    if !is_top_of_checkout(folder)
        && git(folder).arg("check-ignore").arg(folder).output()?.status.success()
    {
        return Ok(BTreeSet::new());
    }
    let output = git(folder)
        .args(["ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory"])
        .args(PERSONAL.map(|pattern| format!("--exclude={pattern}")))
        .output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    let listed = output.stdout.split(|byte| *byte == 0).filter(|it| !it.is_empty());
    let listed = listed.map(|it| Path::new(OsStr::from_bytes(it)));
    // Git also lists a folder in which only ignored files are left. Skipping that folder would
    // keep the keys of its deleted files.
    let parents: BTreeSet<&Path> = listed.clone().flat_map(|it| it.ancestors().skip(1)).collect();
    Ok(listed.filter(|name| !parents.contains(name)).map(Path::to_owned).collect())
}

fn git(folder: &Path) -> Command {
    let mut command = Command::new("git");
    // This setting of a checkout names a program to run.
    command.args(["-c", "core.fsmonitor="]).current_dir(folder);
    // A hook of Git has these variables, which do not hold in another folder.
    command.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE").env_remove("GIT_INDEX_FILE");
    command
}
