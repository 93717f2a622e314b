//! A folder with one file for each key. A file's bytes are the value, unchanged.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::Options;
use super::entries::Collector;
use super::exclusion::{PERSONAL, ignored_by_git, is_top_of_checkout, matches_any};
use super::notes::Note;
use crate::go::quote;

/// The link that Kubernetes replaces to change all files of a volume at once.
const VOLUME_LINK: &str = "..data";
const READS_MAX: usize = 20;
/// How often links may lead to a folder again. Thirty folders that each link twice to the one before
/// have a billion paths.
const REVISITS_MAX: usize = 10_000;

/// Returns whether other programs put such files into a folder: Git, the Finder, and Kubernetes in a mounted volume.
fn is_foreign(name: &[u8]) -> bool {
    matches!(name, b".git" | b".DS_Store" | [b'.', b'.', ..])
}

/// Reads the folder again if a link has switched it to another version meanwhile.
pub(super) fn read(path: &Path, options: &Options) -> io::Result<Collector> {
    for _read in 0..READS_MAX {
        let mut walk = Walk {
            versions: vec![Version::of(path)],
            root: path.canonicalize()?,
            options,
            entries: Collector::new(options),
            left: vec![PathBuf::new()],
            ignored: BTreeSet::new(),
            git_error: None,
            folders: BTreeSet::new(),
            revisits: 0,
        };
        let result = walk.run();
        if walk.versions.iter().all(|version| *version == Version::of(&version.path)) {
            return result.map(|()| walk.entries);
        }
    }
    Err(io::Error::other("the folder keeps changing while it is read; import a copy"))
}

/// Where a path leads.
#[derive(PartialEq, Eq)]
struct Version {
    path: PathBuf,
    target: Option<PathBuf>,
    /// The inode and time of a link, which may have been switched back to its first target.
    link: Option<(u64, i64)>,
}

impl Version {
    fn of(path: &Path) -> Self {
        let link = path.symlink_metadata().ok().filter(fs::Metadata::is_symlink);
        let link = link.map(|link| (link.ino(), link.ctime_nsec()));
        Self { path: path.to_owned(), target: path.canonicalize().ok(), link }
    }
}

struct Walk<'a> {
    root: PathBuf,
    options: &'a Options,
    entries: Collector,
    left: Vec<PathBuf>,
    versions: Vec<Version>,
    /// What Git ignores in the checkouts that were entered so far.
    ignored: BTreeSet<PathBuf>,
    git_error: Option<io::Error>,
    /// The device and inode of each visited folder.
    folders: BTreeSet<(u64, u64)>,
    revisits: usize,
}

impl Walk<'_> {
    fn run(&mut self) -> io::Result<()> {
        while let Some(name) = self.left.pop() {
            self.visit(&name).map_err(|error| {
                io::Error::other(format!("{}: {error}", quote(name.as_os_str().as_bytes())))
            })?;
        }
        Ok(())
    }

    fn visit(&mut self, name: &Path) -> io::Result<()> {
        if let Some(error) = &self.git_error
            && matches_any(&PERSONAL, name.as_os_str().as_bytes())
        {
            return Err(io::Error::other(format!(
                "only Git can tell whether this file is meant as a key, and `git` has failed: \
                 {error}; give --exclude or --all-files"
            )));
        }
        let path = self.root.join(name);
        // A link in a checkout must not publish the files of whoever imports it.
        if path.is_symlink() && !path.canonicalize()?.starts_with(&self.root) {
            return Err(io::Error::other(
                "this link leads out of the folder; copy the file instead",
            ));
        }
        let metadata = path.metadata()?;
        if metadata.is_dir() {
            self.revisits += usize::from(!self.folders.insert((metadata.dev(), metadata.ino())));
            if self.revisits > REVISITS_MAX {
                return Err(io::Error::other(format!(
                    "links lead to the same folders more than {REVISITS_MAX} times; remove them, or give --exclude"
                )));
            }
            let version = Version::of(&path.join(VOLUME_LINK));
            self.versions.extend(version.link.is_some().then_some(version));
            let reads_git = !self.options.takes_all_files;
            let is_top = reads_git && is_top_of_checkout(&path);
            // Git does not look behind a link to a folder.
            let is_new_to_git = path == self.root || path.is_symlink();
            if is_top || (reads_git && is_new_to_git && path.ancestors().any(is_top_of_checkout)) {
                self.ask_git(name, &path.canonicalize()?);
            }
            for child in fs::read_dir(&path)? {
                self.choose(name.join(child?.file_name()), is_top);
            }
            return Ok(());
        }
        if !metadata.is_file() {
            return Err(io::Error::other("this is neither a file nor a folder"));
        }
        let mut value = Vec::new();
        File::open(path)?.take(self.entries.bytes_max as u64).read_to_end(&mut value)?;
        self.entries.add(name.as_os_str().as_bytes(), &value, 0)
    }

    fn ask_git(&mut self, name: &Path, path: &Path) {
        match ignored_by_git(path) {
            Ok(ignored) => self.ignored.extend(ignored.iter().map(|it| name.join(it))),
            Err(error) => {
                self.entries.notes.add(Note::GitFailed, error.to_string().as_bytes(), 0);
                self.git_error = Some(error);
            }
        }
    }

    /// Returns whether Git ignores `name`, or the file that a link of that name leads to.
    fn is_ignored(&self, name: &Path) -> bool {
        if self.ignored.is_empty() {
            return false;
        }
        let target = self.root.join(name).canonicalize().unwrap_or_default();
        let target = target.strip_prefix(&self.root).unwrap_or(name);
        self.ignored.contains(name) || target.ancestors().any(|it| self.ignored.contains(it))
    }

    /// Queues or skips a file or folder. At the top of a checkout, `.gitignore` and `.github`
    /// belong to the repository. Further down they may be part of an export.
    fn choose(&mut self, name: PathBuf, is_at_top: bool) {
        let whole = name.as_os_str().as_bytes();
        let last = name.file_name().unwrap_or_default().as_bytes();
        if is_foreign(last) {
            self.entries.skipped.insert(whole.to_vec());
        } else if matches_any(&self.options.excluded, whole) {
            self.entries.notes.add(Note::ExcludedFile, whole, 0);
        } else if self.is_ignored(&name) || (is_at_top && last.starts_with(b".git")) {
            self.entries.notes.add(Note::IgnoredFile, whole, 0);
            self.entries.skipped.insert(whole.to_vec());
        } else {
            let is_hidden = last.starts_with(b".") || matches_any(&PERSONAL, last);
            if is_hidden && !self.options.takes_all_files {
                self.entries.notes.add(Note::HiddenFile, whole, 0);
            }
            self.left.push(name);
        }
    }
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
