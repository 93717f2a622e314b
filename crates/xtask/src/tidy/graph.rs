//! Which crate may depend on which (`docs/internals/architecture.md`), by `cargo metadata` and `cargo tree`.

use std::collections::BTreeSet;

use anyhow::Result;
use serde_json::Value;

use crate::workspace;

/// Our crates, and which of them each may use.
const EDGES: [(&str, &[&str]); 14] = [
    ("quorate-proto", &[]),
    ("quorate-storage", &["quorate-proto"]),
    ("quorate-machine", &["quorate-proto", "quorate-storage"]),
    ("quorate-node", &["quorate-proto", "quorate-storage", "quorate-machine"]),
    ("quorate-service", &["quorate-proto", "quorate-storage", "quorate-machine", "quorate-node"]),
    (
        "quorate-server",
        // The client for discovery: a new member asks another cluster for the addresses of its own.
        &[
            "quorate-proto",
            "quorate-storage",
            "quorate-machine",
            "quorate-node",
            "quorate-service",
            "quorate-client",
            "quorate-backup",
        ],
    ),
    ("quorate-client", &["quorate-proto"]),
    // The client for its connections: names, proxies and certificates.
    ("quorate-backup", &["quorate-storage", "quorate-machine", "quorate-client"]),
    // The machine for its watch hub, the server for its client port.
    (
        "quorate-proxy",
        &[
            "quorate-proto",
            "quorate-machine",
            "quorate-service",
            "quorate-server",
            "quorate-client",
        ],
    ),
    // `utl` forms a new cluster of a snapshot, with the checks of a member's first start, and writes nodes of the v2 API.
    (
        "quorate-cli",
        &[
            "quorate-proto",
            "quorate-client",
            "quorate-storage",
            "quorate-machine",
            "quorate-node",
            "quorate-service",
            "quorate-server",
            "quorate-proxy",
            "quorate-backup",
        ],
    ),
    (
        "quorate-sim",
        &["quorate-proto", "quorate-storage", "quorate-machine", "quorate-node", "quorate-service"],
    ),
    (
        "quorate-fuzzing",
        &[
            "quorate-proto",
            "quorate-storage",
            "quorate-machine",
            "quorate-node",
            "quorate-client",
            "quorate-service",
            "quorate-server",
            "quorate-backup",
        ],
    ),
    ("quorate", &["quorate-server", "quorate-cli"]),
    ("xtask", &["quorate-proto", "quorate-storage", "quorate-client"]),
];

/// External crates that only some of ours may use directly.
const OWNERS: [(&str, &[&str]); 10] = [
    ("raft", &["quorate-node"]),
    ("redb", &["quorate-storage"]),
    ("object_store", &["quorate-backup"]),
    ("tokio", SHELL),
    ("tonic", &["quorate-proto", "quorate-server", "quorate-client", "quorate-cli", "xtask"]),
    ("h2", SHELL),
    ("hyper", SHELL),
    ("rustls", SHELL),
    ("tokio-rustls", SHELL),
    ("anyhow", &["quorate-cli", "quorate", "quorate-sim", "xtask"]),
];
const SHELL: &[&str] = &[
    "quorate-backup",
    "quorate-server",
    "quorate-proxy",
    "quorate-client",
    "quorate-cli",
    "quorate",
    "quorate-fuzzing",
    "xtask",
];

/// Crates without a runtime for asynchronous code, including all their dependencies.
const SYNCHRONOUS: [&str; 5] =
    ["quorate-storage", "quorate-machine", "quorate-node", "quorate-service", "quorate-sim"];
/// Crates that such a crate may not use, not even indirectly.
const ASYNCHRONOUS: [&str; 8] =
    ["tokio", "async-std", "smol", "futures-executor", "tonic", "h2", "hyper", "rustls"];

/// Returns the dependencies that are not allowed.
pub(super) fn check() -> Result<Vec<String>> {
    let packages = workspace::packages()?;
    let mut findings: Vec<String> = packages.iter().flat_map(check_package).collect();
    for name in SYNCHRONOUS {
        let used = tree(name)?;
        for other in ASYNCHRONOUS.iter().filter(|other| used.contains(**other)) {
            findings.push(format!("{name}: uses {other}, perhaps through others"));
        }
    }
    Ok(findings)
}

fn check_package(package: &Value) -> Vec<String> {
    let name = package["name"].as_str().unwrap_or_default();
    let mut findings = Vec::new();
    let allowed = EDGES.iter().find(|(ours, _)| *ours == name).map(|(_, allowed)| *allowed);
    for dependency in workspace::list(&package["dependencies"]) {
        // What tests use does not reach users.
        if dependency["kind"] == "dev" {
            continue;
        }
        let other = dependency["name"].as_str().unwrap_or_default();
        let is_ours = EDGES.iter().any(|(ours, _)| *ours == other);
        if is_ours && !allowed.is_some_and(|allowed| allowed.contains(&other)) {
            findings.push(format!("{name}: may not use {other}"));
        }
        let owners = OWNERS.iter().find(|(owned, _)| *owned == other);
        if owners.is_some_and(|(_, owners)| !owners.contains(&name)) {
            findings.push(format!("{name}: may not use {other} itself"));
        }
    }
    findings
}

/// Returns the names of all crates that `package` is built with, when it is built alone: another
/// package's features must not count.
fn tree(package: &str) -> Result<BTreeSet<String>> {
    let mut command = workspace::cargo();
    command.args(["tree", "--locked", "--edges=normal,build", "--prefix=none", "--format={p}"]);
    let text = workspace::output(command.arg(format!("--package={package}")))?;
    Ok(text.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn edges_are_checked() {
        let package = |name: &str, other: &str, kind: Value| json!({"name": name, "dependencies": [{"name": other, "kind": kind}]});
        let findings = |name, other, kind| check_package(&package(name, other, kind)).len();
        assert_eq!(findings("quorate-node", "quorate-machine", Value::Null), 0);
        assert_eq!(findings("quorate-machine", "quorate-node", Value::Null), 1);
        assert_eq!(findings("quorate-machine", "quorate-node", json!("dev")), 0);
        assert_eq!(findings("quorate-machine", "raft", Value::Null), 1);
        assert_eq!(findings("quorate-sim", "tokio", json!("build")), 1);
        assert_eq!(findings("quorate-unknown", "quorate-proto", Value::Null), 1);
    }

    #[test]
    fn a_tree_holds_what_is_used_through_others() {
        let used = tree("quorate-node").unwrap();
        assert!(used.contains("quorate-storage") && used.contains("bytes"));
        assert!(tree("quorate-client").unwrap().contains("tokio"));
    }
}
