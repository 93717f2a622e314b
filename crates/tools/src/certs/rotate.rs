//! `--new-ca` and `--drop-old-ca`: replace the CAs within their folder.
//!
//! The record and the revocation lists stay. So a key that was revoked stays out while both CAs are
//! trusted. A CA's file has the old CA before the new one, and its key file has only the new key.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use client::tls::read_certificates;
use client::x509::{Certificate, public_key_info};
use rcgen::{KeyPair, PublicKeyData as _};

use super::authority::{self, Authority};
use super::folder::{Folder, Kind};
use super::names::Side;
use super::record::{Issuer, Record, now};
use super::{Report, Result};

/// The certificates in a CA's file.
pub(super) struct Bundle {
    /// The folder's earlier CAs.
    pub(super) old: Vec<Vec<u8>>,
    /// The present one, and any that an operator has added.
    kept: Vec<Vec<u8>>,
}

impl Bundle {
    pub(super) fn read(folder: &Folder, side: Side) -> Result<Self> {
        let all = read_certificates(&folder.path(&side.file("pem")))?;
        let mut kept: Vec<Vec<u8>> = all.iter().map(|der| der.to_vec()).collect();
        // A lost key is a reason for a new CA.
        let key = folder.read(&side.file("key")).ok().and_then(|it| KeyPair::from_pem(&it).ok());
        let key = key.map(|key| key.subject_public_key_info());
        let present = kept.iter().position(|der| public_key_info(der) == key.as_deref());
        let is_own = |der: &mut Vec<u8>| {
            Certificate::parse(der).is_ok_and(|it| it.common_name() == side.ca())
        };
        let old = kept.extract_if(..present.unwrap_or(0), is_own).collect();
        Ok(Self { old, kept })
    }
}

fn pem(certificates: &[Vec<u8>]) -> String {
    let mut text = String::new();
    for der in certificates {
        text.push_str("-----BEGIN CERTIFICATE-----\n");
        for line in der.chunks(48) {
            text.extend([&BASE64_STANDARD.encode(line), "\n"]);
        }
        text.push_str("-----END CERTIFICATE-----\n");
    }
    text
}

/// Returns the CAs of the folder. One without members has no peer CA.
fn bundles(folder: &Folder) -> Result<Vec<(Side, Bundle)>> {
    authority::check_exists(folder, Side::Client)?;
    let sides = Side::BOTH.into_iter().filter(|side| folder.has(&side.file("pem")));
    sides.map(|side| Ok((side, Bundle::read(folder, side)?))).collect()
}

pub(super) fn add_new(folder: &mut Folder, record: &mut Record) -> Result<Report> {
    let mut bundles = bundles(folder)?;
    // An interrupted command may have replaced only one.
    bundles.retain(|(_, bundle)| bundle.old.is_empty());
    if bundles.is_empty() {
        return Err(
            "the directory has new CAs already; go on with --renew and --drop-old-ca".into()
        );
    }
    for (side, Bundle { mut kept, .. }) in bundles {
        let key = KeyPair::generate()?;
        kept.push(authority::ca_params(side)?.self_signed(&key)?.der().to_vec());
        folder.add(&side.file("pem"), Kind::Bundle, pem(&kept));
        folder.add(&side.file("key"), Kind::ReplacementKey, key.serialize_pem());
        record.age_issuer(side, Issuer::Present, Issuer::Old);
    }
    record.save(folder)?;
    let mut report = Report::default();
    report.say(
        "The CA files now have the old CAs and new ones. Keep the order of these steps:\n\
         1. Copy client-ca.pem to all members and clients, and peer-ca.pem to all members.\n   \
         Restart the clients that do not read their files again.\n\
         2. Run `quorate certs --renew`, and copy the new certificates to their machines.\n\
         3. Run `quorate certs --drop-old-ca`, and copy the CA files as in step 1.",
    );
    Ok(report)
}

pub(super) fn drop_old(folder: &mut Folder, record: &mut Record) -> Result<Report> {
    let mut bundles = bundles(folder)?;
    bundles.retain(|(_, bundle)| !bundle.old.is_empty());
    if bundles.is_empty() {
        return Err(
            "the directory has no old CA, or lacks the new keys; begin with --new-ca".into()
        );
    }
    check_renewed(record)?;
    for (side, bundle) in bundles {
        folder.add(&side.file("pem"), Kind::Bundle, pem(&bundle.kept));
        Authority::open(folder, record, side)?.write_list(folder, record)?;
        record.age_issuer(side, Issuer::Old, Issuer::Dropped);
    }
    record.save(folder)?;
    let mut report = Report::default();
    report.say(
        "The old CAs are dropped. Once every member and client uses its renewed certificate, copy\n\
         client-ca.pem to all members and clients, and peer-ca.pem to all members.",
    );
    Ok(report)
}

/// Refuses to lock out a member or client that has no certificate of the new CA.
fn check_renewed(record: &Record) -> Result<()> {
    let mut is_renewed = BTreeMap::new();
    for entry in &record.certificates {
        if !record.is_revoked(entry) && entry.expires > now() && entry.issuer != Issuer::Dropped {
            *is_renewed.entry((&*entry.name, entry.role)).or_default() |= entry.issuer.is_present();
        }
    }
    let left = is_renewed.into_iter().filter(|(_, is_renewed): &(_, bool)| !is_renewed);
    let names: BTreeSet<&str> = left.map(|((name, _), _)| name).collect();
    if names.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(names).join(", ");
    Err(format!(
        "only the old CA has certificates for {names}; renew them with --renew, or revoke them. \
         Nothing was written"
    )
    .into())
}
