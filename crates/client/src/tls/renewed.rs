//! A client certificate that is read for each connection, because a watch or a lock can outlast it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::sign::CertifiedKey;

use super::{FileError, read_pair};

#[derive(Debug)]
pub(super) struct RenewedPair {
    cert: PathBuf,
    key: PathBuf,
    /// Stands in while the files are unusable, as between the renewals of the two.
    last: Mutex<Arc<CertifiedKey>>,
}

impl RenewedPair {
    pub(super) fn read(cert: &Path, key: &Path) -> Result<Self, FileError> {
        let last = Mutex::new(Arc::new(read_pair(cert, key, &default_provider())?));
        Ok(Self { cert: cert.to_owned(), key: key.to_owned(), last })
    }
}

impl ResolvesClientCert for RenewedPair {
    fn resolve(&self, _roots: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Ok(pair) = read_pair(&self.cert, &self.key, &default_provider()) {
            *last = Arc::new(pair);
        }
        Some(Arc::clone(&last))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
