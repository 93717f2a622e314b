//! The certificates that this process uses, by their file.
//!
//! A file may have other content: a renewed certificate whose key is missing is not used. Reports
//! of expiry therefore ask here, and do not read the files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

static BY_FILE: Mutex<BTreeMap<PathBuf, Vec<Vec<u8>>>> = Mutex::new(BTreeMap::new());

pub(super) fn record<'a>(path: &Path, certificates: impl Iterator<Item = &'a [u8]>) {
    let certificates = certificates.map(<[u8]>::to_vec).collect();
    BY_FILE.lock().insert(path.to_owned(), certificates);
}

/// Returns the certificates that were last accepted from a file, as DER.
pub fn certificates_in_force(path: &Path) -> Vec<Vec<u8>> {
    BY_FILE.lock().get(path).cloned().unwrap_or_default()
}
