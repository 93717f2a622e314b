//! Reads certificates, keys and revocation lists from files, in the forms that Go and `openssl` take.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::{self, PemObject as _, SectionKind};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tracing::warn;

use super::{pem_text, system_text};
use crate::x509::{Key, Restriction, Revoked, Roots, public_key_info};

/// Larger files are refused. A device, given by mistake, might be endless.
const FILE_BYTES_MAX: u64 = 64 << 20;

const BEGIN: &str = "-----BEGIN ";

/// Labels that etcd takes and the PEM library does not know, with one that it knows. The content decides about the format.
const LABELS: [(&str, &str); 5] = [
    ("ECDSA PRIVATE KEY", "PRIVATE KEY"),
    ("ED25519 PRIVATE KEY", "PRIVATE KEY"),
    ("RSA PUBLIC KEY", "PUBLIC KEY"),
    ("TRUSTED CERTIFICATE", "CERTIFICATE"),
    ("X509 CERTIFICATE", "CERTIFICATE"),
];

/// A file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("open {}: {reason}", path.display())]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    /// The cause, and the remedy if there is one. Never quotes the content, which may be a key.
    pub reason: String,
}

fn unusable(path: &Path, reason: impl Into<String>) -> FileError {
    FileError { path: path.to_owned(), reason: reason.into() }
}

/// Reads a file with keys, certificates or the like, and refuses one that is too large for that.
pub fn read_file(path: &Path) -> Result<Vec<u8>, FileError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| unusable(path, system_text(&error)))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(unusable(path, format!("it has more than {FILE_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}

/// Returns the PEM blocks of known kinds. Each is read on its own, so a damaged one does not hide the next.
fn blocks(bytes: &[u8]) -> Vec<Result<(SectionKind, Vec<u8>), pem::Error>> {
    // Editors add a byte order mark, which `cat` may move to the middle of a bundle.
    let mut text = format!("\n{}", String::from_utf8_lossy(bytes)).replace('\u{feff}', "");
    for (label, known) in LABELS {
        text = text.replace(&format!(" {label}-----"), &format!(" {known}-----"));
    }
    let block =
        |rest| <(SectionKind, Vec<u8>)>::from_pem_slice(format!("{BEGIN}{rest}").as_bytes());
    // Only at the start of a line: a block that is commented out must stay so.
    let start = format!("\n{BEGIN}");
    let blocks = text.split(&start).skip(1).map(block);
    blocks.filter(|block| !matches!(block, Err(pem::Error::NoItemsFound))).collect()
}

/// Reads the certificates of a PEM file. Like Go, it skips damaged blocks.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    certificates(path, &read_file(path)?)
}

fn certificates(path: &Path, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let (mut certificates, mut damage) = (Vec::new(), None);
    for block in blocks(bytes) {
        match block {
            Ok((SectionKind::Certificate, der)) => certificates.push(der.into()),
            Ok(_other) => {}
            Err(error) => damage = Some(pem_text(&error)),
        }
    }
    match damage {
        None if certificates.is_empty() => Err(unusable(path, "no certificate found")),
        Some(damage) if certificates.is_empty() => Err(unusable(path, damage)),
        Some(error) => {
            warn!(path = %path.display(), error, "skipped a block of a certificate file");
            Ok(certificates)
        }
        None => Ok(certificates),
    }
}

/// Reads the trusted certificates of a file. Those that cannot be used are skipped with a warning, unless all are.
pub fn read_roots(path: &Path) -> Result<Roots, FileError> {
    roots(path, &read_file(path)?)
}

/// Like [`read_roots`], but refuses a file that ends within a block, as after a write to a full disk.
pub fn read_whole_roots(path: &Path) -> Result<Roots, FileError> {
    let bytes = read_file(path)?;
    if let Some(Err(error)) = blocks(&bytes).last() {
        return Err(unusable(path, pem_text(error)));
    }
    roots(path, &bytes)
}

fn roots(path: &Path, bytes: &[u8]) -> Result<Roots, FileError> {
    let (mut roots, certificates) = (Roots::default(), certificates(path, bytes)?);
    let numbered = certificates.iter().zip(1_usize..);
    let failures: Vec<_> =
        numbered.filter_map(|(der, n)| Some((n, roots.add(der).err()?))).collect();
    if failures.len() == certificates.len() {
        return Err(unusable(path, failures[0].1.to_string()));
    }
    for (number, error) in failures {
        warn!(path = %path.display(), number, %error, "skipped a trusted certificate");
    }
    Ok(roots)
}

/// Returns the CAs of the system. Those that cannot be read are skipped: the handshake that needs one fails.
pub fn system_roots() -> Roots {
    let mut roots = Roots::default();
    for der in rustls_native_certs::load_native_certs().certs {
        drop(roots.add(&der));
    }
    roots
}

/// Reads revocation lists, PEM or DER. Any damage is an error, because it might hide a revocation.
pub fn read_revoked(path: &Path) -> Result<Revoked, FileError> {
    let (mut revoked, bytes) = (Revoked::default(), read_file(path)?);
    let Err(reason) = revoked.add(&bytes) else { return Ok(revoked) };
    let blocks = blocks(&bytes).into_iter().collect::<Result<Vec<_>, _>>();
    let mut lists = blocks.map_err(|error| unusable(path, pem_text(&error)))?;
    let begun = bytes.windows(BEGIN.len()).filter(|window| *window == BEGIN.as_bytes()).count();
    let is_text = !bytes.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
    if !lists.is_empty() && (begun != lists.len() || !is_text) {
        let reason = "a part of it cannot be read: use only PEM blocks labelled X509 CRL, each from the start of a line";
        return Err(unusable(path, reason));
    }
    lists.retain(|(kind, _)| *kind == SectionKind::Crl);
    if lists.is_empty() {
        return Err(unusable(path, format!("{reason}: it has to be PEM or DER")));
    }
    for (_, der) in lists {
        revoked.add(&der).map_err(|reason| unusable(path, reason.to_string()))?;
    }
    Ok(revoked)
}

/// Returns the first private key in PEM. Its format follows from its content, whatever its label says.
pub fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    use SectionKind::{EcPrivateKey, PrivateKey, RsaPrivateKey};
    let mut failure = "no private key found: it has to be PEM".to_owned();
    for block in blocks(pem) {
        match block {
            Ok((PrivateKey | RsaPrivateKey | EcPrivateKey, der)) => {
                return der.try_into().map_err(|_unknown| "malformed private key".to_owned());
            }
            Ok(_other) => {}
            Err(error) => failure = pem_text(&error),
        }
    }
    let text = String::from_utf8_lossy(pem);
    if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") {
        "the key is encrypted: remove its passphrase with `openssl pkey`".clone_into(&mut failure);
    }
    Err(failure)
}

/// Returns the first public key in PEM, which may be in a certificate, as DER.
pub fn public_key(pem: &[u8]) -> Result<Vec<u8>, String> {
    for block in blocks(pem) {
        match block.map_err(|error| pem_text(&error))? {
            (SectionKind::PublicKey, der) => return Ok(der),
            (SectionKind::Certificate, der) => {
                return Ok(public_key_info(&der).ok_or("malformed certificate")?.to_vec());
            }
            _other => {}
        }
    }
    Err("no public key or certificate found: it has to be PEM".to_owned())
}

/// Reads a certificate chain and its key, and checks that they match.
pub fn read_pair(
    cert: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, FileError> {
    let chain = read_certificates(cert)?;
    let public =
        public_key_info(&chain[0]).ok_or_else(|| unusable(cert, "malformed certificate"))?;
    let private = private_key(&read_file(key)?).map_err(|reason| unusable(key, reason))?;
    let private = provider.key_provider.load_private_key(private).map_err(|_unspecific| {
        // The library does not say why, but the certificate usually does.
        let reason = Key::parse(public).and_then(Key::check_length).err();
        unusable(key, reason.unwrap_or_else(|| Restriction::KeyKind.into()).to_string())
    })?;
    if private.public_key().is_some_and(|own| own.as_ref() != public) {
        let reason =
            format!("private key does not match the first certificate in {}", cert.display());
        return Err(unusable(key, reason));
    }
    Ok(CertifiedKey::new(chain, private))
}
