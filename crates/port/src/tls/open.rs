//! Ends connections whose certificates have been revoked, have expired or are no longer trusted.
//!
//! Connections with the same certificates share one record, so each holds only a pointer and needs no timer.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use ::client::tls::RuleVerifier;
use ::client::x509::Refusal;
use aws_lc_rs::digest::{Context, SHA256};
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::sync::SetOnce;

/// The certificates that the other sides of open connections have shown, by their digest.
#[derive(Default)]
pub(super) struct OpenConnections(Mutex<HashMap<Vec<u8>, Weak<RemoteChain>>>);

struct RemoteChain {
    /// Invariant: not empty.
    chain: Vec<CertificateDer<'static>>,
    /// The host that was dialed, if the other side is the server.
    host: Option<String>,
    /// The version of the files that accepted the chain, and the last second at which that holds.
    accepted: Mutex<Option<(u64, i64)>>,
    refusal: SetOnce<Refusal>,
}

impl OpenConnections {
    /// Returns a future that waits until `chain` is refused, unless it is empty.
    pub(super) fn refusal(
        &self,
        chain: &[CertificateDer<'static>],
        host: Option<&str>,
    ) -> Option<impl Future<Output = Refusal> + use<>> {
        chain.first()?;
        let mut digest = Context::new(&SHA256);
        for part in chain.iter().map(AsRef::as_ref).chain(host.map(str::as_bytes)) {
            digest.update(&part.len().to_le_bytes());
            digest.update(part);
        }
        let mut all = self.0.lock();
        let entry = all.entry(digest.finish().as_ref().to_vec()).or_default();
        // A chain that was refused has just passed a handshake, so it is good again.
        let remote = entry.upgrade().filter(|remote| !remote.refusal.initialized());
        let remote = remote.unwrap_or_else(|| {
            let (chain, host) = (chain.to_vec(), host.map(str::to_owned));
            Arc::new(RemoteChain {
                chain,
                host,
                accepted: Mutex::default(),
                refusal: SetOnce::new(),
            })
        });
        *entry = Arc::downgrade(&remote);
        Some(async move { remote.refusal.wait().await.clone() })
    }

    /// Verifies the chains that are new, have reached their end, or were accepted by another `version` of the files.
    pub(super) fn check(&self, verifier: &RuleVerifier, version: u64) {
        let mut open = Vec::new();
        self.0
            .lock()
            .retain(|_, remote| remote.upgrade().map(|remote| open.push(remote)).is_some());
        for remote in open {
            let (now, mut accepted) = (UnixTime::now(), remote.accepted.lock());
            if accepted.is_some_and(|(by, end)| by == version && now.as_secs().cast_signed() <= end)
            {
                continue;
            }
            match verifier.verify(&remote.chain[0], &remote.chain[1..], remote.host.as_deref(), now)
            {
                Ok(end) => *accepted = Some((version, end)),
                // Fails if connections have not noticed the last refusal yet.
                Err(refusal) => drop(remote.refusal.set(refusal)),
            }
        }
    }
}
