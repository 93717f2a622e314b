//! Revocation lists (RFC 5280 §5.1). As in etcd, only serial numbers count: not the issuer, the signature or the dates.

use std::collections::BTreeSet;

use aws_lc_rs::digest::{Context, SHA256};

use super::der::{Der, GENERALIZED_TIME, INTEGER, NESTED, SEQUENCE, UTC_TIME};
use super::{Certificate, Reason};

/// The serial numbers of revoked certificates, without leading zeros.
#[derive(Debug, Default, Clone)]
pub struct Revoked {
    serials: BTreeSet<Vec<u8>>,
    /// The name and the key identifier of each list's CA.
    issuers: BTreeSet<Vec<u8>>,
    kept: usize,
}

/// The encoded object identifier of the extension that names the issuer's key.
const AUTHORITY_KEY: &[u8] = &[0x06, 0x03, 0x55, 0x1d, 0x23];

struct List<'a> {
    issuer: Vec<u8>,
    serials: Vec<&'a [u8]>,
}

impl Revoked {
    /// Adds the entries of one or more lists of version 1 or 2.
    pub fn add(&mut self, der: &[u8]) -> Result<(), Reason> {
        let lists = Der(der).list(list).filter(|lists| !lists.is_empty());
        for List { issuer, serials } in lists.ok_or(Reason::Malformed("revocation list"))? {
            self.issuers.insert(issuer);
            self.serials.extend(serials.into_iter().map(<[u8]>::to_vec));
        }
        Ok(())
    }

    /// Keeps the `earlier` entries if one of their CAs has no list here. Only a CA can withdraw its revocations.
    pub fn keep_from(&mut self, earlier: &Self) {
        if earlier.issuers.is_subset(&self.issuers) {
            return;
        }
        self.kept = earlier.serials.difference(&self.serials).count();
        if self.kept > 0 {
            self.serials.extend(earlier.serials.iter().cloned());
            self.issuers.extend(earlier.issuers.iter().cloned());
        }
    }

    /// Returns how many entries are there only because of [`Self::keep_from`].
    pub fn kept(&self) -> usize {
        self.kept
    }

    /// Returns the serial numbers, in the form of [`Certificate::serial`].
    pub fn serials(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.serials.iter().map(Vec::as_slice)
    }

    /// Returns a hash of the serial numbers, whatever their order and the form of their files.
    /// Every release returns the same hash.
    pub fn digest(&self) -> Vec<u8> {
        let mut context = Context::new(&SHA256);
        for serial in &self.serials {
            context.update(&(serial.len() as u64).to_be_bytes());
            context.update(serial);
        }
        context.finish().as_ref().to_vec()
    }

    pub(crate) fn check(&self, certificate: &Certificate<'_>) -> Result<(), Reason> {
        if !self.serials.contains(certificate.serial) {
            return Ok(());
        }
        Err(Reason::Revoked(certificate.serial_text()))
    }
}

fn list<'a>(lists: &mut Der<'a>) -> Option<List<'a>> {
    let mut fields = lists.take(SEQUENCE)?.take(SEQUENCE)?;
    let _version = fields.optional(INTEGER)?;
    let (_algorithm, name) = (fields.algorithm()?, fields.take(SEQUENCE)?);
    let _this_update = fields.time()?;
    if fields.is_at(UTC_TIME) || fields.is_at(GENERALIZED_TIME) {
        let _next_update = fields.time()?;
    }
    let entries = fields.optional(SEQUENCE)?;
    let mut extensions = fields.optional(NESTED).filter(|_| fields.is_empty())?;
    let extensions = extensions.take(SEQUENCE).and_then(|all| all.list(|it| it.take(SEQUENCE)));
    let key = extensions.into_iter().flatten().find(|it| it.0.starts_with(AUTHORITY_KEY));
    let issuer = [name.0, key.map_or_default(|key| key.0)].concat();
    let serials = entries.list(|entries| {
        let digits = entries.take(SEQUENCE)?.take(INTEGER)?.0;
        Some(&digits[digits.iter().take_while(|digit| **digit == 0).count()..])
    })?;
    Some(List { issuer, serials })
}
