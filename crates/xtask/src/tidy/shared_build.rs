//! `cargo dev` and the tests share their libraries.
//!
//! Cargo compiles a library once for each set of features, and everything above it too. So if only
//! a test enables another feature of `tokio`, a newcomer waits for most of the product twice.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::workspace;

/// Returns the libraries that would be compiled twice.
pub(super) fn check() -> Result<Vec<String>> {
    let of_tests = libraries(&["--workspace"])?;
    let of_server = libraries(&["--features=dev", "--edges=normal,build"])?;
    let mut findings = Vec::new();
    for library in of_tests.difference(&of_server) {
        let (package, features) = library.rsplit_once(' ').unwrap_or_default();
        if of_server.iter().any(|built| built.starts_with(&format!("{package} "))) {
            findings.push(format!(
                "crates/quorate/Cargo.toml: `dev` has to give {package} the features {features}"
            ));
        }
    }
    Ok(findings)
}

/// Returns each library with its version and features.
fn libraries(selection: &[&str]) -> Result<BTreeSet<String>> {
    let mut command = workspace::cargo();
    command.args(["tree", "--locked", "--prefix=none", "--format={p} {f}"]).args(selection);
    let text = workspace::output(&mut command)?;
    let lines = text.lines().filter(|line| !line.starts_with("quorate "));
    Ok(lines.map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}
