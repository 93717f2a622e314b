//! The crates in a binary, and its bill of materials.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::Release;
use crate::workspace;

pub(super) struct Crate {
    pub(super) name: String,
    pub(super) version: String,
    /// An SPDX expression.
    pub(super) license: String,
    pub(super) folder: PathBuf,
    /// The SHA-256 of its archive, unless its code is in this repository.
    checksum: Option<String>,
}

/// Returns the crates of others that the binary for `target` is built from, in order.
pub(super) fn of(target: &str) -> Result<Vec<Crate>> {
    let mut tree = workspace::cargo();
    tree.args(["tree", "--locked", "--package=quorate", "--edges=normal", "--prefix=none"]);
    let tree = workspace::output(tree.args(["--format={p}", "--target", target]))?;
    // The name and the version; after them come paths and remarks.
    let linked: BTreeSet<String> =
        tree.lines().map(|line| line.split(' ').take(2).collect::<Vec<_>>().join(" ")).collect();
    let metadata =
        workspace::output(workspace::cargo().args(["metadata", "--locked", "--format-version=1"]))?;
    let metadata: Value = serde_json::from_str(&metadata).context("cargo metadata")?;
    let lock = std::fs::read_to_string(workspace::root().join("Cargo.lock"))?;
    let mut crates = Vec::new();
    for package in workspace::list(&metadata["packages"]) {
        let text = |key: &str| package[key].as_str().unwrap_or_default().to_owned();
        let (name, version) = (text("name"), text("version"));
        let is_ours = workspace::list(&metadata["workspace_members"]).contains(&package["id"]);
        if !is_ours && linked.contains(&format!("{name} v{version}")) {
            crates.push(Crate {
                checksum: checksum(&lock, &name, &version),
                // Old crates separate alternatives by a slash.
                license: text("license").split('/').map(str::trim).collect::<Vec<_>>().join(" OR "),
                folder: Path::new(&text("manifest_path")).with_file_name(""),
                name,
                version,
            });
        }
    }
    crates.sort_by_key(|it| (it.name.clone(), it.version.clone()));
    Ok(crates)
}

fn checksum(lock: &str, name: &str, version: &str) -> Option<String> {
    let (_, entry) = lock.split_once(&format!("name = \"{name}\"\nversion = \"{version}\"\n"))?;
    let mut lines = entry.lines().take_while(|line| !line.is_empty());
    Some(lines.find_map(|line| line.strip_prefix("checksum = "))?.trim_matches('"').to_owned())
}

/// Returns a `CycloneDX` document for a binary with this SHA-256. It has no serial number, which would differ between builds.
pub(super) fn bill_of_materials(
    release: &Release,
    crates: &[Crate],
    sha256: &str,
) -> Result<String> {
    let rustc =
        workspace::output(Command::new("rustc").current_dir(workspace::root()).arg("--version"))?;
    let rust = rustc.split(' ').nth(1).context("rustc has no version")?;
    let hashes = |sum: &str| json!([{"alg": "SHA-256", "content": sum}]);
    let mut components = vec![
        json!({"type": "library", "name": "rust-std", "version": rust, "licenses": [{"expression": "MIT OR Apache-2.0"}]}),
        json!({"type": "library", "name": "musl", "description": format!("as shipped with Rust {rust}"), "licenses": [{"expression": "MIT"}]}),
        json!({"type": "library", "name": "llvm-libunwind", "description": format!("as shipped with Rust {rust}"), "licenses": [{"expression": "Apache-2.0 WITH LLVM-exception"}]}),
    ];
    for Crate { name, version, license, checksum, .. } in crates {
        let mut component = json!({
            "type": "library",
            "name": name,
            "version": version,
            "purl": format!("pkg:cargo/{name}@{}", version.replace('+', "%2B")),
            "licenses": [{"expression": license}],
        });
        match checksum {
            Some(sum) => component["hashes"] = hashes(sum),
            None => component["pedigree"] = json!({"notes": format!("patched: see vendor/{name}")}),
        }
        components.push(component);
    }
    let binary = json!({
        "type": "application",
        "name": "quorate",
        "version": release.version,
        "hashes": hashes(sha256),
        "licenses": [{"expression": env!("CARGO_PKG_LICENSE")}],
        "properties": [{"name": "quorate:commit", "value": release.commit}],
    });
    Ok(serde_json::to_string_pretty(&json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"timestamp": release.created, "component": binary},
        "components": components,
    }))?)
}
