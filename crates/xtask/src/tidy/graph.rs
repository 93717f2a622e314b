//! Which crate may depend on which (`docs/internals/architecture.md`), by `cargo metadata` and `cargo tree`.

use std::collections::BTreeSet;

use anyhow::Result;
use serde_json::Value;

use crate::workspace;

/// Our crates, without `quorate-`, and which of them each may use.
const EDGES: [(&str, &[&str]); 23] = [
    ("proto", &[]),
    ("gofail", &[]),
    ("sys", &[]),
    ("text", &[]),
    ("storage", &["sys", "gofail", "proto"]),
    ("machine", &["gofail", "proto", "storage"]),
    // Without `storage`, its rules cannot depend on a disk.
    ("identity", &["machine"]),
    ("node", &["gofail", "proto", "storage", "machine", "identity"]),
    ("rpc", &[]),
    ("service", &["gofail", "proto", "storage", "machine", "identity", "node", "rpc", "text"]),
    (
        "server",
        // The client for discovery: a new member asks another cluster for the addresses of its own.
        &[
            "gofail", "proto", "storage", "machine", "identity", "node", "rpc", "service",
            "client", "port", "backup", "text", "process",
        ],
    ),
    ("client", &["proto"]),
    // The client for the connection to a collector of spans.
    ("process", &["sys", "proto", "rpc", "client"]),
    // The client for names and certificates.
    ("port", &["sys", "proto", "rpc", "client", "process"]),
    // The client for its connections: names, proxies and certificates.
    ("backup", &["sys", "storage", "machine", "client", "text"]),
    // The machine for its watch hub.
    ("proxy", &["sys", "proto", "machine", "rpc", "port", "client", "process"]),
    ("tools", &["sys", "proto", "client", "machine", "rpc", "backup", "text", "process"]),
    // `utl` forms a new cluster of a snapshot, with the checks of a member's first start, and writes nodes of the v2 API.
    (
        "cli",
        &[
            "proto", "client", "storage", "machine", "identity", "node", "rpc", "service", "port",
            "server", "proxy", "backup", "sys", "text", "process", "tools",
        ],
    ),
    ("sim", &["proto", "storage", "machine", "identity", "node", "rpc", "service"]),
    (
        "fuzzing",
        &[
            "proto", "storage", "machine", "node", "client", "rpc", "service", "port", "server",
            "backup",
        ],
    ),
    ("quorate", &["gofail", "server", "cli", "text", "tools"]),
    ("lab", &["sys", "proto", "storage"]),
    ("xtask", &[]),
];

/// External crates that only some of ours may use directly.
const OWNERS: [(&str, &[&str]); 10] = [
    ("raft", &["node"]),
    ("redb", &["storage"]),
    ("object_store", &["backup"]),
    ("tokio", SHELL),
    ("tonic", &["proto", "port", "server", "client", "cli", "lab"]),
    ("h2", SHELL),
    ("hyper", SHELL),
    ("rustls", SHELL),
    ("tokio-rustls", SHELL),
    ("anyhow", &["cli", "quorate", "sim", "lab", "xtask"]),
];
const SHELL: &[&str] = &[
    "backup", "process", "port", "server", "proxy", "client", "tools", "cli", "quorate", "fuzzing",
    "lab",
];

/// Crates without a runtime for asynchronous code, including all their dependencies.
const SYNCHRONOUS: [&str; 7] = ["storage", "machine", "identity", "node", "rpc", "service", "sim"];
/// Crates that such a crate may not use, not even indirectly.
const ASYNCHRONOUS: [&str; 8] =
    ["tokio", "async-std", "smol", "futures-executor", "tonic", "h2", "hyper", "rustls"];

/// Returns the dependencies that are not allowed.
pub(super) fn check() -> Result<Vec<String>> {
    let packages = workspace::packages()?;
    let mut findings: Vec<String> = packages.iter().flat_map(check_package).collect();
    for name in SYNCHRONOUS {
        let used = tree(&format!("quorate-{name}"))?;
        for other in ASYNCHRONOUS.iter().filter(|other| used.contains(**other)) {
            findings.push(format!("{name}: uses {other}, perhaps through others"));
        }
    }
    Ok(findings)
}

fn check_package(package: &Value) -> Vec<String> {
    let name = short_name(package);
    let mut findings = Vec::new();
    let allowed = EDGES.iter().find(|(ours, _)| *ours == name).map(|(_, allowed)| *allowed);
    for dependency in workspace::list(&package["dependencies"]) {
        // What tests use does not reach users.
        if dependency["kind"] == "dev" {
            continue;
        }
        let other = short_name(dependency);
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

fn short_name(package: &Value) -> &str {
    package["name"].as_str().unwrap_or_default().trim_start_matches("quorate-")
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
