//! Lines of Rust have at most 100 columns. rustfmt leaves comments and strings alone.

use std::collections::BTreeSet;

use super::Text;

const COLUMNS_MAX: usize = 100;
/// The files that are older than this rule, and break it.
pub(super) const EXEMPT: &str = include_str!("wide_files.txt");

/// Returns the long lines, and the exemptions that no file needs.
pub(super) fn check(files: &[Text], exempt: &str) -> Vec<String> {
    let mut unused: BTreeSet<&str> = exempt.lines().collect();
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.has_extension("rs")) {
        for (line, number) in file.content.lines().zip(1..) {
            let columns = line.chars().count();
            if columns <= COLUMNS_MAX {
                continue;
            }
            let path = file.path.as_str();
            if unused.remove(path) {
                break;
            }
            findings.push(format!("{path}:{number}: {columns} columns, at most {COLUMNS_MAX}"));
        }
    }
    for path in unused {
        findings.push(format!("{path}: remove it from crates/xtask/src/tidy/wide_files.txt"));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_files_have_long_lines_and_only_such_files_are_listed() {
        let file = |columns| [Text { path: "a.rs".to_owned(), content: "é".repeat(columns) }];
        assert_eq!(check(&file(100), ""), [""; 0]);
        assert_eq!(check(&file(101), ""), ["a.rs:1: 101 columns, at most 100"]);
        assert_eq!(check(&file(101), "a.rs\n"), [""; 0]);
        assert_eq!(check(&file(100), "a.rs\n").len(), 1);
    }
}
