//! The extensions of a certificate (RFC 5280 §4.2). Those without a meaning here still have to be well formed.

use std::collections::BTreeSet;

use super::Reason;
use super::constraints::Constraints;
use super::der::{Der, INTEGER, NESTED, OCTET_STRING, OID, PLAIN, SEQUENCE};
use super::names::{Names, URI};
use super::policies::Policies;

/// 1.3.6.1.5.5.7.1.1
const AUTHORITY_INFO_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];
/// The bit `keyCertSign` in the first byte of a key usage.
const KEY_CERT_SIGN: u8 = 0x04;

/// What the extensions say. The default is a certificate without any.
#[derive(Debug, Default)]
pub(super) struct Extensions<'a> {
    /// `CA:TRUE`.
    pub(super) is_ca: bool,
    /// How many CAs may be below this one.
    pub(super) path_length_max: Option<usize>,
    /// There is a key usage, and it lacks `keyCertSign`.
    pub(super) forbids_signing: bool,
    /// The extended key usage; empty allows all.
    pub(super) purposes: Vec<&'a [u8]>,
    pub(super) names: Names<'a>,
    pub(super) constraints: Option<Constraints<'a>>,
    pub(super) policies: Policies<'a>,
    /// A critical extension is not understood, or not all of it.
    pub(super) has_unknown_critical: bool,
}

impl<'a> Extensions<'a> {
    pub(super) fn parse(list: Der<'a>) -> Result<Self, Reason> {
        let list = list.list(|list| {
            let mut fields = list.take(SEQUENCE)?;
            Some((fields.oid()?, fields.flag()?, fields.take(OCTET_STRING)?))
        });
        let (mut extensions, mut seen) = (Self::default(), BTreeSet::new());
        for (oid, is_critical, value) in list.ok_or(Reason::Malformed("extensions"))? {
            if !seen.insert(oid) {
                return Err(Reason::Malformed("extensions: one occurs twice"));
            }
            let is_understood = extensions.add(oid, is_critical, value)?;
            extensions.has_unknown_critical |= is_critical && !is_understood;
        }
        Ok(extensions)
    }

    /// Reads one extension. Returns whether it is understood.
    fn add(&mut self, oid: &[u8], is_critical: bool, mut value: Der<'a>) -> Result<bool, Reason> {
        // These are hints, which RFC 5280 forbids to be critical.
        let hint = |read: Option<()>| read.filter(|()| !is_critical);
        let (name, read) = match oid {
            [0x55, 0x1d, 17] => {
                self.names = Names::parse(value)?;
                return Ok(!self.names.is_empty());
            }
            [0x55, 0x1d, 30] => {
                return Ok(self.constraints.insert(Constraints::parse(value)?).is_understood());
            }
            [0x55, 0x1d, 14] => {
                ("or critical subject key identifier", hint(value.take(OCTET_STRING).map(drop)))
            }
            [0x55, 0x1d, 15] => ("key usage", self.key_usage(value)),
            [0x55, 0x1d, 19] => ("basic constraints", self.basic_constraints(value)),
            [0x55, 0x1d, 31] => ("CRL distribution points", distribution_points(value)),
            [0x55, 0x1d, 32] => ("certificate policies", self.list_policies(value)),
            [0x55, 0x1d, 33] => ("policy mappings", self.map_policies(value)),
            [0x55, 0x1d, 35] => {
                let read = value.take(SEQUENCE).and_then(|mut fields| fields.optional(PLAIN));
                ("or critical authority key identifier", hint(read.map(drop)))
            }
            [0x55, 0x1d, 36] => ("policy constraints", self.constrain_policies(value)),
            [0x55, 0x1d, 37] => {
                let list = value.take(SEQUENCE).and_then(|list| list.list(Der::oid));
                ("extended key usage", list.map(|list| self.purposes = list))
            }
            [0x55, 0x1d, 54] => {
                let read =
                    value.small(INTEGER).map(|count| self.policies.any_for = distance(count));
                ("inhibit any policy", read)
            }
            AUTHORITY_INFO_ACCESS => ("or critical authority info access", hint(access(value))),
            _ => return Ok(false),
        };
        read.map(|()| true).ok_or(Reason::Malformed(name))
    }

    fn key_usage(&mut self, mut value: Der<'_>) -> Option<()> {
        let (bytes, _) = value.bits()?;
        let [first, second] = [0, 1].map(|index| bytes.get(index).copied().unwrap_or(0));
        // Nine usages are defined. To Go, a key usage with none of them is no key usage.
        self.forbids_signing = (first != 0 || second >= 0x80) && first & KEY_CERT_SIGN == 0;
        Some(())
    }

    fn basic_constraints(&mut self, mut value: Der<'_>) -> Option<()> {
        let mut fields = value.take(SEQUENCE)?;
        self.is_ca = fields.flag()?;
        if fields.is_at(INTEGER) {
            self.path_length_max = Some(distance(fields.small(INTEGER)?)?);
        }
        Some(())
    }

    fn list_policies(&mut self, mut value: Der<'a>) -> Option<()> {
        let list = value.take(SEQUENCE)?.list(|list| list.take(SEQUENCE)?.long_oid())?;
        list.into_iter().all(|policy| self.policies.listed.insert(policy)).then_some(())
    }

    fn map_policies(&mut self, mut value: Der<'a>) -> Option<()> {
        self.policies.mappings = value.take(SEQUENCE)?.list(|list| {
            let mut pair = list.take(SEQUENCE)?;
            Some((pair.take(OID)?.0, pair.take(OID)?.0))
        })?;
        Some(())
    }

    fn constrain_policies(&mut self, mut value: Der<'_>) -> Option<()> {
        let mut fields = value.take(SEQUENCE)?;
        if fields.is_at(PLAIN) {
            self.policies.optional_for = distance(fields.small(PLAIN)?);
        }
        if fields.is_at(PLAIN + 1) {
            self.policies.mapping_for = distance(fields.small(PLAIN + 1)?);
        }
        Some(())
    }
}

/// Returns a number of certificates, unless it is negative.
fn distance(count: i64) -> Option<usize> {
    usize::try_from(count).ok()
}

fn distribution_points(mut value: Der<'_>) -> Option<()> {
    for mut point in value.take(SEQUENCE)?.list(|list| list.take(SEQUENCE))? {
        if point.is_at(NESTED) {
            let mut names = point.take(NESTED)?.take(NESTED)?;
            while names.is_at(URI) {
                names.take(URI)?;
            }
        }
    }
    Some(())
}

fn access(mut value: Der<'_>) -> Option<()> {
    let description = |list: &mut Der<'_>| {
        let mut fields = list.take(SEQUENCE)?;
        fields.oid().and_then(|_method| fields.optional(URI)).map(drop)
    };
    value.take(SEQUENCE)?.list(description).map(drop)
}
