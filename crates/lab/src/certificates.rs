//! Certificates for TLS: one authority, and one certificate for all servers and clients.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};

use crate::testing::authority::Authority;

pub const CA: &str = "ca.pem";
pub const CERTIFICATE: &str = "peer.pem";
pub const KEY: &str = "peer.key";

/// Writes the files into a new directory.
pub fn write(directory: &Path, addresses: impl Iterator<Item = IpAddr>) -> Result<()> {
    std::fs::create_dir(directory)?;
    let hosts: Vec<String> = addresses.map(|address| address.to_string()).collect();
    let authority = Authority::new();
    authority.sign_member("peer", &hosts.iter().map(String::as_str).collect::<Vec<_>>(), 1);
    for name in [CA, CERTIFICATE, KEY] {
        std::fs::copy(authority.path(name), directory.join(name))?;
    }
    Ok(())
}

/// Returns the flags of a listener that uses the files. Their names begin with `prefix`.
pub fn flags(directory: &Path, prefix: &str) -> [String; 3] {
    [("cert-file", CERTIFICATE), ("key-file", KEY), ("trusted-ca-file", CA)]
        .map(|(flag, name)| format!("{prefix}{flag}={}", directory.join(name).display()))
}

/// Returns the flags of `ctl` and `bench` for the files.
pub fn client_flags(directory: &Path) -> [String; 3] {
    [("cert", CERTIFICATE), ("key", KEY), ("cacert", CA)]
        .map(|(flag, name)| format!("--{flag}={}", directory.join(name).display()))
}

/// Returns a client of HTTP/2 that presents the certificate.
pub fn connector(directory: &Path) -> Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(directory.join(CA))?)?;
    let chain = vec![CertificateDer::from_pem_file(directory.join(CERTIFICATE))?];
    let key = PrivateKeyDer::from_pem_file(directory.join(KEY))?;
    let mut config =
        client_builder().with_root_certificates(roots).with_client_auth_cert(chain, key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    // Each connection stands for another client, which has no session to resume.
    config.resumption = tokio_rustls::rustls::client::Resumption::disabled();
    Ok(Arc::new(config).into())
}

/// Starts the TLS settings of a client, with the default ciphers and protocol versions.
pub fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the default ciphers cover the default versions")
}
