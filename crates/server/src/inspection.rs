//! The settings that the Inspect service reports.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::x509::{Certificate, Revoked};
use port::config::AllowList;
use port::tls::{certificates_in_force, read_revocations};
use proto::quoratepb::{CertificateFile, InfoResponse, RevocationList};
use service::Inspection;

use crate::config::{Config, TokenKind, Url, equal};

pub(crate) fn new(config: &Config) -> Inspection {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let urls = config.urls.listen_client.iter().chain(&config.urls.listen_client_http);
    let open =
        urls.filter(|url| !(url.is_secure() && config.tls.client.requires_client_certificate()));
    let is_closed = |url: &Url| url.is_secure() && config.tls.peer.requires_client_certificate();
    let open_peers = config.urls.listen_peer.iter().filter(|url| !is_closed(url));
    let settings = InfoResponse {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        heartbeat_interval_ms: millis(config.raft.heartbeat_interval),
        open_urls: open.map(ToString::to_string).collect(),
        allows_any_origin: matches!(config.http.cors, AllowList::Any)
            && (config.http.grpc_gateway || config.http.v2),
        open_peer_urls: open_peers.map(ToString::to_string).collect(),
        equal_settings: equal::settings(config),
        skips_fsync: config.store.unsafe_no_fsync,
        admits_without_password: config.tls.client.client_cert_auth
            || !matches!(config.auth.token, TokenKind::Simple),
        serves_v2: config.http.v2,
        backup_interval_ms: config.backup.as_ref().map_or(0, |backup| millis(backup.interval)),
        ..InfoResponse::default()
    };
    let certificates = CertificateFiles::of(config);
    let client_list = config.tls.client.crl_file.clone();
    let peer_list = config.tls.peer.crl_file.clone();
    // Asked each time, because the files are replaced without a restart.
    Inspection::new(move || InfoResponse {
        certificates: certificates.expiries(),
        revocation_lists: vec![
            revocation_list("client", client_list.as_deref()),
            revocation_list("peer", peer_list.as_deref()),
        ],
        ..settings.clone()
    })
}

/// The member's files of certificates. A file of CAs comes with that of the member's own chain.
#[derive(Debug)]
pub(crate) struct CertificateFiles(BTreeSet<(PathBuf, Option<PathBuf>)>);

impl CertificateFiles {
    pub(crate) fn of(config: &Config) -> Self {
        let files = [&config.tls.client, &config.tls.peer].into_iter().flat_map(|tls| {
            [
                (&tls.cert_file, &None),
                (&tls.client_cert_file, &None),
                (&tls.trusted_ca_file, &tls.cert_file),
            ]
        });
        Self(files.filter_map(|(path, own)| Some((path.clone()?, own.clone()))).collect())
    }

    /// Returns when the certificates in force expire, once for each file. Reads no file.
    pub(crate) fn expiries(&self) -> Vec<CertificateFile> {
        let found = self.0.iter().filter_map(|(path, own)| expiry(path, own.as_deref()));
        let mut files: Vec<_> = found.collect();
        files.sort_by(|a, b| (&a.path, a.expires_ms).cmp(&(&b.path, b.expires_ms)));
        files.dedup_by(|later, first| later.path == first.path);
        files
    }
}

fn revocation_list(port: &str, path: Option<&Path>) -> RevocationList {
    let mut list = RevocationList { port: port.to_owned(), ..RevocationList::default() };
    match path.map_or_else(|| Ok(Revoked::default()), read_revocations) {
        Ok(revoked) => {
            list.count = revoked.serials().len() as u64;
            list.kept = revoked.kept() as u64;
            list.digest = revoked.digest().into();
        }
        Err(error) => list.error = error.to_string(),
    }
    list
}

/// Returns the earliest expiry in a chain. For a bundle of CAs, returns the latest among those that have signed the member's
/// `own` chain, or among all if none has.
fn expiry(path: &Path, own: Option<&Path>) -> Option<CertificateFile> {
    let files = [Some(path), own].map(|path| path.map(certificates_in_force));
    let [certificates, chain] = files.each_ref().map(|file| {
        file.iter().flatten().filter_map(|der| Certificate::parse(der).ok()).collect::<Vec<_>>()
    });
    let ends = certificates
        .iter()
        .map(|it| (chain.iter().any(|own| own.is_issued_by(it)), it.not_after()));
    let (_, end) = if own.is_some() { ends.max() } else { ends.min() }?;
    Some(CertificateFile { path: path.display().to_string(), expires_ms: end * 1000 })
}
