//! Pages and sources that comments and pages name exist, by their whole path or by its end.

use super::{Text, has_extension, lexer};
use crate::workspace;

/// References to what readers do not have.
const BANNED: [&str; 2] = ["spec/", "design §"];

/// Returns the references that lead nowhere.
pub(super) fn check(files: &[Text]) -> Vec<String> {
    let root = workspace::root();
    let exists = |path: &str| {
        let is_end =
            |file: &Text| file.path.strip_suffix(path).is_some_and(|folder| folder.ends_with('/'));
        root.join(path).is_file() || files.iter().any(is_end)
    };
    let mut findings = Vec::new();
    for file in files {
        for (index, text) in texts(file).iter().enumerate() {
            let place = format!("{}:{}", file.path, index + 1);
            for path in paths(text).into_iter().filter(|path| !exists(path)) {
                findings.push(format!("{place}: no file `{path}`"));
            }
            for banned in BANNED.iter().filter(|banned| text.contains(**banned)) {
                findings.push(format!("{place}: `{banned}` is not in this repository"));
            }
        }
    }
    findings
}

/// Returns what each line says: its comment, or all of it in a page.
fn texts(file: &Text) -> Vec<String> {
    if file.has_extension("rs") {
        return lexer::lines(&file.content).into_iter().map(|line| line.comment).collect();
    }
    let marker = if file.has_extension("md") {
        ""
    } else if file.has_extension("proto") {
        "//"
    } else {
        "#"
    };
    let text = |line: &str| line.split_once(marker).map_or("", |(_, text)| text).to_owned();
    file.content.lines().map(text).collect()
}

/// Returns the paths of pages and sources that a text names.
fn paths(text: &str) -> Vec<String> {
    let is_path = |character: char| character.is_alphanumeric() || "/-_.{,}".contains(character);
    let words = text.split(|character: char| !is_path(character));
    words
        .map(|word| word.trim_end_matches(['.', ',']))
        .filter(|word| has_extension(word, "md") || has_extension(word, "rs"))
        // The rest of a URL, and relative links, which `links` checks.
        .filter(|word| !word.starts_with("//") && !word.starts_with('.'))
        .flat_map(expand)
        .collect()
}

/// Returns the paths that braces stand for.
fn expand(path: &str) -> Vec<String> {
    let parts = path.split_once('{').and_then(|(before, rest)| {
        let (names, after) = rest.split_once('}')?;
        Some(names.split(',').map(|name| format!("{before}{name}{after}")).collect())
    });
    parts.unwrap_or_else(|| vec![path.to_owned()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_one(path: &str, content: &str) -> Vec<String> {
        check(&[Text { path: path.to_owned(), content: content.to_owned() }])
    }

    #[test]
    fn files_are_found_by_their_path_or_its_end() {
        let text = "// See `docs/internals/glossary.md`, a/b.rs, and b.rs.";
        assert_eq!(check_one("crates/a/b.rs", text), [""; 0]);
        assert_eq!(check_one("crates/a/b.rs", "// See docs/no-such-page.md.").len(), 1);
        assert_eq!(check_one("crates/a/b.rs", "// See `c/b.rs`.").len(), 1);
        assert_eq!(check_one("crates/a/Cargo.toml", "a = 1 # docs/no-such-page.md").len(), 1);
        assert_eq!(check_one("docs/a.md", "See `c/b.rs`.").len(), 1);
    }

    #[test]
    fn code_and_other_peoples_files_are_not_references() {
        assert_eq!(check_one("a.rs", r#"f("no/such.rs"); // https://a.b/c.md"#), [""; 0]);
    }

    #[test]
    fn braces_name_several_files() {
        assert_eq!(paths("`a/{b,c}.rs`"), ["a/b.rs", "a/c.rs"]);
    }

    #[test]
    fn places_outside_the_repository_are_refused() {
        assert_eq!(check_one("a.rs", "// By spec/errors, design §3.").len(), 2);
    }
}
