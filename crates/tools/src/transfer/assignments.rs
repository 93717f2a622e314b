//! Files of `NAME=value`: `.env` as Docker Compose reads it, and `.properties` as Java does.
//!
//! An error never quotes a line, which may have a password.

use std::io::{self, BufRead};

use super::at_line;
use super::entries::Collector;
use super::input::Lines;
use super::notes::Note;

/// The white space of a `.properties` file.
const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

pub(super) fn read_env(input: &mut dyn BufRead, entries: &mut Collector) -> io::Result<()> {
    let mut lines = Lines::new(input, entries.text_bytes_max());
    while let Some(text) = lines.read_statement(b"#")? {
        let line = lines.number;
        let text = text.trim_start();
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        // Compose takes the value of a bare name from its own environment.
        let bare = text.trim_end();
        if bare.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
            // The word may be the rest of a secret, so the note has only its line.
            entries.notes.add(Note::BareName, b"NAME", line);
            entries.skipped.insert(bare.into());
            continue;
        }
        let (name, rest) = text.split_once(['=', ':']).unwrap_or_default();
        let words: Vec<&str> = name.split_whitespace().collect();
        let (["export", name] | [name]) = words[..] else {
            return Err(at_line(line, "expected NAME=value; put several lines in quotes"));
        };
        let first = rest.trim_start().chars().next();
        let value = if let Some(quote @ ('"' | '\'')) = first {
            unquote(&rest.trim_start()[1..], quote, &mut lines, entries.bytes_max)?
        } else {
            let comment = [" #", "\t#"].into_iter().filter_map(|mark| rest.find(mark)).min();
            rest[..comment.unwrap_or(rest.len())].trim().to_owned()
        };
        if first != Some('\'') && value.contains('$') {
            entries.notes.add(Note::Variable, name.as_bytes(), line);
        }
        entries.add(name.as_bytes(), value.as_bytes(), line)?;
    }
    Ok(())
}

/// Reads from `start`, which follows an opening quote, up to the closing quote in any line.
fn unquote(
    start: &str,
    quote: char,
    lines: &mut Lines<'_>,
    bytes_max: usize,
) -> io::Result<String> {
    let first_line = lines.number;
    let mut text = start.to_owned();
    let mut value = String::new();
    while value.len() <= bytes_max {
        let mut letters = text.chars();
        while let Some(letter) = letters.next() {
            if letter == quote {
                return match letters.as_str().trim().chars().next() {
                    None | Some('#') => Ok(value),
                    _ => Err(at_line(lines.number, "text follows a closing quote; escape it")),
                };
            }
            if letter != '\\' {
                value.push(letter);
                continue;
            }
            match (quote, letters.next().unwrap_or('\n')) {
                ('"', 'n') => value.push('\n'),
                ('"', 'r') => value.push('\r'),
                ('"', 't') => value.push('\t'),
                ('"', escaped @ ('"' | '\\' | '$')) | ('\'', escaped @ '\'') => value.push(escaped),
                (_, other) => value.extend(['\\', other]),
            }
        }
        let Some(next) = lines.read()? else { break };
        text = next;
    }
    Err(at_line(first_line, "this value has no closing quote, or is too large"))
}

pub(super) fn read_properties(input: &mut dyn BufRead, entries: &mut Collector) -> io::Result<()> {
    let content = |text: &str| text.trim_start_matches(BLANKS).trim_end_matches('\n').to_owned();
    let continues = |text: &str| text.bytes().rev().take_while(|it| *it == b'\\').count() % 2 == 1;
    let mut lines = Lines::new(input, entries.text_bytes_max());
    while let Some(text) = lines.read_statement(b"#!")? {
        let line = lines.number;
        // Spring's separator.
        if matches!(text.trim_end(), "#---" | "!---") {
            entries.begin_document();
        }
        let mut part = content(&text);
        if part.is_empty() || part.starts_with(['#', '!']) {
            continue;
        }
        let mut text = part.clone();
        while continues(&part) {
            if text.len() > entries.text_bytes_max() {
                return Err(at_line(line, entries.too_large()));
            }
            text.pop();
            part = content(&lines.read()?.unwrap_or_default());
            text.push_str(&part);
        }
        let (name, rest) = text.split_at(name_end(&text));
        let rest = rest.trim_start_matches(BLANKS);
        let value = rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(BLANKS);
        let (Some(name), Some(value)) = (unescape(name), unescape(value)) else {
            return Err(at_line(line, r"what follows \u is no character; write a backslash as \\"));
        };
        entries.add(name.as_bytes(), value.as_bytes(), line)?;
    }
    Ok(())
}

fn name_end(text: &str) -> usize {
    let mut letters = text.char_indices();
    while let Some((index, letter)) = letters.next() {
        if letter == '\\' {
            letters.next();
        } else if matches!(letter, '=' | ':') || BLANKS.contains(&letter) {
            return index;
        }
    }
    text.len()
}

fn unescape(text: &str) -> Option<String> {
    // An escape is a unit of UTF-16, so an emoji takes two.
    let mut units: Vec<u16> = Vec::new();
    let mut letters = text.chars();
    while let Some(mut letter) = letters.next() {
        if letter == '\\' {
            letter = match letters.next()? {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'f' => '\x0c',
                'u' => {
                    let (digits, rest) = letters.as_str().split_at_checked(4)?;
                    units.push(u16::from_str_radix(digits, 16).ok()?);
                    letters = rest.chars();
                    continue;
                }
                other => other,
            };
        }
        units.extend_from_slice(letter.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).ok()
}
