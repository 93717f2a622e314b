//! Why a backup cannot be written or read.

use std::io;
use std::path::{Path, PathBuf};

/// Why a backup cannot be written or read. No text contains a credential.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The URL, the credentials or the key file cannot be used.
    #[error("{0}")]
    Settings(String),
    /// The store has failed or refused a request.
    #[error("cannot {operation} {target}: {cause}")]
    Store {
        /// What was tried, as a verb.
        operation: &'static str,
        /// The location, or a file in it.
        target: String,
        /// The store's answer.
        cause: String,
    },
    /// A file is missing, or is not what its name says.
    #[error("{file} {what}")]
    File {
        /// Its path below the location.
        file: String,
        /// What is wrong with it.
        what: String,
    },
    /// The backup does not have what was asked for.
    #[error("{0}")]
    Unreachable(String),
    /// Several histories have what was asked for. The caller adds how the user chooses one.
    #[error("{0}")]
    Ambiguous(String),
    /// A local file cannot be written.
    #[error("cannot write to {}: {source}", path.display())]
    Local {
        /// The file, or the directory of temporary files.
        path: PathBuf,
        /// The operating system's answer.
        source: io::Error,
    },
    /// The member's database cannot be read.
    #[error(transparent)]
    Read(#[from] machine::ReadError),
    /// A database cannot be read or written.
    #[error(transparent)]
    Database(#[from] machine::ImageError),
}

impl Error {
    pub(crate) fn file(file: impl Into<String>, what: impl Into<String>) -> Self {
        Self::File { file: file.into(), what: what.into() }
    }

    pub(crate) fn local(path: &Path) -> impl Fn(io::Error) -> Self + '_ {
        |source| Self::Local { path: path.to_owned(), source }
    }
}

impl From<storage::Fault> for Error {
    fn from(fault: storage::Fault) -> Self {
        Self::Database(fault.into())
    }
}
