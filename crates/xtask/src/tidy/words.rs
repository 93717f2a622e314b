//! Words that the project does not use, in comments, identifiers and prose. `docs/internals/glossary.md` has the table.
//!
//! Strings are exempt, since they contain texts of etcd, and so are code spans in prose: the code that
//! they quote is checked where it is.

use std::collections::HashMap;

use super::{Text, lexer};

const GLOSSARY: &str = "docs/internals/glossary.md";
/// The heading of the table: words to avoid in the first column, what to say in the second.
const HEADING: &str = "## Words to avoid";

/// One row of the table.
struct Row<'a> {
    avoid: Vec<&'a str>,
    say: &'a str,
}

/// Returns where the files use one of the words.
pub(super) fn check(files: &[Text]) -> Vec<String> {
    let glossary = files.iter().find(|file| file.path == GLOSSARY);
    let rows = glossary.map_or_default(|glossary| table(&glossary.content));
    if rows.is_empty() {
        return vec![format!("{GLOSSARY}: no table below `{HEADING}`")];
    }
    let others = files.iter().filter(|file| file.path != GLOSSARY);
    others.flat_map(|file| check_file(file, &rows)).collect()
}

fn check_file(file: &Text, rows: &[Row<'_>]) -> Vec<String> {
    let lines = if file.has_extension("rs") {
        let lines = lexer::lines(&file.content).into_iter();
        lines.map(|line| format!("{} {}", line.code, line.comment)).collect()
    } else if file.has_extension("md") {
        prose(&file.content)
    } else {
        return Vec::new();
    };
    let mut by_word = HashMap::new();
    for row in rows {
        by_word.extend(row.avoid.iter().map(|word| (*word, row)));
    }
    let mut findings = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        for word in words(line) {
            if let Some(row) = by_word.get(word.as_str()) {
                let place = format!("{}:{}", file.path, index + 1);
                findings.push(format!("{place}: `{word}`: say {}", row.say));
            }
        }
    }
    findings
}

fn table(glossary: &str) -> Vec<Row<'_>> {
    let section = glossary.split_once(HEADING).map_or("", |(_, section)| section);
    let rows = section.lines().skip_while(|line| !line.starts_with('|'));
    // The first two lines are the head.
    let rows = rows.take_while(|line| line.starts_with('|')).skip(2);
    rows.filter_map(|row| {
        let mut cells = row.trim_matches('|').split('|').map(str::trim);
        Some(Row { avoid: cells.next()?.split(", ").collect(), say: cells.next()? })
    })
    .collect()
}

/// Returns the lines of a page without code.
fn prose(content: &str) -> Vec<String> {
    let mut fenced = false;
    let mut lines = Vec::new();
    for line in content.lines() {
        let is_fence = line.trim_start().starts_with("```");
        fenced ^= is_fence;
        let is_code = fenced || is_fence || line.starts_with("    ");
        let text = if is_code { "" } else { line };
        // Every second piece is between backticks.
        lines.push(text.split('`').step_by(2).collect::<Vec<_>>().join(" "));
    }
    lines
}

/// Returns the words of a text in lower case, those within identifiers too.
fn words(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    for part in text.split(|character: char| !character.is_alphabetic()) {
        let mut word = String::new();
        for character in part.chars() {
            // `MaxTerm` is two words, `TTL` is one.
            if character.is_uppercase() && word.ends_with(char::is_lowercase) {
                words.push(std::mem::take(&mut word).to_lowercase());
            }
            word.push(character);
        }
        words.push(word.to_lowercase());
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "## Words to avoid\n\nText.\n\n| avoid | say |\n|---|---|\n| crowd, crowds | connections |\n| anew | again |\n\n| other | table |\n";

    fn text(path: &str, content: &str) -> Text {
        Text { path: path.to_owned(), content: content.to_owned() }
    }

    fn check_one(path: &str, content: &str) -> Vec<String> {
        check(&[text(GLOSSARY, TABLE), text(path, content)])
    }

    #[test]
    fn comments_and_identifiers_are_checked() {
        let found = check_one("lib.rs", "fn f() {}\n// Begins Anew.\n");
        assert_eq!(found, ["lib.rs:2: `anew`: say again"]);
        assert_eq!(check_one("lib.rs", "struct MyCrowd;").len(), 1);
        assert_eq!(check_one("lib.rs", "const CROWDS_MAX: u8 = 1;").len(), 1);
    }

    #[test]
    fn strings_and_other_words_are_not() {
        assert_eq!(check_one("lib.rs", r#"f("anew"); // crowded other"#), [""; 0]);
    }

    #[test]
    fn prose_is_checked_without_its_code() {
        let content = "```\nanew\n```\n    anew\n`anew` and anew\n";
        assert_eq!(check_one("README.md", content), ["README.md:5: `anew`: say again"]);
    }

    #[test]
    fn the_table_is_needed() {
        assert_eq!(check(&[text(GLOSSARY, "# Glossary\n")]).len(), 1);
    }
}
