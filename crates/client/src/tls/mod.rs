//! TLS of a client, and the parts that the server shares: the verifier, files, and the texts of errors.

mod files;
mod renewed;
mod verifier;

use std::io;
use std::sync::Arc;

use rustls::sign::SingleCertAndKey;
use rustls::{AlertDescription, CertificateError, ClientConfig, InvalidMessage};

use crate::x509::Reason;
use crate::{Error, Tls};

pub use files::{
    FileError, private_key, public_key, read_certificates, read_file, read_pair, read_revoked,
    read_roots, read_whole_roots, system_roots,
};
pub use verifier::{RuleVerifier, Rules};

/// Reads the files of `tls` and creates the configuration of all connections.
pub(crate) fn client_config(tls: &Tls) -> Result<Arc<ClientConfig>, Error> {
    let roots = match &tls.cacert {
        _ if tls.skip_verify => None,
        Some(path) => Some(read_roots(path)?),
        None => Some(system_roots()),
    };
    let verifier = RuleVerifier::new(Rules { roots: roots.map(Arc::new), ..Rules::default() });
    let pair = match (&tls.cert, &tls.key) {
        (None, None) => None,
        (Some(cert), Some(key)) => Some(renewed::RenewedPair::read(cert, key)?),
        (cert, key) => {
            let text = |path: &Option<std::path::PathBuf>| {
                path.as_ref().map_or_default(|path| path.display().to_string())
            };
            return Err(Error::CertificateWithoutKey { key: text(key), cert: text(cert) });
        }
    };
    let mut config = config_of(Arc::new(verifier), None)?;
    if let Some(pair) = pair {
        config.client_auth_cert_resolver = Arc::new(pair);
        // A resumed session would keep the certificate that it began with.
        config.resumption = rustls::client::Resumption::disabled();
    }
    Ok(Arc::new(config))
}

/// Creates the configuration of connections that show `pair`, if there is one.
pub fn config_of(
    verifier: Arc<RuleVerifier>,
    pair: Option<Arc<SingleCertAndKey>>,
) -> Result<ClientConfig, rustls::Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match pair {
        Some(pair) => builder.with_client_cert_resolver(pair),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

impl From<FileError> for Error {
    fn from(FileError { path, reason }: FileError) -> Self {
        Self::TlsFile { path, reason }
    }
}

/// Gives an error of TLS a text that names the cause. Other errors stay as they are.
pub fn explain(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()).and_then(cause_text) {
        Some(text) => io::Error::new(error.kind(), text),
        None => error,
    }
}

fn cause_text(error: &rustls::Error) -> Option<String> {
    use rustls::Error::{AlertReceived, InvalidCertificate, NoCertificatesPresented};
    Some(match error {
        InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }) => presented.concat(),
        InvalidCertificate(CertificateError::UnknownIssuer) => Reason::UnknownAuthority.to_string(),
        InvalidCertificate(CertificateError::ExpiredContext { time, not_after }) => {
            let [now, limit] = [time, not_after].map(|time| time.as_secs().cast_signed());
            Reason::Expired { now, limit }.to_string()
        }
        InvalidCertificate(CertificateError::BadSignature) => {
            "tls: the other side has not signed the handshake with the key of its certificate".into()
        }
        NoCertificatesPresented => {
            "tls: client didn't provide a certificate: it needs one that a trusted CA has signed".into()
        }
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "tls: first record does not look like a TLS handshake: one side uses http, the other https"
                .into()
        }
        rustls::Error::InvalidMessage(
            InvalidMessage::HandshakePayloadTooLarge | InvalidMessage::CertificatePayloadTooLarge,
        ) => "tls: a handshake message, such as the certificate chain, exceeds 64 KiB".into(),
        AlertReceived(alert) => format!("remote error: tls: {}", alert_text(*alert)?),
        _ => return None,
    })
}

fn alert_text(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::BadCertificate => "bad certificate: the log of the other side says why",
        AlertDescription::CertificateUnknown => {
            "unknown certificate: the log of the other side says why it was refused"
        }
        AlertDescription::CertificateExpired => "expired certificate: renew the one of this side",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::UnknownCA => {
            "unknown certificate authority: the other side does not trust the CA of this one"
        }
        AlertDescription::CertificateRequired => {
            "certificate required: this side needs a client certificate and its key"
        }
        AlertDescription::HandshakeFailure => {
            "handshake failure: no cipher suite in common, or a client certificate is missing"
        }
        _ => return None,
    })
}

/// Says what is wrong with a PEM file. The library's own texts quote lines, which may hold a key.
pub fn pem_text(error: &rustls_pki_types::pem::Error) -> String {
    match error {
        rustls_pki_types::pem::Error::Io(error) => system_text(error),
        rustls_pki_types::pem::Error::NoItemsFound => error.to_string(),
        _ => "invalid PEM: check its line breaks, and that it is complete".to_owned(),
    }
}

/// Returns the system's error text without its number, as other tools show it.
pub fn system_text(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    letters.next().map(|first| first.to_ascii_lowercase()).into_iter().chain(letters).collect()
}
