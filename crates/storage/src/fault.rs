//! The one error type for a disk that failed or holds what it must not.
//!
//! A fault is never part of the replicated result: the member reports it and stops, or tries something else. Every
//! variant names the path; the message alone must tell an operator what to do.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Why the disk could not do what was asked.
///
/// Cheap to clone, so that the thread that saw it and the one that reports it can both keep it.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Fault {
    /// The operating system refused or failed an operation.
    #[error("cannot {operation} {}: {source}", path.display())]
    Io {
        /// What was tried, as a verb: "open", "write".
        operation: &'static str,
        /// On what.
        path: PathBuf,
        /// The operating system's answer.
        #[source]
        source: Arc<io::Error>,
    },
    /// The file system has no room left.
    #[error("cannot {operation} {}: {cause}", path.display())]
    Full {
        /// What was tried.
        operation: &'static str,
        /// On what.
        path: PathBuf,
        /// Whose limit it is.
        cause: FullCause,
    },
    /// The process lacks the right to do it.
    #[error(
        "cannot {operation} {}: permission denied; give the file and its directories to the user that runs this \
         process (chown -R), with access for the owner (0700)",
        path.display()
    )]
    Denied {
        /// What was tried.
        operation: &'static str,
        /// On what.
        path: PathBuf,
    },
    /// Another process, or another part of this one, uses the file.
    #[error(
        "{} is locked: another process uses this data directory; stop it, or choose another directory",
        path.display()
    )]
    Locked {
        /// The locked file.
        path: PathBuf,
    },
    /// Bytes are not what was written, or the disk cannot return them.
    #[error("{} is damaged{}: {what}; {remedy}", path.display(), place(*offset))]
    Damaged {
        /// The damaged file.
        path: PathBuf,
        /// Where in it; also 0 if that is unknown, so 0 is not shown.
        offset: u64,
        /// What is wrong there.
        what: String,
        /// What an operator can do.
        remedy: &'static str,
    },
    /// A reader has kept an old state of the database for too long.
    #[error(
        "the read of {} was ended before it fills the disk: no space is reused while it lasts; \
         read faster, at a time with fewer writes, or free disk space",
        path.display()
    )]
    Expired {
        /// The database.
        path: PathBuf,
    },
    /// A file or directory as a whole is missing or not what it has to be.
    #[error("{} cannot be used: {what}; {remedy}", path.display())]
    Unusable {
        /// The file or directory.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
        /// What an operator can do.
        remedy: &'static str,
    },
}

/// Whose limit a [`Fault::Full`] ran into.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FullCause {
    /// The file system has no free space (`ENOSPC`).
    #[error("no space left on the file system; free some")]
    Space,
    /// The user's disk quota is used up (`EDQUOT`).
    #[error("the disk quota of this user is used up; raise it")]
    Quota,
}

impl Fault {
    /// Sorts an operating system error on `path` into its kind.
    pub fn io(operation: &'static str, path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        match source.kind() {
            io::ErrorKind::StorageFull => Self::Full { operation, path, cause: FullCause::Space },
            io::ErrorKind::QuotaExceeded => Self::Full { operation, path, cause: FullCause::Quota },
            io::ErrorKind::PermissionDenied => Self::Denied { operation, path },
            kind @ io::ErrorKind::ReadOnlyFilesystem => {
                let text =
                    "the file system is read-only; check it for errors, and mount it for writing";
                Self::Io { operation, path, source: Arc::new(io::Error::new(kind, text)) }
            }
            _ => Self::Io { operation, path, source: Arc::new(source) },
        }
    }

    /// Sorts the error of a read. Bytes that the disk cannot return are damage, with the `remedy` of their file.
    pub fn read(path: &Path, source: io::Error, remedy: &'static str) -> Self {
        if is_unreadable(&source) {
            Self::damaged(path, 0, format!("a part of it cannot be read: {source}"), remedy)
        } else {
            Self::io("read", path, source)
        }
    }

    /// Says that the bytes of `path` at `offset` are wrong.
    pub fn damaged(
        path: &Path,
        offset: u64,
        what: impl Into<String>,
        remedy: &'static str,
    ) -> Self {
        Self::Damaged { path: path.to_owned(), offset, what: what.into(), remedy }
    }

    /// Returns whether the fault is in what a file holds, and not in the access to it.
    pub fn is_about_content(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Unusable { .. })
    }

    /// Returns the text of the fault without its remedy, and the remedy, if the fault is in what a file holds.
    pub fn problem_and_remedy(&self) -> Option<(String, &'static str)> {
        let (Self::Damaged { remedy, .. } | Self::Unusable { remedy, .. }) = self else {
            return None;
        };
        let text = self.to_string();
        Some((text[..text.len() - remedy.len() - "; ".len()].to_owned(), remedy))
    }

    /// Says that `path` no longer names the file that the member has open.
    pub(crate) fn moved(path: &Path, remedy: &'static str) -> Self {
        let what = "it was removed while the member was running, or exchanged for another file";
        Self::unusable(path, what, remedy)
    }

    /// Says that `path` as a whole is of no use.
    pub fn unusable(path: &Path, what: impl Into<String>, remedy: &'static str) -> Self {
        Self::Unusable { path: path.to_owned(), what: what.into(), remedy }
    }
}

/// Returns whether a read has met damage. Disks and file systems with checksums return an error instead of wrong bytes.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::EBADMSG))
        || sys::file::is_corruption(error)
}

fn place(offset: u64) -> String {
    if offset == 0 { String::new() } else { format!(" at offset {offset}") }
}

/// Turns an [`io::Result`] into one with a [`Fault`] that names operation and path.
pub trait OrFault<T> {
    /// Names what was tried on which path.
    fn or_fault(self, operation: &'static str, path: &Path) -> Result<T, Fault>;
    /// The same for a read, by [`Fault::read`].
    fn or_damage(self, path: &Path, remedy: &'static str) -> Result<T, Fault>;
}

impl<T> OrFault<T> for io::Result<T> {
    fn or_fault(self, operation: &'static str, path: &Path) -> Result<T, Fault> {
        self.map_err(|source| Fault::io(operation, path, source))
    }

    fn or_damage(self, path: &Path, remedy: &'static str) -> Result<T, Fault> {
        self.map_err(|source| Fault::read(path, source, remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_and_an_exhausted_quota_are_distinguished() {
        let path = Path::new("/data/member/wal/0.tmp");
        let space = Fault::io("write", path, io::ErrorKind::StorageFull.into());
        let quota = Fault::io("write", path, io::ErrorKind::QuotaExceeded.into());
        assert!(matches!(space, Fault::Full { cause: FullCause::Space, .. }));
        assert!(matches!(quota, Fault::Full { cause: FullCause::Quota, .. }));
        assert_eq!(
            space.to_string(),
            "cannot write /data/member/wal/0.tmp: no space left on the file system; free some"
        );
    }

    #[test]
    fn damage_names_file_offset_and_remedy() {
        let fault = Fault::damaged(Path::new("a.wal"), 512, "checksum mismatch", "restore it");
        assert_eq!(
            fault.to_string(),
            "a.wal is damaged at offset 512: checksum mismatch; restore it"
        );
        let fault = Fault::damaged(Path::new("db"), 0, "checksum mismatch", "restore it");
        assert_eq!(fault.to_string(), "db is damaged: checksum mismatch; restore it");
    }
}
