//! One certificate (RFC 5280 §4.1), and the checks that need no chain.

use std::net::IpAddr;

use rustls::SignatureScheme;

use super::der::{Der, INTEGER, NESTED, PLAIN, SEQUENCE, SET};
use super::extensions::Extensions;
use super::key::{self, Key};
use super::names::covers;
use super::refusal::quoted;
use super::{Reason, Refusal, Restriction};

/// 2.5.4.3
const COMMON_NAME: &[u8] = &[0x55, 4, 3];

/// A certificate that is well formed. That says nothing about whether it can be trusted.
#[derive(Debug)]
pub struct Certificate<'a> {
    pub(super) der: &'a [u8],
    /// The part that the signature covers.
    signed: &'a [u8],
    scheme: Option<SignatureScheme>,
    signature: &'a [u8],
    pub(super) has_version_3: bool,
    /// Without leading zeros.
    pub(super) serial: &'a [u8],
    /// Names are compared byte by byte, with their tag and length.
    pub(super) issuer: &'a [u8],
    pub(super) subject: &'a [u8],
    common_name: String,
    not_before: i64,
    pub(super) not_after: i64,
    pub(super) key: Key<'a>,
    pub(super) extensions: Extensions<'a>,
}

/// Returns the `SubjectPublicKeyInfo` of a certificate, whatever its other fields hold.
pub fn public_key_info(der: &[u8]) -> Option<&[u8]> {
    let mut fields = Der(der).take(SEQUENCE)?.take(SEQUENCE)?;
    fields.optional(NESTED)?;
    // Serial number, algorithm, issuer, validity and subject.
    for _ in 0..5 {
        fields.any()?;
    }
    fields.whole(SEQUENCE)
}

impl<'a> Certificate<'a> {
    /// Reads a certificate of any version.
    pub fn parse(der: &'a [u8]) -> Result<Self, Reason> {
        use Reason::Malformed;
        let (signed, algorithm, mut trailer) = envelope(der).ok_or(Malformed("certificate"))?;
        let mut fields = Der(signed).take(SEQUENCE).ok_or(Malformed("certificate"))?;
        let version = version(&mut fields).ok_or(Malformed("version"))?;
        let serial = fields.unsigned().ok_or(Malformed("or negative serial number"))?;
        let (oid, parameters) = (fields.whole(SEQUENCE) == Some(algorithm))
            .then(|| Der(algorithm).algorithm())
            .flatten()
            .ok_or(Malformed("signature algorithm"))?;
        let (issuer, _) = name(&mut fields).ok_or(Malformed("issuer"))?;
        let (not_before, not_after) = fields
            .take(SEQUENCE)
            .and_then(|mut times| times.time().zip(times.time()))
            .ok_or(Malformed("validity"))?;
        let (subject, common_name) = name(&mut fields).ok_or(Malformed("subject"))?;
        let key = Key::parse(fields.whole(SEQUENCE).ok_or(Malformed("public key"))?)?;
        if version > 1 {
            let skipped = fields.optional(PLAIN + 1).and_then(|_| fields.optional(PLAIN + 2));
            skipped.ok_or(Malformed("unique identifier"))?;
        }
        // Older versions have no extensions, so whatever follows in them is ignored.
        let extensions = if version == 3 && fields.is_at(NESTED + 3) {
            let list = fields.take(NESTED + 3).and_then(|mut field| field.take(SEQUENCE));
            Extensions::parse(list.ok_or(Malformed("extensions"))?)?
        } else {
            Extensions::default()
        };
        let (signature, true) = trailer.bits().ok_or(Malformed("signature"))? else {
            return Err(Restriction::UnusedBits.into());
        };
        Ok(Self {
            der,
            signed,
            scheme: key::scheme(oid, parameters),
            signature,
            has_version_3: version == 3,
            serial,
            issuer,
            subject,
            common_name,
            not_before,
            not_after,
            key,
            extensions,
        })
    }

    /// Returns the serial number, in big-endian order without leading zeros.
    pub fn serial(&self) -> &'a [u8] {
        self.serial
    }

    /// Returns when it expires, in seconds since 1970.
    pub fn not_after(&self) -> i64 {
        self.not_after
    }

    /// Returns for how many seconds it is valid.
    pub fn lifetime(&self) -> i64 {
        self.not_after - self.not_before
    }

    /// Returns the serial number in hexadecimal digits.
    pub fn serial_text(&self) -> String {
        self.serial.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
    }

    /// Returns the last common name of the subject, or an empty text.
    pub fn common_name(&self) -> &str {
        &self.common_name
    }

    /// Returns the host names among the alternative names. They may begin with a wildcard.
    pub fn host_names(&self) -> &[&'a str] {
        &self.extensions.names.hosts
    }

    /// Returns the addresses among the alternative names.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.extensions.names.addresses.iter().map(IpAddr::to_canonical)
    }

    /// Returns whether the certificate is no CA, and has no alternative name of any kind.
    pub fn is_plain(&self) -> bool {
        !self.extensions.is_ca && self.extensions.names.der.is_empty()
    }

    /// Refuses a certificate that is not for `host`, a name or an address.
    pub fn check_host(&self, host: &str) -> Result<(), Reason> {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let is_valid = match bare.parse::<IpAddr>() {
            Ok(address) => self.addresses().any(|own| own == address.to_canonical()),
            Err(_name) => self.host_names().iter().any(|name| covers(name, host)),
        };
        if is_valid {
            return Ok(());
        }
        let names = self.host_names().iter().map(ToString::to_string);
        let valid = names.chain(self.addresses().map(|address| address.to_string())).collect();
        Err(Reason::Host { valid, host: host.to_owned() })
    }

    /// Refuses a certificate that is not valid at `now`, in seconds since 1970.
    pub fn check_dates(&self, now: i64) -> Result<(), Reason> {
        if now < self.not_before {
            return Err(Reason::Expired { now, limit: self.not_before });
        }
        if now > self.not_after {
            return Err(Reason::Expired { now, limit: self.not_after });
        }
        Ok(())
    }

    /// Verifies that the key of `issuer` has signed this certificate.
    pub(super) fn check_signature(&self, issuer: &Self) -> Result<(), Reason> {
        issuer.key.verify(self.scheme.ok_or(Reason::Algorithm)?, self.signed, self.signature)
    }

    /// Returns whether `issuer` has issued this certificate. Cheap for one of another name.
    pub fn is_issued_by(&self, issuer: &Self) -> bool {
        self.issuer == issuer.subject && self.check_signature(issuer).is_ok()
    }

    /// Returns the refusal of this certificate as the first of a chain.
    pub(crate) fn refused(&self, reason: Reason) -> Refusal {
        let certificate = format!("certificate {}", quoted(&self.common_name));
        Refusal { certificate, reason, is_leaf: true }
    }

    /// Returns the refusal of this certificate as a CA.
    pub(super) fn refused_as_issuer(&self, reason: Reason) -> Refusal {
        Refusal { certificate: format!("CA {}", quoted(&self.common_name)), reason, is_leaf: false }
    }
}

/// Splits a certificate into the signed part, the algorithm, and the rest with the signature.
fn envelope(der: &[u8]) -> Option<(&[u8], &[u8], Der<'_>)> {
    let mut all = Der(der);
    let mut parts = all.take(SEQUENCE).filter(|_| all.is_empty())?;
    Some((parts.whole(SEQUENCE)?, parts.whole(SEQUENCE)?, parts))
}

fn version(fields: &mut Der<'_>) -> Option<i64> {
    if !fields.is_at(NESTED) {
        return Some(1);
    }
    let mut field = fields.take(NESTED)?;
    field
        .small(INTEGER)
        .filter(|number| (0..=2).contains(number) && field.is_empty())
        .map(|n| n + 1)
}

/// Reads a distinguished name. Returns its bytes and its last common name.
fn name<'a>(fields: &mut Der<'a>) -> Option<(&'a [u8], String)> {
    let whole = fields.whole(SEQUENCE)?;
    let mut common_name = String::new();
    for set in Der(whole).take(SEQUENCE)?.list(|sets| sets.take(SET))? {
        for mut attribute in set.list(|attributes| attributes.take(SEQUENCE))? {
            let (oid, text) = (attribute.oid()?, attribute.text()?);
            if oid == COMMON_NAME {
                common_name = text;
            }
        }
    }
    Some((whole, common_name))
}
