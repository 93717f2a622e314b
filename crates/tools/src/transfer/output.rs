//! Writes an export under a temporary name, so that a failed one leaves nothing that looks complete.

use std::fs::{self, Permissions};
use std::io::{self, BufWriter, Seek as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, fchown};
use std::path::{Path, PathBuf};

use tempfile::{NamedTempFile, SpooledTempFile, TempDir};
use text::escape::{encode, quoted};

use super::{Format, STANDARD, folder, yaml};

const SPOOL_MEMORY_BYTES: usize = 8 << 20;

#[derive(Debug)]
pub struct Output {
    path: PathBuf,
    format: Format,
    target: Target,
    last_name: Option<Vec<u8>>,
}

#[derive(Debug)]
enum Target {
    /// Printed at the end: half of a YAML file is valid too, and `import --delete` may read it from a pipe.
    Standard(BufWriter<SpooledTempFile>),
    File(BufWriter<NamedTempFile>),
    Folder(TempDir),
}

impl Output {
    /// Only the user can read what is created: values may be secrets. An existing file or folder keeps its owner and mode.
    pub fn create(path: &Path, format: Format, overwrites: bool) -> io::Result<Self> {
        let is_standard = path == Path::new(STANDARD);
        if !is_standard && path.is_symlink() && is_open(path) {
            return Err(io::Error::other("it stands for an open file; name - and redirect that"));
        }
        let path = path.canonicalize().or_else(|_missing| std::path::absolute(path))?;
        let parent = path.parent().unwrap_or(&path);
        if !is_standard && path.is_symlink() && !path.exists() {
            return Err(io::Error::other("it is a link whose target does not exist"));
        }
        if !is_standard && !parent.try_exists()? {
            return Err(io::Error::other(format!("create the folder {} first", parent.display())));
        }
        let target = match format {
            Format::Env | Format::Properties | Format::Etcd | Format::Consul => {
                return Err(io::Error::other("an export is JSON, YAML or a folder"));
            }
            Format::Folder if is_standard => {
                return Err(io::Error::other("name a new or empty folder"));
            }
            Format::Folder => Target::Folder(temporary_folder(&path, parent)?),
            _ if is_standard => {
                Target::Standard(BufWriter::new(SpooledTempFile::new(SPOOL_MEMORY_BYTES)))
            }
            _ if path.is_file() && !overwrites => {
                return Err(io::Error::other("it exists; --overwrite replaces it"));
            }
            _ => Target::File(BufWriter::new(replacement(&path, parent)?)),
        };
        Ok(Self { path, format, target, last_name: None })
    }

    /// Names have to ascend.
    pub fn add(&mut self, name: &[u8], value: &[u8]) -> io::Result<()> {
        let previous = self.last_name.replace(name.to_vec());
        if let Target::Folder(root) = &self.target {
            return folder::write(root.path(), &previous.unwrap_or_default(), name, value);
        }
        let (name, value) = (encode(name), encode(value));
        if self.format == Format::Yaml {
            return self.write(&yaml::entry(&name, &value));
        }
        let before = if previous.is_some() { ',' } else { '{' };
        self.write(&format!("{before}\n  {}: {}", quoted(&name), quoted(&value)))
    }

    pub fn finish(mut self) -> io::Result<()> {
        if self.last_name.is_none() {
            self.write("{}\n")?;
        } else if self.format == Format::Json {
            self.write("\n}\n")?;
        }
        match self.target {
            Target::Standard(spool) => {
                let mut spool = spool.into_inner()?;
                spool.rewind()?;
                io::copy(&mut spool, &mut io::stdout().lock())?;
            }
            Target::File(file) => {
                let file = file.into_inner()?;
                file.as_file().sync_all()?;
                file.persist(self.path)?;
            }
            Target::Folder(root) if root.path().starts_with(&self.path) => {
                move_entries(root.path(), &self.path)?
            }
            Target::Folder(root) => fs::rename(root.path(), self.path)?,
        }
        Ok(())
    }

    fn write(&mut self, text: &str) -> io::Result<()> {
        match &mut self.target {
            Target::Standard(spool) => spool.write_all(text.as_bytes()),
            Target::File(file) => file.write_all(text.as_bytes()),
            Target::Folder(_) => Ok(()),
        }
    }
}

/// Returns whether `path` is another name of standard output, such as `/dev/stdout`. Replacing the
/// file behind that name would destroy a log to which the shell appends.
pub fn is_standard_output(path: &Path) -> bool {
    path.is_symlink() && is_same_file(path, Path::new("/dev/fd/1"))
}

fn is_open(path: &Path) -> bool {
    let mut descriptors = fs::read_dir("/dev/fd").into_iter().flatten().flatten();
    path.is_file() && descriptors.any(|descriptor| is_same_file(path, &descriptor.path()))
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    identity(one).is_some() && identity(one) == identity(other)
}

/// Creates a folder inside `path` if that exists, and beside it otherwise.
fn temporary_folder(path: &Path, parent: &Path) -> io::Result<TempDir> {
    let exists = path.exists();
    if exists && let Some(entry) = fs::read_dir(path)?.next() {
        let name = entry?.file_name();
        let message = format!("it has {}; name a new or empty folder", name.display());
        return Err(io::Error::other(message));
    }
    tempfile::Builder::new()
        // An import skips it, if a killed export leaves it behind.
        .prefix("..export")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(if exists { path } else { parent })
}

/// Moves all entries of a folder. Only the owner of `to` can read them there.
fn move_entries(from: &Path, to: &Path) -> io::Result<()> {
    let owner = to.metadata()?.uid();
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        let path = entry.path();
        fs::set_permissions(&path, Permissions::from_mode(entry.metadata()?.mode() & 0o700))?;
        let _stays_the_users = chown(&path, Some(owner), None);
        fs::rename(path, to.join(entry.file_name()))?;
    }
    Ok(())
}

/// Creates a file that the readers of `path` can read.
fn replacement(path: &Path, parent: &Path) -> io::Result<NamedTempFile> {
    if path.exists() && !path.is_file() {
        return Err(io::Error::other("it is no regular file"));
    }
    let file = NamedTempFile::new_in(parent)?;
    if let Ok(old) = path.metadata() {
        // In these two cases, another group does not change who can read it.
        let is_public = old.mode() & 0o044 == 0o044;
        let is_private = old.mode() & 0o044 == 0 && old.uid() == file.as_file().metadata()?.uid();
        if let Err(error) = fchown(&file, Some(old.uid()), Some(old.gid()))
            && !is_public
            && !is_private
        {
            return Err(io::Error::other(format!(
                "cannot keep its owner and group: {error}; delete it first"
            )));
        }
        file.as_file().set_permissions(old.permissions())?;
    }
    Ok(file)
}
