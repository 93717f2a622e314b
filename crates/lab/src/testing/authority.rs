//! A certificate authority for tests.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, RevokedCertParams, SerialNumber, SignatureAlgorithm,
};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, ServerName};

use super::server::{Setup, free_port};

/// A certificate authority and what it has signed, as files.
pub struct Authority {
    directory: TempDir,
    issuer: Issuer<'static, KeyPair>,
    algorithm: &'static SignatureAlgorithm,
    certificate: Certificate,
}

/// A certificate and its key.
pub struct Pair {
    certificate: Certificate,
    key: KeyPair,
}

impl Default for Authority {
    fn default() -> Self {
        Self::new()
    }
}

impl Authority {
    pub fn new() -> Self {
        Self::with_keys(&PKCS_ECDSA_P256_SHA256)
    }

    /// An authority with keys of this kind, for itself and for what it signs.
    pub fn with_keys(algorithm: &'static SignatureAlgorithm) -> Self {
        let hosts = ["localhost", "127.0.0.1"].map(str::to_owned);
        let mut params = CertificateParams::new(hosts).expect("valid names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.distinguished_name.push(DnType::CommonName, "test authority");
        let key = KeyPair::generate_for(algorithm).expect("a key");
        let certificate = params.self_signed(&key).expect("signed");
        let pem = key.serialize_pem();
        let issuer = Issuer::new(params, key);
        let directory = TempDir::new().expect("a directory");
        let authority = Self { directory, issuer, algorithm, certificate };
        authority.write("ca.pem", &authority.certificate.pem());
        authority.write("ca.key", &pem);
        authority
    }

    pub fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).expect("written");
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn sign(&self, name: &str, usage: ExtendedKeyUsagePurpose) -> Pair {
        self.signed(name, &["localhost", "127.0.0.1"], vec![usage], 1)
    }

    fn signed(
        &self,
        name: &str,
        hosts: &[&str],
        usages: Vec<ExtendedKeyUsagePurpose>,
        serial: u64,
    ) -> Pair {
        let hosts = hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>();
        let mut params = CertificateParams::new(hosts).expect("valid names");
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = usages;
        params.serial_number = Some(SerialNumber::from(serial));
        self.sign_params(&params)
    }

    /// Signs a certificate that expires soon.
    pub fn sign_for(&self, name: &str, validity: Duration) -> Pair {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = (SystemTime::now() + validity).into();
        self.sign_params(&params)
    }

    fn sign_params(&self, params: &CertificateParams) -> Pair {
        let key = KeyPair::generate_for(self.algorithm).expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("signed");
        Pair { certificate, key }
    }

    /// Signs the certificate of a member, which both serves and connects, and writes it into files with its name.
    pub fn sign_member(&self, name: &str, hosts: &[&str], serial: u64) -> Pair {
        let both = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let pair = self.signed(name, hosts, both, serial);
        self.write_pair(name, &pair);
        pair
    }

    /// Writes `NAME.pem` and `NAME.key`.
    pub fn write_pair(&self, name: &str, pair: &Pair) {
        self.write(&format!("{name}.pem"), &pair.certificate.pem());
        self.write(&format!("{name}.key"), &pair.key.serialize_pem());
    }

    /// Writes a revocation list.
    pub fn revoke(&self, serials: &[u64]) {
        let time = rcgen::date_time_ymd(2026, 1, 1);
        let entry = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: time,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: time,
            next_update: rcgen::date_time_ymd(2096, 1, 1),
            crl_number: SerialNumber::from(1_u64),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).expect("signed");
        std::fs::write(self.path("revoked.crl"), list.der()).expect("written");
    }

    /// A member with TLS and, if `mutual`, client certificates.
    pub fn setup(&self, mutual: bool) -> Setup {
        let pair = self.sign("server", ExtendedKeyUsagePurpose::ServerAuth);
        self.write_pair("server", &pair);
        let setup = Setup::new()
            .client_url(format!("https://127.0.0.1:{}", free_port()))
            .flag(format!("--cert-file={}", self.path("server.pem").display()))
            .flag(format!("--key-file={}", self.path("server.key").display()));
        if !mutual {
            return setup;
        }
        setup
            .flag("--client-cert-auth")
            .flag(format!("--trusted-ca-file={}", self.path("ca.pem").display()))
    }

    /// Connects, trusting this authority, with or without a certificate.
    pub async fn connect(
        &self,
        address: SocketAddr,
        pair: Option<&Pair>,
        protocols: &[&str],
    ) -> io::Result<Box<TlsStream<TcpStream>>> {
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.der().clone()).expect("a certificate");
        let config = crate::certificates::client_builder().with_root_certificates(roots);
        let mut config = match pair {
            None => config.with_no_client_auth(),
            Some(pair) => {
                let key = PrivateKeyDer::try_from(pair.key.serialize_der()).expect("a key");
                let chain = vec![pair.certificate.der().clone()];
                config.with_client_auth_cert(chain, key).expect("a pair")
            }
        };
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let stream = TcpStream::connect(address).await?;
        let name = ServerName::try_from("localhost").expect("a name");
        let connecting = TlsConnector::from(Arc::new(config)).connect(name, stream);
        Box::pin(connecting).await.map(Box::new)
    }
}
