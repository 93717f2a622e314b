//! Finds what would make Kubernetes delete the reverted objects again.
//!
//! Its garbage collector deletes an object whose owner has not arrived, and a controller replaces what its object lacks. So no
//! order of writes is safe while the controllers run. A deletion also begins with a put, which sets `deletionTimestamp`.

use bytes::Bytes;
use client::Client;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;
use tools::go::quote;
use tools::inspect::kubernetes::{Lifecycle, inflated, kind};
use tools::wording::counted;

/// Versions of a namespace that are searched for the beginning of its deletion.
const VERSIONS_MAX: usize = 100;

/// What the keys to be written are for Kubernetes.
#[derive(Debug, Default)]
pub(super) struct Objects {
    count: u64,
    owned: u64,
    /// Objects other than namespaces whose deletion had begun.
    terminating: u64,
    /// Objects of which that is not known.
    unreadable: u64,
    /// The last namespace whose deletion had begun, and a revision before that, as far as it is known.
    pub(super) doomed: Option<(Bytes, i64)>,
    /// A namespace that exists, and is still being deleted.
    emptying: Option<Bytes>,
}

/// Returns whether `pair` is `namespace`, or an object in it.
pub(super) fn is_of_namespace(pair: &KeyValue, namespace: &str) -> bool {
    let mut segments = pair.key.rsplit(|byte| *byte == b'/');
    match (segments.next(), segments.next()) {
        (Some(name), Some(b"namespaces")) => name == namespace.as_bytes(),
        // A namespace can have the name of a kind, as in `/registry/minions/node1`.
        (_, parent) => {
            parent == Some(namespace.as_bytes())
                && segments.count() > 2
                && Lifecycle::of(&pair.key, &pair.value).is_none_or(|it| it.may_have_namespace)
        }
    }
}

/// Returns whether a key belongs to a running process: it has a lease, or is a `Lease` object. Such
/// a key may be a lock, whose deletion makes a second holder, and whose return blocks the next one.
/// An API server also makes each `IPAddress` from its `Service`, and deletes one that comes first.
pub(super) fn is_held(pair: &KeyValue) -> bool {
    if pair.lease != 0 {
        return true;
    }
    if pair.value.starts_with(b"k8s:enc:") {
        // Only the key tells the kind: `…/leases/NAMESPACE/NAME` or `…/ipaddresses/NAME`.
        let mut parents = pair.key.rsplit(|byte| *byte == b'/').skip(1);
        return parents.next() == Some(b"ipaddresses") || parents.next() == Some(b"leases");
    }
    kind(&inflated(&pair.value)).is_some_and(|kind| kind == "Lease" || kind == "IPAddress")
}

fn is_terminating_namespace(pair: &KeyValue) -> bool {
    kind(&inflated(&pair.value)).is_some_and(|kind| kind == "Namespace")
        && Lifecycle::of(&pair.key, &pair.value).is_some_and(|it| it.is_terminating == Some(true))
}

impl Objects {
    /// Takes a version that is written back.
    pub(super) fn add(&mut self, old: &KeyValue) {
        let Some(lifecycle) = Lifecycle::of(&old.key, &old.value) else { return };
        self.count += 1;
        self.owned += u64::from(lifecycle.may_have_owner);
        if is_terminating_namespace(old) {
            self.doomed = Some((old.key.clone(), old.mod_revision - 1));
        } else {
            self.terminating += u64::from(lifecycle.is_terminating == Some(true));
            self.unreadable += u64::from(lifecycle.is_terminating.is_none());
        }
    }

    /// Takes a key that stays as it is `now`.
    pub(super) fn keep(&mut self, now: &KeyValue) {
        if is_terminating_namespace(now) {
            self.emptying = Some(now.key.clone());
        }
    }

    /// Goes back to the beginning of the namespace's deletion, as far as the cluster has the history.
    pub(super) async fn find_beginning(&mut self, client: &Client) {
        let Some((key, revision)) = &mut self.doomed else { return };
        for _ in 0..VERSIONS_MAX {
            let request =
                RangeRequest { key: key.clone(), revision: *revision, ..RangeRequest::default() };
            match client.range(request).await.ok().and_then(|mut found| found.kvs.pop()) {
                Some(version) if is_terminating_namespace(&version) => {
                    *revision = version.mod_revision - 1
                }
                _ => return,
            }
        }
    }

    pub(super) fn need_stopped_controllers(&self) -> bool {
        self.count > 1 && self.owned > 0
    }

    /// Returns why Kubernetes would empty a namespace again, even if its controllers are stopped meanwhile.
    pub(super) fn obstacle(&self) -> Option<String> {
        if let Some((key, revision)) = &self.doomed {
            return Some(format!(
                "The namespace {} was already being deleted at this revision, so Kubernetes would empty it again. Go back to revision {revision}.",
                quote(key)
            ));
        }
        let key = self.emptying.as_ref().filter(|_| self.count > 0)?;
        Some(format!(
            "The namespace {} is still being deleted, so Kubernetes would empty it again. Wait until it is gone, or add --overwrite with a revision before its deletion. If you mean another namespace, add --kubernetes-namespace.",
            quote(key)
        ))
    }

    /// Returns what the operator has to do or know.
    pub(super) fn advice(&self, is_applied: bool) -> Vec<String> {
        let mut lines: Vec<String> = self.obstacle().into_iter().collect();
        if self.terminating > 0 {
            lines.push(format!("Kubernetes will finish deleting {} with a deletionTimestamp; an earlier revision avoids that.", counted(self.terminating, "object")));
        }
        if self.unreadable > 0 {
            lines.push(format!("Encrypted, or in an unknown encoding: {}. If a deletion had begun at this revision, Kubernetes will finish it.", counted(self.unreadable, "object")));
        }
        if self.need_stopped_controllers() {
            lines.push(if is_applied {
                "Start kube-controller-manager again.".to_owned()
            } else {
                "Stop kube-controller-manager on all machines first, and any operator that manages these objects: controllers delete or replace objects while their owners are missing.".to_owned()
            });
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encrypted_locks_are_known_by_their_keys() {
        for (key, expected) in [
            ("/registry/leases/kube-system/kube-scheduler", true),
            ("/registry/ipaddresses/10.0.0.1", true),
            ("/registry/secrets/leases/a", false),
        ] {
            let pair =
                KeyValue { key: key.into(), value: "k8s:enc:".into(), ..KeyValue::default() };
            assert_eq!(is_held(&pair), expected, "{key}");
        }
    }

    #[test]
    fn a_namespace_is_not_confused_with_a_kind() {
        let global = r#"{"apiVersion":"a.b/v1","metadata":{"uid":"1"}}"#;
        for (key, value, expected) in [
            ("/registry/namespaces/shop", "", true),
            ("/registry/secrets/shop/a", "k8s:enc:", true),
            ("/registry/pods/other/shop", "", false),
            ("/registry/shop/a", "k8s:enc:", false),
            ("/registry/a.b/shop/a", global, false),
        ] {
            let pair = KeyValue { key: key.into(), value: value.into(), ..KeyValue::default() };
            assert_eq!(is_of_namespace(&pair, "shop"), expected, "{key}");
        }
    }
}
