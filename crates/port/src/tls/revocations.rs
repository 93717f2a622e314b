//! The revocations of a file, with those that the process must not forget.
//!
//! For example, a key leaks, is revoked, and the CA is replaced. The new CA's empty list takes the
//! place of the old list while both CAs are trusted. That list says nothing about the leaked key.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ::client::tls::{FileError, read_revoked};
use ::client::x509::Revoked;
use parking_lot::Mutex;

/// The last result for each file. It outlasts a restart of the member within its process.
static LAST: Mutex<BTreeMap<PathBuf, Revoked>> = Mutex::new(BTreeMap::new());

/// Reads a revocation list, and keeps the entries of CAs whose lists the file had before.
pub fn read_revocations(path: &Path) -> Result<Revoked, FileError> {
    let mut revoked = read_revoked(path)?;
    let mut last = LAST.lock();
    if let Some(earlier) = last.get(path) {
        revoked.keep_from(earlier);
    }
    last.insert(path.to_owned(), revoked.clone());
    Ok(revoked)
}
