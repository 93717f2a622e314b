//! Verifiers that programs outside of this repository may use. Neither the client nor the server does: a `RootCertStore` has
//! no dates and no constraints of its certificates, so these cannot have the rules of [`super::RuleVerifier`].
#![expect(deprecated, reason = "they use each other")]

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::x509::{Certificate, Reason};

/// Returns whether a certificate is one of the trusted ones itself, as the only certificate of a small installation often is. Go
/// accepts it, too.
#[deprecated = "use `RuleVerifier`, which has the rules of etcd"]
pub fn is_trusted(
    roots: &RootCertStore,
    certificate: &CertificateDer<'_>,
    now: UnixTime,
) -> Result<bool, rustls::Error> {
    let mut own = RootCertStore::empty();
    // Its owner has the key of a CA, so whatever else is in the certificate is as good as signed.
    if own.add(certificate.clone().into_owned()).is_err()
        || !own.roots.iter().all(|root| roots.roots.contains(root))
    {
        return Ok(false);
    }
    let dates =
        Certificate::parse(certificate).and_then(|it| it.check_dates(now.as_secs().cast_signed()));
    dates.map(|()| true).map_err(|reason| match reason {
        Reason::Expired { now, limit } if now < limit => CertificateError::NotValidYet.into(),
        Reason::Expired { .. } => CertificateError::Expired.into(),
        _ => CertificateError::BadEncoding.into(),
    })
}

/// Verifies a server by the trusted certificates.
#[deprecated = "use `RuleVerifier`, which has the rules of etcd"]
#[derive(Debug)]
pub struct Verifier {
    /// `None` if no certificate is trusted.
    chain: Option<Arc<WebPkiServerVerifier>>,
    roots: Arc<RootCertStore>,
    signatures: AcceptAny,
}

impl Verifier {
    /// Creates the verifier of connections to servers.
    pub fn new(roots: Arc<RootCertStore>, provider: Arc<CryptoProvider>) -> Self {
        let (trusted, signatures) = (Arc::clone(&roots), AcceptAny { provider });
        let provider = Arc::clone(&signatures.provider);
        let chain = WebPkiServerVerifier::builder_with_provider(trusted, provider).build().ok();
        Self { chain, roots, signatures }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if is_trusted(&self.roots, end_entity, now)? {
            verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
            return Ok(ServerCertVerified::assertion());
        }
        let chain = self.chain.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        chain.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signatures.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signatures.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signatures.supported_verify_schemes()
    }
}

/// Accepts any certificate. Still verifies that the server has its key.
#[deprecated = "use `RuleVerifier`, which has the rules of etcd"]
#[derive(Debug)]
pub struct AcceptAny {
    /// Verifies signatures.
    pub provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for AcceptAny {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, cert, dss, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
