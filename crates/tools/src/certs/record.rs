//! The record of all certificates that the CAs of a folder have issued and revoked.
//!
//! A revocation list names serial numbers, and a renewal overwrites the only file that has the
//! earlier number. Without the record, a laptop with last month's `app.pem` would still get in
//! after `app` is revoked.
//!
//! The record only grows. On each use, it takes up the certificates and revocations that it finds
//! in the folder, because release 0.10.0 or `openssl` may have made them.

use std::collections::{BTreeMap, BTreeSet};

use client::tls::{read_certificates, read_revoked};
use client::x509::{Certificate, public_key_info};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::Result;
use super::folder::{Folder, Kind, RECORD};
use super::names::{Role, Side};
use crate::go::push;

/// Unknown fields are refused, because saving the record would drop them.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Record {
    /// Whether the CAs have been used without the record.
    pub(super) has_gaps: bool,
    pub(super) certificates: Vec<Entry>,
    /// When each serial number was recorded as revoked, in seconds since 1970.
    revoked: BTreeMap<Side, BTreeMap<Hex, u32>>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) serial: Hex,
    /// The [`fingerprint`] of the key.
    pub(super) key: Hex,
    /// In seconds since 1970.
    pub(super) expires: i64,
    /// Whether the certificate was issued without the record, so that it may have replaced others.
    pub(super) was_found: bool,
    #[serde(default, skip_serializing_if = "Issuer::is_present")]
    pub(super) issuer: Issuer,
}

/// What has become of the CA that has signed a certificate.
#[derive(Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Issuer {
    #[default]
    Present,
    /// It is still trusted, beside its successor.
    Old,
    Dropped,
}

impl Issuer {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it")]
    pub(super) fn is_present(&self) -> bool {
        *self == Self::Present
    }
}

impl Record {
    pub(super) fn read(folder: &Folder) -> Result<Self> {
        let mut record = Self::default();
        if folder.has(RECORD) {
            record = serde_json::from_str(&folder.read(RECORD)?).map_err(|error| {
                format!(
                    "{} is damaged or from a later release ({error}); bring back a copy, or \
                     delete it, which forgets the certificates that were replaced",
                    folder.path(RECORD).display()
                )
            })?;
        } else {
            record.has_gaps = folder.has(&Side::Client.file("pem"));
        }
        for side in Side::BOTH {
            record.find_certificates(folder, side)?;
            for serial in listed(folder, side)?.unwrap_or_default() {
                record.revoke_serial(side, serial)?;
            }
        }
        Ok(record)
    }

    fn find_certificates(&mut self, folder: &Folder, side: Side) -> Result<()> {
        if !folder.has(&side.file("pem")) {
            return Ok(());
        }
        let bundle = read_certificates(&folder.path(&side.file("pem")))?;
        let cas: Vec<_> = bundle.iter().filter_map(|der| Certificate::parse(der).ok()).collect();
        let mut stems = folder.names(".pem")?;
        // A server's certificate has no name. A copy gets the name of the original, by its key.
        stems.sort_by_key(|stem| !folder.has(&format!("{stem}.key")));
        for stem in stems {
            // The folder may hold other programs' files too.
            for der in read_certificates(&folder.path(&format!("{stem}.pem"))).unwrap_or_default() {
                let Ok(certificate) = Certificate::parse(&der) else { continue };
                // A copy of a CA may be from before its lifetime was extended.
                if self.entry(certificate.serial()).is_some()
                    || bundle.iter().any(|ca| public_key_info(ca) == public_key_info(&der))
                    || !cas.iter().any(|ca| certificate.is_issued_by(ca))
                {
                    continue;
                }
                let mut entry = match (side, certificate.common_name()) {
                    (Side::Client, "") => Entry::new(&stem, Role::Server, &der)?,
                    (Side::Client, name) => Entry::new(name, Role::Client, &der)?,
                    (Side::Peer, name) => {
                        Entry::new(name.trim_end_matches("-peer"), Role::Peer, &der)?
                    }
                };
                if entry.role == Role::Server
                    && !folder.has(&format!("{stem}.key"))
                    && let Some(original) = self.certificates.iter().find(|it| it.key == entry.key)
                {
                    entry.name.clone_from(&original.name);
                }
                self.certificates.push(Entry { was_found: true, ..entry });
                self.has_gaps = true;
            }
        }
        Ok(())
    }

    fn entry(&self, serial: &[u8]) -> Option<&Entry> {
        self.certificates.iter().find(|entry| entry.serial.0 == serial)
    }

    /// Returns the entry of the certificate that is now in the file `stem`.
    pub(super) fn current(&self, folder: &Folder, stem: &str) -> Option<&Entry> {
        let chain = read_certificates(&folder.path(&format!("{stem}.pem"))).ok()?;
        self.entry(Certificate::parse(&chain[0]).ok()?.serial())
    }

    /// Revokes and returns all certificates of `name`, and any other that shares a key with them.
    pub(super) fn revoke(&mut self, name: &str) -> Result<Vec<Entry>> {
        let own = self.certificates.iter().filter(|entry| entry.name == name);
        let keys: BTreeSet<&Hex> = own.map(|entry| &entry.key).collect();
        let entries: Vec<Entry> =
            self.certificates.iter().filter(|entry| keys.contains(&entry.key)).cloned().collect();
        for entry in &entries {
            self.revoke_serial(entry.role.side(), entry.serial.clone())?;
        }
        Ok(entries)
    }

    pub(super) fn age_issuer(&mut self, side: Side, from: Issuer, to: Issuer) {
        for entry in &mut self.certificates {
            if entry.role.side() == side && entry.issuer == from {
                entry.issuer = to;
            }
        }
    }

    fn revoke_serial(&mut self, side: Side, serial: Hex) -> Result<()> {
        self.revoked.entry(side).or_default().entry(serial).or_insert(now().try_into()?);
        Ok(())
    }

    /// Returns the revoked serial numbers in ascending order, with their times.
    pub(super) fn revoked(&self, side: Side) -> impl Iterator<Item = (&Hex, &u32)> {
        self.revoked.get(&side).into_iter().flatten()
    }

    pub(super) fn is_revoked(&self, entry: &Entry) -> bool {
        self.revoked.get(&entry.role.side()).is_some_and(|list| list.contains_key(&entry.serial))
    }

    pub(super) fn is_key_revoked(&self, key: &Hex) -> bool {
        self.certificates.iter().any(|entry| entry.key == *key && self.is_revoked(entry))
    }

    /// Returns whether a current certificate of the client or member has a revoked key.
    pub(super) fn needs_new_key(&self, folder: &Folder, name: &str) -> bool {
        let stems = [name.to_owned(), Role::Peer.stem(name)];
        let mut entries = stems.iter().filter_map(|stem| self.current(folder, stem));
        entries.any(|entry| self.is_key_revoked(&entry.key))
    }

    /// Returns whether the revocation list exists, and has all revocations.
    pub(super) fn is_list_current(&self, folder: &Folder, side: Side) -> Result<bool> {
        let Some(listed) = listed(folder, side)? else { return Ok(false) };
        Ok(self.revoked(side).all(|(serial, _)| listed.contains(serial)))
    }

    /// Writes the record, and then the other new files of the folder.
    pub(super) fn save(&self, folder: &mut Folder) -> Result<()> {
        folder.add(RECORD, Kind::Record, serde_json::to_string_pretty(self)? + "\n");
        folder.save()
    }
}

impl Entry {
    pub(super) fn new(name: &str, role: Role, der: &[u8]) -> Result<Self> {
        let certificate = Certificate::parse(der).map_err(|reason| format!("{name}: {reason}"))?;
        Ok(Self {
            name: name.to_owned(),
            role,
            serial: Hex(certificate.serial().to_vec()),
            key: fingerprint(public_key_info(der).expect("a parsed certificate has a key")),
            expires: certificate.not_after(),
            was_found: false,
            issuer: Issuer::Present,
        })
    }
}

/// Returns the SHA-256 of a `SubjectPublicKeyInfo`.
pub(super) fn fingerprint(public_key: &[u8]) -> Hex {
    Hex(Sha256::digest(public_key).to_vec())
}

/// Returns the seconds since 1970.
pub(super) fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

/// Returns the serial numbers in the revocation list, if the folder has the list.
fn listed(folder: &Folder, side: Side) -> Result<Option<BTreeSet<Hex>>> {
    let file = side.file("crl");
    if !folder.has(&file) {
        return Ok(None);
    }
    let list = read_revoked(&folder.path(&file)).map_err(|error| {
        format!("{error}; bring back a member's copy, or delete the list to rely on {RECORD} alone")
    })?;
    Ok(Some(list.serials().map(|serial| Hex(serial.to_vec())).collect()))
}

/// Bytes that are stored and shown as hexadecimal digits.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(super) struct Hex(pub(super) Vec<u8>);

impl From<Hex> for String {
    fn from(Hex(bytes): Hex) -> Self {
        let mut text = Self::new();
        for byte in bytes {
            push(&mut text, format_args!("{byte:02x}"));
        }
        text
    }
}

impl TryFrom<String> for Hex {
    type Error = &'static str;

    fn try_from(text: String) -> std::result::Result<Self, Self::Error> {
        let byte = |start: usize| u8::from_str_radix(text.get(start..start + 2)?, 16).ok();
        let bytes: Option<Vec<u8>> = (0..text.len()).step_by(2).map(byte).collect();
        bytes.map(Self).ok_or("expected pairs of hexadecimal digits")
    }
}
