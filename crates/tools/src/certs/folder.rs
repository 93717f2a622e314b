//! The directory of certificates, with the files that are still to be written.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use super::Result;
use crate::go::system_text;

pub(super) const RECORD: &str = "issued.json";
/// Enough for the record of 200,000 certificates. A device, linked by mistake, might be endless.
const FILE_BYTES_MAX: u64 = 64 << 20;

pub(super) struct Folder {
    directory: PathBuf,
    /// Keeps two commands from dropping each other's entries in the record. A directory that does
    /// not exist yet is locked when it is made.
    lock: Option<File>,
    pending: Vec<Pending>,
}

struct Pending {
    path: PathBuf,
    bytes: Vec<u8>,
    kind: Kind,
}

/// The kinds of files, in the order in which they are written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Written first: no certificate may exist that a revocation would miss.
    Record,
    Key,
    /// A CA's file during a replacement. Before its new key, which would otherwise have no CA.
    Bundle,
    /// Takes the place of a revoked key, or of an old CA's.
    ReplacementKey,
    Authority,
    List,
    Settings,
    /// Written last: a command that was interrupted before can be repeated.
    Certificate,
}

impl Folder {
    /// Waits until no other command uses the directory.
    pub(super) fn open(directory: &Path) -> Result<Self> {
        let directory = std::path::absolute(directory)?;
        let lock = directory.is_dir().then(|| lock(&directory)).transpose()?;
        Ok(Self { directory, lock, pending: Vec::new() })
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.path(name).symlink_metadata().is_ok()
    }

    pub(super) fn read(&self, name: &str) -> Result<String> {
        let path = self.path(name);
        let mut bytes = Vec::new();
        File::open(&path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
            .map_err(|error| system_text("read", &path, &error))?;
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(format!("{} has more than {FILE_BYTES_MAX} bytes", path.display()).into());
        }
        Ok(text::file::decode(&bytes).ok_or_else(|| format!("{} is no text", path.display()))?)
    }

    /// Returns the names of the files that end with `suffix`, without it.
    pub(super) fn names(&self, suffix: &str) -> Result<Vec<String>> {
        let entries = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(|error| system_text("read", &self.directory, &error))?,
        };
        let mut names = Vec::new();
        for entry in entries {
            names.extend(
                entry?.file_name().to_string_lossy().strip_suffix(suffix).map(str::to_owned),
            );
        }
        names.sort();
        Ok(names)
    }

    pub(super) fn add(&mut self, name: &str, kind: Kind, bytes: impl Into<Vec<u8>>) {
        self.pending.push(Pending { path: self.path(name), bytes: bytes.into(), kind });
    }

    pub(super) fn save(&mut self) -> Result<()> {
        if self.lock.is_none() {
            let made = DirBuilder::new().recursive(true).mode(0o755).create(&self.directory);
            made.map_err(|error| system_text("create", &self.directory, &error))?;
            self.lock = Some(lock(&self.directory)?);
            if self.has(RECORD) {
                return Err("another command has just made the directory; try again".into());
            }
            self.add(".gitignore", Kind::Settings, "*.key\n");
        }
        self.pending.sort_by_key(|file| file.kind);
        for file in &self.pending {
            self.write(file).map_err(|error| system_text("write", &file.path, &error))?;
        }
        Ok(())
    }

    /// Renames a complete file, because a running member may read it.
    fn write(&self, Pending { path, bytes, kind }: &Pending) -> io::Result<()> {
        let mut file = NamedTempFile::new_in(&self.directory)?;
        if !matches!(kind, Kind::Key | Kind::ReplacementKey) {
            file.as_file().set_permissions(Permissions::from_mode(0o644))?;
        }
        file.write_all(bytes)?;
        file.as_file().sync_all()?;
        match kind {
            Kind::Key | Kind::Authority | Kind::Settings => file.persist_noclobber(path)?,
            Kind::Record | Kind::Bundle | Kind::ReplacementKey | Kind::List | Kind::Certificate => {
                file.persist(path)?
            }
        };
        // The order of the files has to survive a power cut too.
        File::open(&self.directory)?.sync_all()
    }
}

fn lock(directory: &Path) -> Result<File> {
    let file = File::open(directory).map_err(|error| system_text("open", directory, &error))?;
    file.lock().map_err(|error| system_text("lock", directory, &error))?;
    Ok(file)
}
