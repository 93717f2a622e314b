//! Cipher suites by Go's names.

use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{ALL_CIPHER_SUITES, default_provider};
use rustls::{CipherSuite, SupportedCipherSuite};
use tracing::warn;

/// The suites of TLS 1.3, which are always enabled.
const ALWAYS: &[&str] =
    &["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// Suites that Go supports and that are insecure: without forward secrecy, or with weak ciphers.
const NEVER: &[&str] = &[
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

/// Returns the suite of TLS 1.2 with this name, if it is configurable. Those of TLS 1.3 are always enabled, as in Go.
fn configurable(name: &str) -> Option<CipherSuite> {
    // Go has short names for some.
    let short = name.strip_suffix("_SHA256").unwrap_or(name);
    let name = if short.ends_with("_CHACHA20_POLY1305") {
        format!("{short}_SHA256")
    } else {
        name.to_owned()
    };
    let suites = ALL_CIPHER_SUITES.iter().filter(|suite| suite.tls13().is_none());
    suites.map(SupportedCipherSuite::suite).find(|suite| suite.as_str() == Some(name.as_str()))
}

/// Refuses unknown names, and lists without a supported suite.
pub fn check(names: &[String]) -> Result<(), String> {
    let known = |name: &str| {
        configurable(name).is_some() || ALWAYS.contains(&name) || NEVER.contains(&name)
    };
    if let Some(unknown) = names.iter().find(|name| !known(name)) {
        return Err(format!("unexpected TLS cipher suite {unknown:?}"));
    }
    if !names.is_empty() && names.iter().all(|name| NEVER.contains(&name.as_str())) {
        return Err(format!("none of the cipher suites {} is supported", names.join(",")));
    }
    Ok(())
}

/// Returns the cryptography provider with the named suites of TLS 1.2, or all if none is named.
pub(super) fn provider(names: &[String]) -> Result<CryptoProvider, String> {
    check(names)?;
    let mut provider = default_provider();
    if names.is_empty() {
        return Ok(provider);
    }
    for name in names.iter().filter(|name| NEVER.contains(&name.as_str())) {
        warn!(cipher_suite = name, "ignoring a cipher suite that is not supported");
    }
    let chosen: Vec<_> = names.iter().filter_map(|name| configurable(name)).collect();
    provider
        .cipher_suites
        .retain(|suite| suite.tls13().is_some() || chosen.contains(&suite.suite()));
    Ok(provider)
}
