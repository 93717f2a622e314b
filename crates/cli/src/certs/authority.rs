//! A CA, and the certificates that it issues. Keys are ECDSA P-256.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use client::tls::{RuleVerifier, Rules, read_certificates};
use client::x509::{Certificate, Roots};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls_pki_types::UnixTime;

use super::Result;
use super::folder::{Folder, Kind};

/// They are separate, so that a client's certificate does not open the peer port.
pub(super) const CLIENT_CA: &str = "client-ca";
pub(super) const PEER_CA: &str = "peer-ca";
const CA_DAYS: u32 = 3653;
const DAY: Duration = Duration::from_hours(24);
/// Certificates begin this much earlier, for machines whose clocks are behind.
const CLOCK_MARGIN: Duration = Duration::from_hours(1);

/// Whom a certificate is for, with the hosts of a member.
#[derive(Clone, Copy)]
pub(super) enum Subject<'a> {
    Client,
    Server(&'a BTreeSet<String>),
    Peer(&'a BTreeSet<String>),
}

pub(super) struct Authority {
    name: &'static str,
    issuer: Issuer<'static, KeyPair>,
    verifier: RuleVerifier,
}

impl Authority {
    /// Reads the CA `name`, or makes it if the folder has nothing that an earlier one has issued.
    pub(super) fn open(folder: &mut Folder, name: &'static str) -> Result<Self> {
        let (file, key_file) = (format!("{name}.pem"), format!("{name}.key"));
        let issued = folder.names(if name == PEER_CA { "-peer.pem" } else { ".pem" })?;
        let is_used = folder.has(&file) || !issued.is_empty();
        if let Some(missing) = [&file, &key_file].into_iter().find(|it| is_used && !folder.has(it))
        {
            let path = folder.path(missing);
            return Err(format!("{} is missing beside the other certificates; bring it back, or name a new --dir for new CAs", path.display()).into());
        }
        let mut params = params(Some(name), &BTreeSet::new(), CA_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages.extend([KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign]);
        let key = key(folder, name)?;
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
        Ok(Self { name, issuer: Issuer::new(params, key), verifier })
    }

    /// Adds the certificate `name` to the folder, and returns when it or the CA expires, in seconds since 1970.
    pub(super) fn issue(
        &self,
        folder: &mut Folder,
        name: &str,
        subject: Subject<'_>,
        days: u32,
    ) -> Result<i64> {
        let (mut params, usages) = match subject {
            Subject::Client => (params(Some(name), &BTreeSet::new(), days)?, vec![ClientAuth]),
            // etcd's JSON gateway shows this certificate as a client. A common name would make it a user.
            Subject::Server(hosts) => (params(None, hosts, days)?, vec![ServerAuth, ClientAuth]),
            Subject::Peer(hosts) => {
                (params(Some(name), hosts, days)?, vec![ServerAuth, ClientAuth])
            }
        };
        params.extended_key_usages = usages;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key(folder, name)?, &self.issuer)?;
        let expiry = self.verifier.verify(certificate.der(), &[], None, UnixTime::now()).map_err(|refusal| {
            format!("{}.pem would refuse the new certificate ({refusal}); it has expired, has another key, or was made by another tool", self.name)
        })?;
        folder.add(&format!("{name}.pem"), Kind::Certificate, certificate.pem());
        Ok(expiry)
    }
}

/// Returns the hosts in the certificate `name`.
pub(super) fn hosts(folder: &Folder, name: &str) -> Result<Vec<String>> {
    let chain = read_certificates(&folder.path(&format!("{name}.pem")))?;
    let certificate =
        Certificate::parse(&chain[0]).map_err(|reason| format!("{name}.pem: {reason}"))?;
    let names = certificate.host_names().iter().map(ToString::to_string);
    Ok(names.chain(certificate.addresses().map(|address| address.to_string())).collect())
}

/// Reads the key `name`, or makes it if there is no certificate for it yet.
fn key(folder: &mut Folder, name: &str) -> Result<KeyPair> {
    let file = format!("{name}.key");
    if folder.has(&file) || folder.has(&format!("{name}.pem")) {
        return Ok(
            KeyPair::from_pem(&folder.read(&file)?).map_err(|error| format!("{file}: {error}"))?
        );
    }
    let key = KeyPair::generate()?;
    folder.add(&file, Kind::Key, key.serialize_pem());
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
