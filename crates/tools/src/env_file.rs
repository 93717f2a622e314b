//! A member's file of variables, such as `/etc/default/quorate`, as systemd's `EnvironmentFile=`
//! reads it: with quotes and backslashes, and without expansion of `$NAME`.

use std::ops::Range;
use std::str::Chars;

use crate::go::push;
use crate::wording::shell_word;

/// One `NAME=value`.
#[derive(Debug)]
pub struct Assignment {
    /// All before the `=`, so it includes a shell's `export`.
    pub name: String,
    pub value: String,
    /// The bytes of its lines in the file.
    lines: Range<usize>,
}

/// Returns the assignments in order. The last one of a name counts.
pub fn assignments(text: &str) -> Vec<Assignment> {
    let (mut found, mut start) = (Vec::new(), 0);
    while let Some(line) = text[start..].split_inclusive('\n').next() {
        let is_comment = line.trim_start().starts_with(['#', ';']);
        let Some((name, _)) = line.split_once('=').filter(|_| !is_comment) else {
            start += line.len();
            continue;
        };
        let mut rest = text[start + name.len() + 1..].chars();
        let value = read_value(&mut rest);
        let end = text.len() - rest.as_str().len();
        found.push(Assignment { name: name.trim().to_owned(), value, lines: start..end });
        start = end;
    }
    found
}

/// Returns `text` with `variables` at its end, in place of their earlier assignments.
pub fn with(text: &str, variables: &[(&str, &str)]) -> String {
    let mut edited = text.to_owned();
    for old in assignments(text).into_iter().rev() {
        if variables.iter().any(|(name, _)| *name == old.name) {
            edited.replace_range(old.lines, "");
        }
    }
    if !edited.is_empty() && !edited.ends_with('\n') {
        edited.push('\n');
    }
    for (name, value) in variables {
        push(&mut edited, format_args!("{name}={}\n", shell_word(value)));
    }
    edited
}

/// Consumes a value and the end of its last line.
fn read_value(rest: &mut Chars<'_>) -> String {
    let mut value = String::new();
    // After the first plain letter, quotes are letters too.
    let mut is_plain = false;
    // The length without the blanks at the end.
    let mut kept = 0;
    while let Some(letter) = rest.next().filter(|letter| *letter != '\n') {
        match letter {
            ' ' | '\t' | '\r' => {
                value.extend(is_plain.then_some(letter));
                continue;
            }
            '"' | '\'' if !is_plain => read_quoted(rest, letter, &mut value),
            '\\' => value.extend(rest.next().filter(|escaped| *escaped != '\n')),
            _ => {
                is_plain = true;
                value.push(letter);
            }
        }
        kept = value.len();
    }
    value.truncate(kept);
    value
}

fn read_quoted(rest: &mut Chars<'_>, quote: char, value: &mut String) {
    while let Some(letter) = rest.next().filter(|letter| *letter != quote) {
        if (quote, letter) != ('"', '\\') {
            value.push(letter);
            continue;
        }
        match rest.next() {
            Some('\n') | None => {}
            Some(escaped @ ('"' | '\\' | '`' | '$')) => value.push(escaped),
            Some(other) => value.extend(['\\', other]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_quotes_and_continued_lines() {
        let text = "# A=0\n;A=0\nword\n A = a b \r\nB=\"x\\\"\nC=y\"\nD='$a\\'\nE=1,\\\n2\nF=a'b";
        let found: Vec<_> =
            assignments(text).iter().map(|it| format!("{}:{}", it.name, it.value)).collect();
        assert_eq!(found, ["A:a b", "B:x\"\nC=y", "D:$a\\", "E:1,2", "F:a'b"]);
    }

    #[test]
    fn an_edit_replaces_all_assignments_of_its_names_and_keeps_the_rest() {
        let edited = with("#A=0\nA=1,\\\n2\nAB=3\nA=4\nB='\nA=5'", &[("A", "m=it's")]);
        assert_eq!(edited, "#A=0\nAB=3\nB='\nA=5'\nA='m=it'\\''s'\n");
        assert_eq!(assignments(&edited)[2].value, "m=it's");
    }
}
