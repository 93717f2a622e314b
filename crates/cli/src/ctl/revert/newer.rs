//! Compares the cluster with the old state from the cluster's side: which keys are newer, and
//! whether both are equal after `--exact`.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use bytes::Bytes;
use client::Error;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;
use tools::session::pages::Pages;

use super::kubernetes::is_held;
use super::report::Outcome;
use super::writer::{Write, Writer};

/// The keys of the old state, each with a hash of its value; without one if a process held the key.
#[derive(Default)]
pub(super) struct OldKeys(BTreeMap<Bytes, Option<u64>>);

impl OldKeys {
    pub(super) fn add(&mut self, old: &KeyValue) {
        // A copy, because the key shares its memory with a whole response.
        self.0.insert(Bytes::copy_from_slice(&old.key), (!is_held(old)).then(|| hash(old)));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn hash(pair: &KeyValue) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&pair.value, pair.lease).hash(&mut hasher);
    hasher.finish()
}

impl Writer<'_> {
    /// Deletes the keys that the old state lacks if `--exact` is given, and otherwise lists them.
    pub(super) async fn visit_newer(&mut self, keys: &RangeRequest) -> Result<(), Error> {
        let keys_only = !self.is_exact && self.namespace.is_none();
        let mut pages = Pages::new(RangeRequest { keys_only, ..keys.clone() });
        while let Some(page) = pages.next(&self.client()).await? {
            let mut deletions = Vec::new();
            for now in page {
                if self.old.0.contains_key(&now.key) || !self.covers(&now) {
                    continue;
                }
                if !self.is_exact {
                    self.report.add(Outcome::Newer, &now.key);
                } else if is_held(&now) {
                    self.report.add(Outcome::Held, &now.key);
                } else {
                    let revision = now.mod_revision;
                    deletions.push(Write { pair: now, revision, outcome: Outcome::Deleted });
                }
            }
            self.write(&deletions).await?;
        }
        Ok(())
    }

    /// Compares the keys with the old state at one revision, except for those of processes.
    pub(super) async fn verify(&mut self, keys: &RangeRequest) -> Result<(), Error> {
        let mut left = self.old.0.clone();
        let mut pages = Pages::new(keys.clone());
        while let Some(page) = pages.next(&self.client()).await? {
            for now in page {
                let old = left.remove(&now.key);
                // An ordinary key that has got a lease since was not reset, and so differs.
                let was_held = old.map_or_else(|| is_held(&now), |hash| hash.is_none());
                let is_spared = was_held || !self.covers(&now);
                if !is_spared && old != Some(Some(hash(&now))) {
                    self.report.add(Outcome::Unequal, &now.key);
                }
            }
        }
        for (key, _) in left.iter().filter(|(_, hash)| hash.is_some()) {
            self.report.add(Outcome::Unequal, key);
        }
        self.report.compared_at = Some(pages.rest.revision);
        Ok(())
    }
}
