//! Decides about the certificates of the other side, for listeners, members and clients alike: the chain, then names,
//! then the revocation list.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::x509::{
    Certificate, HANDSHAKE_SCHEMES, Key, Purpose, Reason, Refusal, Revoked, Roots, public_key_info,
};

/// What the names of CAs may take in a handshake message, whose length has 16 bits.
const HINTS_BYTES_MAX: usize = 60_000;

/// What the certificates of the other side have to meet.
#[derive(Debug, Default)]
pub struct Rules {
    /// The trusted certificates. `None` accepts every chain and name; the other side still has to have the key.
    pub roots: Option<Arc<Roots>>,
    /// Common names, of which the certificate needs one; empty allows all.
    pub common_names: Vec<String>,
    /// Hosts, for one of which the certificate has to be valid; empty allows all.
    pub hosts: Vec<String>,
    /// A name that servers may have instead of the host that was dialed.
    pub domain: Option<String>,
    /// Certificates that must not be among those shown.
    pub revoked: Option<Arc<Revoked>>,
}

/// Applies [`Rules`] in the handshakes of both sides.
#[derive(Debug)]
pub struct RuleVerifier {
    rules: Rules,
    /// The CAs that a listener names to its clients.
    hints: Vec<DistinguishedName>,
}

impl RuleVerifier {
    /// Creates the verifier of these rules.
    pub fn new(rules: Rules) -> Self {
        let subjects = rules.roots.iter().flat_map(|roots| roots.subjects());
        let mut hints: Vec<DistinguishedName> =
            subjects.map(|subject| subject.to_vec().into()).collect();
        // Without hints, clients show whatever certificate they have.
        if hints.iter().map(|hint| 2 + hint.as_ref().len()).sum::<usize>() > HINTS_BYTES_MAX {
            hints.clear();
        }
        Self { rules, hints }
    }

    /// Verifies the certificates that the server `host` shows, or a client if there is no host. Returns the last second
    /// since 1970 at which the result holds.
    pub fn verify(
        &self,
        leaf: &[u8],
        others: &[CertificateDer<'_>],
        host: Option<&str>,
        now: UnixTime,
    ) -> Result<i64, Refusal> {
        let rules = &self.rules;
        if rules.roots.is_none() && rules.revoked.is_none() {
            return Ok(i64::MAX);
        }
        let leaf = parse(leaf, 0)?;
        let others = others.iter().zip(1..).map(|(der, index)| parse(der, index));
        let others = others.collect::<Result<Vec<_>, _>>()?;
        let mut end = i64::MAX;
        if let Some(roots) = &rules.roots {
            let purpose = if host.is_some() { Purpose::Server } else { Purpose::Client };
            end = roots.verify(&leaf, &others, purpose, now.as_secs().cast_signed())?;
            self.check_names(&leaf, host).map_err(|reason| leaf.refused(reason))?;
        }
        if let Some(revoked) = &rules.revoked {
            for certificate in std::iter::once(&leaf).chain(&others) {
                revoked.check(certificate).map_err(|reason| certificate.refused(reason))?;
            }
        }
        Ok(end)
    }

    fn check_names(&self, leaf: &Certificate<'_>, host: Option<&str>) -> Result<(), Reason> {
        let Rules { common_names, hosts, domain, .. } = &self.rules;
        let is_for = |host: &String| leaf.check_host(host).is_ok();
        if let Some(host) = host.filter(|_| !domain.as_ref().is_some_and(is_for)) {
            leaf.check_host(host)?;
        }
        let is_allowed = (hosts.is_empty() || hosts.iter().any(is_for))
            && (common_names.is_empty() || common_names.iter().any(|n| n == leaf.common_name()));
        if is_allowed { Ok(()) } else { Err(Reason::NotAllowed) }
    }
}

fn parse(der: &[u8], index: usize) -> Result<Certificate<'_>, Refusal> {
    Certificate::parse(der).map_err(|reason| refused_at(index, reason))
}

fn refused_at(index: usize, reason: Reason) -> Refusal {
    let certificate = format!("certificate {} of the chain", index + 1);
    Refusal { certificate, reason, is_leaf: index == 0 }
}

/// rustls chooses the alert for the other side by the variant, and Go's is `bad certificate`. The one variant with that alert
/// and a text is the one for names, so it carries all refusals without an alert of their own; [`super::explain`] unpacks it.
impl From<Refusal> for rustls::Error {
    fn from(refusal: Refusal) -> Self {
        let time =
            |seconds: i64| UnixTime::since_unix_epoch(Duration::from_secs(seconds.unsigned_abs()));
        Self::InvalidCertificate(match refusal.reason {
            Reason::UnknownAuthority => CertificateError::UnknownIssuer,
            Reason::Expired { now, limit } if refusal.is_leaf && (0..now).contains(&limit) => {
                CertificateError::ExpiredContext { time: time(now), not_after: time(limit) }
            }
            _ => CertificateError::NotValidForNameContext {
                expected: ServerName::from(IpAddr::from([0; 4])),
                presented: vec![refusal.to_string()],
            },
        })
    }
}

/// Verifies that the other side has the key of its certificate. rustls's own function reads only version 3.
fn verify_handshake(
    message: &[u8],
    leaf: &[u8],
    signed: &DigitallySignedStruct,
    is_tls13: bool,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let info = public_key_info(leaf).ok_or(Reason::Malformed("certificate"));
    let key = info.and_then(Key::parse).and_then(|key| key.check_length().map(|()| key));
    let key = key.map_err(|reason| refused_at(0, reason))?;
    if (is_tls13 && !key.suits_tls13(signed.scheme))
        || key.verify(signed.scheme, message, signed.signature()).is_err()
    {
        return Err(CertificateError::BadSignature.into());
    }
    Ok(HandshakeSignatureValid::assertion())
}

/// The methods that the traits of both sides have in common.
macro_rules! handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            verify_handshake(message, cert, dss, false)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            verify_handshake(message, cert, dss, true)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            HANDSHAKE_SCHEMES.to_vec()
        }
    };
}

impl ServerCertVerifier for RuleVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(end_entity, intermediates, Some(&server_name.to_str()), now)?;
        Ok(ServerCertVerified::assertion())
    }

    handshake_signatures!();
}

impl ClientCertVerifier for RuleVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.verify(end_entity, intermediates, None, now)?;
        Ok(ClientCertVerified::assertion())
    }

    handshake_signatures!();
}
