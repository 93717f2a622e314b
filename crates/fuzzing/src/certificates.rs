//! Certificates that the other side of a connection shows, trusted ones, and the files that hold them.
//!
//! Compared: a chain has the same result whatever the order of its CAs, and an accepted one has not ended.

use std::sync::Arc;
use std::time::Duration;

use client::tls::{RuleVerifier, Rules, private_key, public_key};
use client::x509::{Revoked, Roots};
use rustls_pki_types::UnixTime;

use crate::input::Input;

/// The time of all checks, 2027-01-15T08:00:00Z. `interop/networks/certificates` has the same.
const NOW: i64 = 1_800_000_000;

/// A host name or nothing for a client, the number of trusted certificates, these, and the shown ones.
#[derive(Debug)]
pub struct Case<'a> {
    host: String,
    trusted: Vec<&'a [u8]>,
    shown: Vec<&'a [u8]>,
}

impl<'a> Case<'a> {
    /// Reads a case.
    pub fn new(data: &'a [u8]) -> Self {
        let mut input = Input::new(data);
        let host = input.text();
        let trusted = (0..input.byte()).map(|_| input.piece()).collect();
        let mut shown = vec![input.piece()];
        while !input.is_empty() {
            shown.push(input.piece());
        }
        Self { host, trusted, shown }
    }

    /// Returns the end of the chain's validity, or why it is refused and why trusted certificates were skipped.
    pub fn verify(&self) -> Result<i64, String> {
        let mut roots = Roots::default();
        let skipped: Vec<_> = self.trusted.iter().filter_map(|der| roots.add(der).err()).collect();
        let verifier =
            RuleVerifier::new(Rules { roots: Some(Arc::new(roots)), ..Rules::default() });
        let others: Vec<_> = self.shown[1..].iter().map(|der| (*der).into()).collect();
        let host = Some(self.host.as_str()).filter(|host| !host.is_empty());
        let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW.unsigned_abs()));
        verifier.verify(self.shown[0], &others, host, now).map_err(|refusal| {
            skipped.iter().fold(refusal.to_string(), |text, reason| format!("{text}; {reason}"))
        })
    }
}

/// Runs the target.
pub fn run(data: &[u8]) {
    let mut case = Case::new(data);
    let end = case.verify().ok();
    case.shown[1..].reverse();
    assert_eq!(case.verify().ok(), end, "the order of CAs does not matter");
    if let Some(end) = end {
        assert!(end >= NOW, "an accepted chain has not ended");
    }
    drop((Revoked::default().add(data), private_key(data), public_key(data)));
}
