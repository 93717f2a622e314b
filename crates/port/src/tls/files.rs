//! Certificates, keys, CAs and revocation lists, which are read again when their files have changed.
//!
//! Files are checked at each handshake and on a timer.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use ::client::tls::{RuleVerifier, Rules, read_pair, read_roots, read_whole_roots, system_roots};
use ::client::x509::{Revoked, Roots};
use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use rustls::sign::SingleCertAndKey;
use tokio::time::timeout;
use tracing::info;

use super::content::{CHECK_WAIT, Content, Reading};
use super::open::OpenConnections;
use super::{Error, Pair, in_force, read_revocations};
use crate::config::TlsInfo;

/// Time between two checks of the files, and of the certificates of open connections.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a handshake waits for a revocation list that hangs.
const LIST_WAIT: Duration = Duration::from_secs(10);

/// What an endpoint has in files.
#[derive(Clone)]
pub(super) struct Credentials {
    /// The certificate that it shows, with its key.
    pub(super) pair: Option<Arc<SingleCertAndKey>>,
    /// The CAs that it trusts; `None` stands for those of the system.
    roots: Option<Arc<Roots>>,
    revoked: Option<Arc<Revoked>>,
}

impl Credentials {
    /// Returns what the certificates of the other side have to meet.
    pub(super) fn rules(&self, info: &TlsInfo) -> Rules {
        Rules {
            roots: Some(self.roots.clone().unwrap_or_else(|| Arc::new(system_roots()))),
            common_names: info.allowed_cns.clone(),
            hosts: info.allowed_hostnames.clone(),
            domain: None,
            revoked: self.revoked.clone(),
        }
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

/// Makes a configuration of rustls, and returns it with its verifier.
type Configure<T> =
    Box<dyn Fn(&Credentials) -> Result<(T, Arc<RuleVerifier>), Error> + Send + Sync>;

/// A TLS configuration that follows its files.
pub(super) struct Configured<T> {
    pair: Option<Content<SingleCertAndKey>>,
    roots: Option<Content<Roots>>,
    revoked: Option<Content<Revoked>>,
    configure: Configure<T>,
    generation: Mutex<Option<Arc<Generation<T>>>>,
    /// The connections that were made with it.
    pub(super) open: OpenConnections,
}

/// The configuration for one content of the files.
pub(super) struct Generation<T> {
    pub(super) credentials: Credentials,
    pub(super) config: Arc<T>,
    verifier: Arc<RuleVerifier>,
    /// Grows with each change of the files.
    pub(super) version: u64,
}

impl<T> fmt::Debug for Configured<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Configured").finish_non_exhaustive()
    }
}

impl<T: Send + Sync + 'static> Configured<T> {
    /// Reads the files, and starts the timer if there are any. `pair` has the certificate to show.
    pub(super) fn new(
        pair: Option<Pair<'_>>,
        info: &TlsInfo,
        provider: &Arc<CryptoProvider>,
        configure: impl Fn(&Credentials) -> Result<(T, Arc<RuleVerifier>), Error>
        + Send
        + Sync
        + 'static,
    ) -> Result<Arc<Self>, Error> {
        let pair = pair.map(|(cert, key)| {
            let (cert, key, provider) = (cert.to_owned(), key.to_owned(), Arc::clone(provider));
            let paths = vec![cert.clone(), key.clone()];
            Content::new(paths, move |_| {
                let pair = read_pair(&cert, &key, &provider)?;
                in_force::record(&cert, pair.cert.iter().map(AsRef::as_ref));
                Ok(pair.into())
            })
        });
        let roots = info.trusted_ca_file.clone().map(|path| {
            info!(trusted_ca_file = %path.display(), "Loading cert pool");
            // etcd starts with a file that is cut off. Later, such a file would lock out the clients
            // of each CA after the cut.
            Content::new(vec![path.clone()], move |reading| {
                let roots = match reading {
                    Reading::First => read_roots(&path),
                    Reading::Again => read_whole_roots(&path),
                }?;
                in_force::record(&path, roots.certificates());
                Ok(roots)
            })
        });
        let revoked = info.crl_file.clone();
        let revoked =
            revoked.map(|path| Content::new(vec![path.clone()], move |_| read_revocations(&path)));
        let has_files = pair.is_some() || roots.is_some() || revoked.is_some();
        let configured = Arc::new(Self {
            pair: pair.transpose()?,
            roots: roots.transpose()?,
            revoked: revoked.transpose()?,
            configure: Box::new(configure),
            generation: Mutex::default(),
            open: OpenConnections::default(),
        });
        if has_files {
            configured.start_timer().map_err(Error::Timer)?;
        }
        Ok(configured)
    }

    /// Starts a thread, because verifying many chains would delay requests. It ends with `self`.
    fn start_timer(self: &Arc<Self>) -> io::Result<()> {
        let weak = Arc::downgrade(self);
        let run = move || {
            loop {
                std::thread::sleep(CHECK_INTERVAL.saturating_sub(CHECK_WAIT));
                let Some(configured) = weak.upgrade() else { return };
                configured.pair.iter().for_each(Content::begin_check);
                configured.roots.iter().for_each(Content::begin_check);
                configured.revoked.iter().for_each(Content::begin_check);
                std::thread::sleep(CHECK_WAIT);
                if let Ok(generation) = configured.last_checked() {
                    configured.open.check(&generation.verifier, generation.version);
                }
            }
        };
        std::thread::Builder::new().name("tls-timer".into()).spawn(run).map(drop)
    }

    /// Returns the configuration for a handshake, after a check of the files.
    ///
    /// Waits while the revocation list hangs, as etcd does, because the list may have changed.
    pub(super) async fn current(&self) -> io::Result<Arc<Generation<T>>> {
        let revoked = self.revoked.as_ref().map(|list| timeout(LIST_WAIT, list.check()));
        let (_pair, _roots, revoked) = tokio::join!(
            OptionFuture::from(self.pair.as_ref().map(Content::check_unless_hung)),
            OptionFuture::from(self.roots.as_ref().map(Content::check_unless_hung)),
            OptionFuture::from(revoked),
        );
        if revoked.is_some_and(|is_checked| is_checked != Ok(true)) {
            return Err(io::Error::other("the file system of the revocation list hangs"));
        }
        self.last_checked().map_err(io::Error::other)
    }

    /// Returns the configuration without a new check. Once it has succeeded, it does not fail.
    pub(super) fn last_checked(&self) -> Result<Arc<Generation<T>>, Error> {
        let credentials = Credentials {
            pair: self.pair.as_ref().map(Content::value),
            roots: self.roots.as_ref().map(Content::value),
            revoked: self.revoked.as_ref().map(Content::value),
        };
        let unchanged =
            |generation: &&Arc<Generation<T>>| generation.credentials.is_same(&credentials);
        if let Some(generation) = self.generation.lock().as_ref().filter(unchanged) {
            return Ok(Arc::clone(generation));
        }
        // Without the lock, because this may read the system's CAs. What can fail here does not depend on the files.
        let (config, verifier) = (self.configure)(&credentials)?;
        let mut generation = self.generation.lock();
        if let Some(generation) = generation.as_ref().filter(unchanged) {
            return Ok(Arc::clone(generation));
        }
        let version = generation.as_ref().map_or(0, |generation| generation.version) + 1;
        let new = Generation { credentials, config: Arc::new(config), verifier, version };
        Ok(Arc::clone(generation.insert(Arc::new(new))))
    }
}
