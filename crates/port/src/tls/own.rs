//! Checks a member's own certificates at its start. Otherwise only the log of the other side would say what is wrong.

use std::path::Path;

use ::client::tls::{RuleVerifier, Rules, read_certificates};
use ::client::x509::{Certificate, Purpose};
use rustls::pki_types::UnixTime;
use tracing::warn;

/// Warns if the certificate in `path` would be refused by `rules`, or without them if it is not valid now.
pub(super) fn check(path: &Path, purpose: Purpose, rules: Option<Rules>) {
    if let Err(error) = verify(path, purpose, rules) {
        let role = match purpose {
            Purpose::Server => "server",
            Purpose::Client => "client",
        };
        warn!(
            cert_file = %path.display(),
            role,
            error,
            "this member's own certificate will be refused by those who trust the same CAs"
        );
    }
}

/// Returns why the certificate in `path` would be refused.
pub(super) fn verify(path: &Path, purpose: Purpose, rules: Option<Rules>) -> Result<(), String> {
    let chain = read_certificates(path).map_err(|error| error.to_string())?;
    let leaf = Certificate::parse(&chain[0]).map_err(|reason| reason.to_string())?;
    let now = UnixTime::now();
    let Some(rules) = rules else {
        return leaf.check_dates(now.as_secs().cast_signed()).map_err(|reason| reason.to_string());
    };
    // Which of its names others will dial is not known, but it needs one.
    let names = leaf.host_names().iter().map(ToString::to_string);
    let host = leaf.addresses().map(|address| address.to_string()).chain(names).next();
    let host = (purpose == Purpose::Server).then(|| host.as_deref().unwrap_or("any"));
    let verified = RuleVerifier::new(rules).verify(&chain[0], &chain[1..], host, now);
    verified.map(drop).map_err(|refusal| refusal.to_string())
}
