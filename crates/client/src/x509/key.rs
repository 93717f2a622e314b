//! Public keys, and which algorithm of `aws-lc-rs` verifies a signature of a certificate or a handshake.

use aws_lc_rs::signature::{self as lc, ParsedPublicKey, VerificationAlgorithm};
use rustls::SignatureScheme as Scheme;

use super::der::{Der, INTEGER, NESTED, NULL, SEQUENCE};
use super::{Reason, Restriction};

const RSA_BITS_MIN: usize = 2048;
const RSA_BITS_MAX: usize = 8192;

/// The beginnings of object identifiers: 1.2.840.113549.1.1, 1.2.840.10045 and 2.16.840.1.101.3.4.2.
const PKCS1: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1];
const X962: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d];
const SHA2: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2];
const ED25519: &[u8] = &[0x2b, 0x65, 0x70];

/// The signatures that the other side of a handshake may make, best first.
pub(crate) const HANDSHAKE_SCHEMES: [Scheme; 10] = [
    Scheme::ECDSA_NISTP384_SHA384,
    Scheme::ECDSA_NISTP256_SHA256,
    Scheme::ECDSA_NISTP521_SHA512,
    Scheme::ED25519,
    Scheme::RSA_PSS_SHA512,
    Scheme::RSA_PSS_SHA384,
    Scheme::RSA_PSS_SHA256,
    Scheme::RSA_PKCS1_SHA512,
    Scheme::RSA_PKCS1_SHA384,
    Scheme::RSA_PKCS1_SHA256,
];

/// A public key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Key<'a> {
    kind: Kind,
    bytes: &'a [u8],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Rsa { bits: usize },
    P256,
    P384,
    P521,
    Ed25519,
}

impl<'a> Key<'a> {
    /// Reads a `SubjectPublicKeyInfo`.
    pub(crate) fn parse(info: &'a [u8]) -> Result<Self, Reason> {
        const MALFORMED: Reason = Reason::Malformed("public key");
        let mut fields = Der(info).take(SEQUENCE).ok_or(MALFORMED)?;
        let (oid, parameters) = fields.algorithm().ok_or(MALFORMED)?;
        let (bytes, true) = fields.bits().ok_or(MALFORMED)? else {
            return Err(Restriction::UnusedBits.into());
        };
        let is_curve = oid.strip_prefix(X962) == Some(&[2, 1]);
        let kind = match parameters {
            NULL if oid.strip_prefix(PKCS1) == Some(&[1]) => rsa(bytes).ok_or(MALFORMED)??,
            [6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7] if is_curve => Kind::P256,
            [6, 5, 0x2b, 0x81, 4, 0, 34] if is_curve => Kind::P384,
            [6, 5, 0x2b, 0x81, 4, 0, 35] if is_curve => Kind::P521,
            [] if oid == ED25519 && bytes.len() == 32 => Kind::Ed25519,
            _ => return Err(Restriction::KeyKind.into()),
        };
        let key = Self { kind, bytes };
        // The library would also take compressed points, which Go refuses.
        let is_point =
            |curve| bytes.starts_with(&[4]) && ParsedPublicKey::new(curve, bytes).is_ok();
        if is_curve && !key.algorithm(Scheme::ECDSA_NISTP256_SHA256).is_some_and(is_point) {
            return Err(MALFORMED);
        }
        Ok(key)
    }

    /// Refuses a key that is too short to prove anything.
    pub(crate) fn check_length(self) -> Result<(), Reason> {
        match self.kind {
            Kind::Rsa { bits } if bits < RSA_BITS_MIN => Err(Restriction::ShortKey.into()),
            _ => Ok(()),
        }
    }

    /// Returns whether TLS 1.3 allows `scheme` for this key: it has no PKCS #1, and one hash for each curve.
    pub(crate) fn suits_tls13(self, scheme: Scheme) -> bool {
        matches!(
            (self.kind, scheme),
            (
                Kind::Rsa { .. },
                Scheme::RSA_PSS_SHA256 | Scheme::RSA_PSS_SHA384 | Scheme::RSA_PSS_SHA512
            ) | (Kind::P256, Scheme::ECDSA_NISTP256_SHA256)
                | (Kind::P384, Scheme::ECDSA_NISTP384_SHA384)
                | (Kind::P521, Scheme::ECDSA_NISTP521_SHA512)
                | (Kind::Ed25519, Scheme::ED25519)
        )
    }

    /// Verifies a signature. As in TLS 1.2, a scheme of ECDSA stands for its hash with any curve.
    pub(crate) fn verify(
        self,
        scheme: Scheme,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), Reason> {
        self.check_length()?;
        let algorithm = self.algorithm(scheme).ok_or(Reason::WrongSignature)?;
        let verified = lc::UnparsedPublicKey::new(algorithm, self.bytes).verify(message, signature);
        verified.map_err(|_unspecified| Reason::WrongSignature)
    }

    fn algorithm(self, scheme: Scheme) -> Option<&'static dyn VerificationAlgorithm> {
        Some(match (self.kind, scheme) {
            (Kind::Rsa { .. }, Scheme::RSA_PKCS1_SHA256) => &lc::RSA_PKCS1_2048_8192_SHA256,
            (Kind::Rsa { .. }, Scheme::RSA_PKCS1_SHA384) => &lc::RSA_PKCS1_2048_8192_SHA384,
            (Kind::Rsa { .. }, Scheme::RSA_PKCS1_SHA512) => &lc::RSA_PKCS1_2048_8192_SHA512,
            (Kind::Rsa { .. }, Scheme::RSA_PSS_SHA256) => &lc::RSA_PSS_2048_8192_SHA256,
            (Kind::Rsa { .. }, Scheme::RSA_PSS_SHA384) => &lc::RSA_PSS_2048_8192_SHA384,
            (Kind::Rsa { .. }, Scheme::RSA_PSS_SHA512) => &lc::RSA_PSS_2048_8192_SHA512,
            (Kind::P256, Scheme::ECDSA_NISTP256_SHA256) => &lc::ECDSA_P256_SHA256_ASN1,
            (Kind::P256, Scheme::ECDSA_NISTP384_SHA384) => &lc::ECDSA_P256_SHA384_ASN1,
            (Kind::P256, Scheme::ECDSA_NISTP521_SHA512) => &lc::ECDSA_P256_SHA512_ASN1,
            (Kind::P384, Scheme::ECDSA_NISTP256_SHA256) => &lc::ECDSA_P384_SHA256_ASN1,
            (Kind::P384, Scheme::ECDSA_NISTP384_SHA384) => &lc::ECDSA_P384_SHA384_ASN1,
            (Kind::P384, Scheme::ECDSA_NISTP521_SHA512) => &lc::ECDSA_P384_SHA512_ASN1,
            (Kind::P521, Scheme::ECDSA_NISTP256_SHA256) => &lc::ECDSA_P521_SHA256_ASN1,
            (Kind::P521, Scheme::ECDSA_NISTP384_SHA384) => &lc::ECDSA_P521_SHA384_ASN1,
            (Kind::P521, Scheme::ECDSA_NISTP521_SHA512) => &lc::ECDSA_P521_SHA512_ASN1,
            (Kind::Ed25519, Scheme::ED25519) => &lc::ED25519,
            _ => return None,
        })
    }
}

/// Reads an RSA key. Returns `None` if it is malformed.
fn rsa(bytes: &[u8]) -> Option<Result<Kind, Restriction>> {
    let mut fields = Der(bytes).take(SEQUENCE)?;
    let modulus = fields.unsigned()?;
    let bits = modulus.len() * 8 - usize::try_from(modulus.first()?.leading_zeros()).ok()?;
    let exponent = fields.small(INTEGER).filter(|exponent| *exponent > 0)?;
    let is_usable = bits <= RSA_BITS_MAX && i32::try_from(exponent).is_ok();
    Some(if is_usable { Ok(Kind::Rsa { bits }) } else { Err(Restriction::KeyKind) })
}

/// Returns the scheme of a certificate's signature algorithm, or `None` if it is insecure or unknown.
pub(super) fn scheme(oid: &[u8], parameters: &[u8]) -> Option<Scheme> {
    match (oid.strip_prefix(PKCS1), oid.strip_prefix(X962)) {
        (Some([10]), _) => pss_scheme(Der(parameters)),
        (Some([11]), _) => Some(Scheme::RSA_PKCS1_SHA256),
        (Some([12]), _) => Some(Scheme::RSA_PKCS1_SHA384),
        (Some([13]), _) => Some(Scheme::RSA_PKCS1_SHA512),
        (_, Some([4, 3, 2])) => Some(Scheme::ECDSA_NISTP256_SHA256),
        (_, Some([4, 3, 3])) => Some(Scheme::ECDSA_NISTP384_SHA384),
        (_, Some([4, 3, 4])) => Some(Scheme::ECDSA_NISTP521_SHA512),
        _ => (oid == ED25519 && parameters.is_empty()).then_some(Scheme::ED25519),
    }
}

/// Reads the parameters of RSA-PSS (RFC 4055 §3.1). Message and mask need the same hash, and the salt its length.
fn pss_scheme(mut parameters: Der<'_>) -> Option<Scheme> {
    fn hash(mut identifier: Der<'_>) -> Option<&[u8]> {
        let (oid, parameters) = identifier.algorithm()?;
        oid.strip_prefix(SHA2).filter(|_| matches!(parameters, [] | NULL) && identifier.is_empty())
    }
    let mut fields = parameters.take(SEQUENCE)?;
    let message_hash = hash(fields.take(NESTED)?)?;
    let (mask, mask_hash) = fields.take(NESTED + 1)?.algorithm()?;
    let salt_bytes = fields.take(NESTED + 2)?.small(INTEGER)?;
    let is_usual = mask.strip_prefix(PKCS1) == Some(&[8])
        && hash(Der(mask_hash))? == message_hash
        && (fields.is_empty() || fields.take(NESTED + 3)?.small(INTEGER)? == 1);
    match (message_hash, salt_bytes) {
        ([1], 32) if is_usual => Some(Scheme::RSA_PSS_SHA256),
        ([2], 48) if is_usual => Some(Scheme::RSA_PSS_SHA384),
        ([3], 64) if is_usual => Some(Scheme::RSA_PSS_SHA512),
        _ => None,
    }
}
