//! A CA, and the certificates and revocation lists that it signs. Keys are ECDSA P-256.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use client::tls::{RuleVerifier, Rules, read_certificates};
use client::x509::{Certificate, Roots};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData as _,
    RevokedCertParams,
};
use rustls_pki_types::UnixTime;

use super::Result;
use super::folder::{Folder, Kind};
use super::names::{Role, Side};
use super::record::{Entry, Record, fingerprint};

const CA_DAYS: u32 = 3653;
const DAY: Duration = Duration::from_hours(24);
/// Certificates begin this much earlier, for machines whose clocks are behind.
const CLOCK_MARGIN: Duration = Duration::from_hours(1);

/// Whom a certificate is for.
pub(super) struct Subject<'a> {
    pub(super) name: &'a str,
    pub(super) role: Role,
    pub(super) hosts: BTreeSet<String>,
}

pub(super) struct Authority {
    side: Side,
    issuer: Issuer<'static, KeyPair>,
    verifier: RuleVerifier,
    /// If so, a list in the folder has the signature of a deleted CA.
    is_new: bool,
}

impl Authority {
    /// Reads the CA, or makes it if the folder has nothing that an earlier one has issued.
    pub(super) fn open(folder: &mut Folder, record: &Record, side: Side) -> Result<Self> {
        let name = side.ca();
        let file = side.file("pem");
        let key_file = side.file("key");
        let issued = folder.names(if side == Side::Peer { "-peer.pem" } else { ".pem" })?;
        let is_used = folder.has(&file) || !issued.is_empty();
        if let Some(missing) = [&file, &key_file].into_iter().find(|it| is_used && !folder.has(it))
        {
            let path = folder.path(missing);
            return Err(format!(
                "{} is missing beside the other certificates; bring it back, or name a new \
                 --dir for new CAs",
                path.display()
            )
            .into());
        }
        let params = ca_params(side)?;
        let key = key(folder, record, name)?;
        let mut roots = Roots::default();
        if is_used {
            roots = client::tls::read_roots(&folder.path(&file))?;
        } else {
            let certificate = params.self_signed(&key)?;
            roots.add(certificate.der()).map_err(|reason| reason.to_string())?;
            folder.add(&file, Kind::Authority, certificate.pem());
        }
        let verifier =
            RuleVerifier::new(Rules { roots: Some(Arc::new(roots)), ..Rules::default() });
        Ok(Self { side, issuer: Issuer::new(params, key), verifier, is_new: !is_used })
    }

    /// Adds a certificate to the folder and the record. Returns when the certificate or the CA
    /// expires, in seconds since 1970.
    pub(super) fn issue(
        &self,
        folder: &mut Folder,
        record: &mut Record,
        Subject { name, role, hosts }: &Subject<'_>,
        days: u32,
    ) -> Result<i64> {
        let stem = role.stem(name);
        // etcd's JSON gateway shows the server's certificate as a client. A common name would make
        // the gateway a user.
        let mut params = params((*role != Role::Server).then_some(stem.as_str()), hosts, days)?;
        params.extended_key_usages = match role {
            Role::Client => vec![ClientAuth],
            Role::Server | Role::Peer => vec![ServerAuth, ClientAuth],
        };
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key(folder, record, &stem)?, &self.issuer)?;
        let verified = self.verifier.verify(certificate.der(), &[], None, UnixTime::now());
        let expiry = verified.map_err(|refusal| {
            format!(
                "{} would refuse the new certificate ({refusal}); it has expired, has another \
                 key, or was made by another tool",
                self.side.file("pem")
            )
        })?;
        record.certificates.push(Entry::new(name, *role, certificate.der())?);
        folder.add(&format!("{stem}.pem"), Kind::Certificate, certificate.pem());
        Ok(expiry)
    }

    /// Adds the revocation list to the folder, unless the list is current.
    pub(super) fn update_list(&self, folder: &mut Folder, record: &Record) -> Result<()> {
        if !self.is_new && record.is_list_current(folder, self.side)? {
            return Ok(());
        }
        self.write_list(folder, record)
    }

    /// The list also has what earlier CAs have revoked, because members match by serial number.
    pub(super) fn write_list(&self, folder: &mut Folder, record: &Record) -> Result<()> {
        let mut revoked_certs = Vec::new();
        for (serial, seconds) in record.revoked(self.side) {
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(u64::from(*seconds));
            revoked_certs.push(RevokedCertParams {
                serial_number: serial.0.clone().into(),
                revocation_time: time.into(),
                reason_code: None,
                invalidity_date: None,
            });
        }
        let params = CertificateRevocationListParams {
            this_update: (SystemTime::now() - CLOCK_MARGIN).into(),
            next_update: (SystemTime::now() + DAY * CA_DAYS).into(),
            // The number has to grow, and no entry is ever removed.
            crl_number: (revoked_certs.len() as u64 + 1).into(),
            issuing_distribution_point: None,
            revoked_certs,
            key_identifier_method: KeyIdMethod::Sha256,
        };
        // DER, because etcd 3.7 refuses every client if its list is PEM.
        let list = params.signed_by(&self.issuer)?;
        folder.add(&self.side.file("crl"), Kind::List, list.der().to_vec());
        Ok(())
    }
}

pub(super) fn ca_params(side: Side) -> Result<CertificateParams> {
    let mut params = params(Some(side.ca()), &BTreeSet::new(), CA_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages.extend([KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign]);
    Ok(params)
}

/// Returns for how many days the certificate `stem` was issued.
pub(super) fn days(folder: &Folder, stem: &str) -> Option<u32> {
    let chain = read_certificates(&folder.path(&format!("{stem}.pem"))).ok()?;
    let seconds = u64::try_from(Certificate::parse(&chain[0]).ok()?.lifetime()).ok()?;
    u32::try_from((seconds / DAY.as_secs()).max(1)).ok()
}

/// Refuses a folder without the CA, for commands that must not make one.
pub(super) fn check_exists(folder: &Folder, side: Side) -> Result<()> {
    let file = side.file("pem");
    if !folder.has(&file) {
        return Err(format!("{} is missing; check --dir", folder.path(&file).display()).into());
    }
    Ok(())
}

/// Returns the hosts in the certificate `name`.
pub(super) fn hosts(folder: &Folder, name: &str) -> Result<Vec<String>> {
    let chain = read_certificates(&folder.path(&format!("{name}.pem")))?;
    let certificate =
        Certificate::parse(&chain[0]).map_err(|reason| format!("{name}.pem: {reason}"))?;
    let names = certificate.host_names().iter().map(ToString::to_string);
    Ok(names.chain(certificate.addresses().map(|address| address.to_string())).collect())
}

/// Returns whether the certificate `name` is a CA, or has alternative names.
pub(super) fn is_special(folder: &Folder, name: &str) -> bool {
    let Ok(chain) = read_certificates(&folder.path(&format!("{name}.pem"))) else { return false };
    Certificate::parse(&chain[0]).is_ok_and(|certificate| !certificate.is_plain())
}

/// Reads the key `stem`. Makes a key if the old one is revoked, or if no certificate needs it.
fn key(folder: &mut Folder, record: &Record, stem: &str) -> Result<KeyPair> {
    let file = format!("{stem}.key");
    let is_revoked = record.current(folder, stem).is_some_and(|it| record.is_key_revoked(&it.key));
    let is_needed = folder.has(&format!("{stem}.pem")) && !is_revoked;
    let mut kind = Kind::Key;
    if folder.has(&file) || is_needed {
        let key =
            KeyPair::from_pem(&folder.read(&file)?).map_err(|error| format!("{file}: {error}"))?;
        if !record.is_key_revoked(&fingerprint(&key.subject_public_key_info())) {
            return Ok(key);
        }
        if is_needed {
            let remedy = "bring back the right key, or revoke the name and issue it again";
            return Err(format!("{file} is revoked, and not that of {stem}.pem; {remedy}").into());
        }
        kind = Kind::ReplacementKey;
    }
    let key = KeyPair::generate()?;
    folder.add(&file, kind, key.serialize_pem());
    Ok(key)
}

fn params(
    common_name: Option<&str>,
    hosts: &BTreeSet<String>,
    days: u32,
) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts.iter().cloned().collect::<Vec<_>>())?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "Quorate");
    if let Some(name) = common_name {
        params.distinguished_name.push(DnType::CommonName, name);
    }
    // The library would derive it from the key, which a renewed certificate shares.
    params.serial_number = Some(getrandom::u64()?.into());
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.not_before = (SystemTime::now() - CLOCK_MARGIN).into();
    params.not_after = (SystemTime::now() + DAY * days).into();
    Ok(params)
}
