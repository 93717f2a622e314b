//! The settings that the Inspect service reports.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use client::tls::read_certificates;
use client::x509::Certificate;
use proto::quoratepb::{CertificateFile, InfoResponse};
use service::Inspection;

use crate::config::{AllowList, Config};

pub(crate) fn new(config: &Config) -> Inspection {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let urls = config.urls.listen_client.iter().chain(&config.urls.listen_client_http);
    let open =
        urls.filter(|url| !(url.is_secure() && config.tls.client.requires_client_certificate()));
    let settings = InfoResponse {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        heartbeat_interval_ms: millis(config.raft.heartbeat_interval),
        open_urls: open.map(ToString::to_string).collect(),
        allows_any_origin: matches!(config.http.cors, AllowList::Any)
            && (config.http.grpc_gateway || config.http.v2),
        allows_any_host: matches!(config.http.host_whitelist, AllowList::Any),
        serves_v2: config.http.v2,
        backup_interval_ms: config.backup.as_ref().map_or(0, |backup| millis(backup.interval)),
        ..InfoResponse::default()
    };
    let files = [&config.tls.client, &config.tls.peer].into_iter().flat_map(|tls| {
        [(&tls.cert_file, false), (&tls.client_cert_file, false), (&tls.trusted_ca_file, true)]
    });
    let files: BTreeSet<_> =
        files.filter_map(|(path, is_bundle)| Some((path.clone()?, is_bundle))).collect();
    // The files are read each time, because they are replaced without a restart.
    Inspection::new(move || InfoResponse {
        certificates: files
            .iter()
            .filter_map(|(path, is_bundle)| expiry(path, *is_bundle))
            .collect(),
        ..settings.clone()
    })
}

/// A chain ends with its first certificate, a bundle of CAs with its last.
fn expiry(path: &Path, is_bundle: bool) -> Option<CertificateFile> {
    let certificates = read_certificates(path).ok()?;
    let ends =
        certificates.iter().filter_map(|der| Some(Certificate::parse(der).ok()?.not_after()));
    let end = if is_bundle { ends.max() } else { ends.min() }?;
    Some(CertificateFile { path: path.display().to_string(), expires_ms: end * 1000 })
}
