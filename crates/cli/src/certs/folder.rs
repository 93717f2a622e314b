//! The directory of certificates, with the files that are still to be written.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use super::Result;
use crate::go::system_text;

pub(super) struct Folder {
    directory: PathBuf,
    pending: Vec<Pending>,
}

struct Pending {
    path: PathBuf,
    text: String,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Key,
    Authority,
    Settings,
    /// Written last: a command that was interrupted before can be repeated.
    Certificate,
}

impl Folder {
    pub(super) fn new(directory: &Path) -> Result<Self> {
        Ok(Self { directory: std::path::absolute(directory)?, pending: Vec::new() })
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.path(name).symlink_metadata().is_ok()
    }

    pub(super) fn read(&self, name: &str) -> Result<String> {
        let path = self.path(name);
        let bytes = fs::read(&path).map_err(|error| system_text("read", &path, &error))?;
        Ok(server::config::decode_text(&bytes)
            .ok_or_else(|| format!("{} is no text", path.display()))?)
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

    pub(super) fn add(&mut self, name: &str, kind: Kind, text: String) {
        self.pending.push(Pending { path: self.path(name), text, kind });
    }

    pub(super) fn save(mut self) -> Result<()> {
        let made = DirBuilder::new().recursive(true).mode(0o755).create(&self.directory);
        made.map_err(|error| system_text("create", &self.directory, &error))?;
        self.pending.sort_by_key(|file| file.kind);
        for file in &self.pending {
            self.write(file).map_err(|error| system_text("write", &file.path, &error))?;
        }
        Ok(File::open(&self.directory)?.sync_all()?)
    }

    /// Renames a complete file, because a running member may read it.
    fn write(&self, Pending { path, text, kind }: &Pending) -> io::Result<()> {
        let mut file = NamedTempFile::new_in(&self.directory)?;
        if *kind != Kind::Key {
            file.as_file().set_permissions(Permissions::from_mode(0o644))?;
        }
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        if *kind == Kind::Certificate {
            file.persist(path)?
        } else {
            file.persist_noclobber(path)?
        };
        Ok(())
    }
}
