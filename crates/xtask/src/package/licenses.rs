//! The licenses of all crates in the binary: most require that their text is distributed with it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::Result;

use super::dependencies::Crate;
use crate::workspace;

/// How the names of files with licenses begin.
const NAMES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];

/// Returns our license and those of `crates` and the runtime, each text once.
pub(super) fn texts(crates: &[Crate]) -> Result<String> {
    let runtime = fs::read_to_string(workspace::root().join("packaging/runtime-licenses.txt"))?;
    let mut users = BTreeMap::from([(runtime, vec!["Rust's standard library, musl".to_owned()])]);
    for Crate { name, version, license, folder, .. } in crates {
        let mut texts = Vec::new();
        // Libraries in C have their own license one level below.
        for below in ["", "aws-lc", "jemalloc", "zstd"] {
            texts.extend(in_folder(&folder.join(below))?);
        }
        if texts.is_empty() {
            texts.push(format!("Published under {license}, without a copy of the text."));
        }
        for text in texts {
            users.entry(text).or_default().push(format!("{name} v{version}"));
        }
    }
    let mut texts = fs::read_to_string(workspace::root().join("LICENSE"))?;
    for (license, names) in users {
        texts.push_str(
            &["\n\n", &"=".repeat(80), "\n", &names.join(", "), "\n\n", &license].concat(),
        );
    }
    Ok(texts)
}

fn in_folder(folder: &Path) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    if folder.is_dir() {
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
            if path.is_file() && NAMES.iter().any(|start| name.starts_with(start)) {
                texts.push(String::from_utf8_lossy(&fs::read(&path)?).trim().to_owned());
            }
        }
    }
    Ok(texts)
}
