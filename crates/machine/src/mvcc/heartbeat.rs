//! Recognizes the heartbeats of Kubernetes, whose commit may wait.
//!
//! A commit writes a dozen pages, however little has changed. An idle Kubernetes cluster
//! renews a `Lease` object every other second, so nearly all its disk writes would be that
//! overhead, which wears out flash. The log already makes the renewals durable.
//!
//! Some backup scripts copy the database file without the log, and expect to find what was just
//! written. So no other write may wait, however often its key changes. For example, a copy has the
//! counter that an application has raised a second ago. It may have an older renewal of a kubelet's
//! lease, which has expired anyway when the copy is restored.

use super::record::KeyValue;

/// Returns whether `record` renews a `Lease` object, or the address of an API server.
pub(crate) fn is_heartbeat(record: &KeyValue<'_>) -> bool {
    // The key is /PREFIX/RESOURCE/NAME. Plain and encrypted objects both begin with these bytes.
    let resource = record.key.split(|byte| *byte == b'/').nth(2);
    matches!(resource, Some(b"leases" | b"masterleases"))
        && record.value.starts_with(b"k8s")
        && record.version > 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_renewals_by_kubernetes_are_heartbeats() {
        for (key, value, version, expected) in [
            ("/registry/leases/kube-node-lease/node1", "k8s\0", 2, true),
            ("/kubernetes.io/masterleases/10.0.0.1", "k8s:enc:", 9, true),
            ("/registry/leases/kube-node-lease/node1", "k8s\0", 1, false),
            ("/registry/leases/kube-node-lease/node1", "", 0, false),
            ("/registry/secrets/leases/token", "k8s\0", 2, false),
            ("/dhcp/leases/10.0.0.1", "{}", 2, false),
            ("leases", "k8s\0", 2, false),
        ] {
            let (key, value) = (key.as_bytes(), value.as_bytes());
            let record = KeyValue { key, version, value, ..KeyValue::default() };
            assert_eq!(is_heartbeat(&record), expected, "{record:?}");
        }
    }
}
