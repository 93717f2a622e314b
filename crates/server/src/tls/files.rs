//! Certificates, keys, CAs and revocation lists, which are read again when their files have changed.
//!
//! A changed file that cannot be used is logged once. What it contained before stays in force: while a file is being
//! replaced, it may be missing or half written.

use std::collections::BTreeSet;
use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ::client::tls::pem_text;
use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, RootCertStore};
use tracing::{info, warn};

use super::Error;
use super::certificate::revoked_serials;
use crate::config::TlsInfo;

/// Time between two checks of the files while a connection is open.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The content of files.
struct Content<T> {
    paths: Vec<PathBuf>,
    read: Box<dyn Fn() -> Result<T, Error> + Send + Sync>,
    loaded: Mutex<Loaded<T>>,
}

struct Loaded<T> {
    stamps: Vec<Option<Stamp>>,
    value: Arc<T>,
}

/// File attributes that change with the content.
#[derive(PartialEq, Eq, Clone, Copy)]
struct Stamp {
    device: u64,
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
}

/// Returns the attributes of the files that exist.
fn stamps(paths: &[PathBuf]) -> Vec<Option<Stamp>> {
    let stamp = |path: &PathBuf| {
        let metadata = std::fs::metadata(path).ok()?;
        Some(Stamp {
            device: metadata.dev(),
            inode: metadata.ino(),
            bytes: metadata.size(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
        })
    };
    paths.iter().map(stamp).collect()
}

impl<T> Content<T> {
    /// Reads the files for the first time.
    fn new(
        paths: Vec<PathBuf>,
        read: impl Fn() -> Result<T, Error> + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        // The attributes are read first, so that a change in between is detected by the next use.
        let stamps = stamps(&paths);
        let value = Arc::new(read()?);
        Ok(Self { paths, read: Box::new(read), loaded: Mutex::new(Loaded { stamps, value }) })
    }

    fn current(&self) -> Arc<T> {
        let stamps = stamps(&self.paths);
        let mut loaded = self.loaded.lock();
        if loaded.stamps != stamps {
            let files = self.paths.iter().map(|path| path.display().to_string());
            let files = files.collect::<Vec<_>>().join(", ");
            match (self.read)() {
                Ok(value) => {
                    info!(files, "using changed TLS files");
                    loaded.value = Arc::new(value);
                }
                Err(error) => {
                    warn!(files, %error, "cannot use changed TLS files; what they contained before stays in force");
                }
            }
            loaded.stamps = stamps;
        }
        Arc::clone(&loaded.value)
    }
}

/// What an endpoint has in files.
#[derive(Clone)]
pub(super) struct Credentials {
    /// The certificate that it shows, with its key.
    pub(super) pair: Option<Arc<SingleCertAndKey>>,
    /// The CAs that it trusts; `None` stands for those of the system.
    pub(super) roots: Option<Arc<RootCertStore>>,
    /// Serial numbers of revoked certificates.
    pub(super) revoked: Option<Arc<BTreeSet<Vec<u8>>>>,
}

impl Credentials {
    /// The trusted CAs.
    pub(super) fn trusted(&self) -> Arc<RootCertStore> {
        self.roots.clone().unwrap_or_else(|| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            Arc::new(roots)
        })
    }

    fn is_same(&self, other: &Self) -> bool {
        fn is_same<T>(one: Option<&Arc<T>>, other: Option<&Arc<T>>) -> bool {
            one.map(Arc::as_ptr) == other.map(Arc::as_ptr)
        }
        is_same(self.pair.as_ref(), other.pair.as_ref())
            && is_same(self.roots.as_ref(), other.roots.as_ref())
            && is_same(self.revoked.as_ref(), other.revoked.as_ref())
    }
}

/// Makes a configuration.
type Configure<T> = Box<dyn Fn(&Credentials) -> Result<T, Error> + Send + Sync>;

/// A TLS configuration that follows its files.
pub(super) struct Configured<T> {
    pair: Option<Content<SingleCertAndKey>>,
    roots: Option<Content<RootCertStore>>,
    revoked: Option<Content<BTreeSet<Vec<u8>>>>,
    configure: Configure<T>,
    made: Mutex<Option<Made<T>>>,
}

struct Made<T> {
    credentials: Credentials,
    value: Arc<T>,
    version: u64,
}

impl<T> fmt::Debug for Configured<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Configured").finish_non_exhaustive()
    }
}

impl<T> Configured<T> {
    /// Reads the files. `pair` has the certificate to show.
    pub(super) fn new(
        pair: Option<(&Path, &Path)>,
        info: &TlsInfo,
        provider: &Arc<CryptoProvider>,
        configure: impl Fn(&Credentials) -> Result<T, Error> + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let pair = pair.map(|(cert, key)| {
            let (cert, key, provider) = (cert.to_owned(), key.to_owned(), Arc::clone(provider));
            let paths = vec![cert.clone(), key.clone()];
            Content::new(paths, move || Ok(read_pair(&cert, &key, &provider)?.into()))
        });
        let roots = info.trusted_ca_file.clone().map(|path| {
            info!(trusted_ca_file = %path.display(), "Loading cert pool");
            Content::new(vec![path.clone()], move || read_roots(&path))
        });
        let revoked = info.crl_file.clone().map(|path| {
            Content::new(vec![path.clone()], move || {
                let serials = revoked_serials(&read_file(&path)?);
                serials.map_err(|reason| Error::Content { path: path.clone(), reason })
            })
        });
        Ok(Self {
            pair: pair.transpose()?,
            roots: roots.transpose()?,
            revoked: revoked.transpose()?,
            configure: Box::new(configure),
            made: Mutex::default(),
        })
    }

    /// Returns the configuration for the present content of the files. Fails only as long as there has been none.
    pub(super) fn current(&self) -> Result<Arc<T>, Error> {
        let now = Credentials {
            pair: self.pair.as_ref().map(Content::current),
            roots: self.roots.as_ref().map(Content::current),
            revoked: self.revoked.as_ref().map(Content::current),
        };
        let mut made = self.made.lock();
        if let Some(made) = &*made
            && made.credentials.is_same(&now)
        {
            return Ok(Arc::clone(&made.value));
        }
        let version = made.as_ref().map_or(0, |made| made.version) + 1;
        let former = made.as_ref().map(|made| Arc::clone(&made.value));
        let value = match ((self.configure)(&now), former) {
            (Ok(value), _) => Arc::new(value),
            (Err(error), None) => return Err(error),
            (Err(error), Some(former)) => {
                warn!(%error, "cannot use changed TLS files; the former configuration stays in force");
                former
            }
        };
        *made = Some(Made { credentials: now, value: Arc::clone(&value), version });
        Ok(value)
    }

    /// Waits until the files have changed in a way that makes `check` fail, and returns its error.
    pub(super) async fn failure(
        &self,
        check: impl Fn(&T) -> Result<(), rustls::Error>,
    ) -> rustls::Error {
        let mut checked = None;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Ok(current) = self.current() else { continue };
            if checked.as_ref().is_some_and(|checked| Arc::ptr_eq(checked, &current)) {
                continue;
            }
            if let Err(error) = check(&current) {
                return error;
            }
            checked = Some(current);
        }
    }

    /// Returns a number that grows with each change of the files.
    pub(super) fn version(&self) -> u64 {
        // Without a configuration there is no connection that could need another one.
        drop(self.current());
        self.made.lock().as_ref().map_or(0, |made| made.version)
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>, Error> {
    std::fs::read(path).map_err(|source| Error::Read { path: path.to_owned(), source })
}

pub(super) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let content = |reason: String| Error::Content { path: path.to_owned(), reason };
    let certificates = CertificateDer::pem_slice_iter(&read_file(path)?)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| content(pem_text(&error)))?;
    if certificates.is_empty() {
        return Err(content("no certificate found".to_owned()));
    }
    Ok(certificates)
}

fn read_roots(path: &Path) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    let (usable, _unusable) = roots.add_parsable_certificates(read_certificates(path)?);
    if usable == 0 {
        let reason = "no certificate in it can be a CA".to_owned();
        return Err(Error::Content { path: path.to_owned(), reason });
    }
    Ok(roots)
}

/// Reads a certificate chain and its key, in any of the usual formats, and checks that they match.
pub(super) fn read_pair(
    cert: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, Error> {
    let chain = read_certificates(cert)?;
    let private = PrivateKeyDer::from_pem_slice(&read_file(key)?)
        .map_err(|error| Error::Content { path: key.to_owned(), reason: pem_text(&error) })?;
    let pair = CertifiedKey::new(chain, provider.key_provider.load_private_key(private)?);
    match pair.keys_match() {
        // Only certificates of version 3 can be read. Clients may accept older ones, which etcd shows, too.
        Err(rustls::Error::InvalidCertificate(CertificateError::Other(_))) | Ok(()) => Ok(pair),
        Err(error) => Err(error.into()),
    }
}
