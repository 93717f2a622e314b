//! Feeds the YAML parser, and bounds what the parser reads between two events.
//!
//! A collection in brackets may turn out to be a name, as in `[a, b]: c`. So the parser keeps all
//! its tokens until the closing bracket, at about 100 bytes each.

use std::collections::VecDeque;
use std::io;

use crate::transfer::at_line;
use crate::transfer::input::Lines;

/// The length of a collection in brackets.
pub(super) const FLOW_LETTERS_MAX: usize = 512 << 10;

pub(super) struct Source<'a> {
    lines: Lines<'a>,
    letters_max: usize,
    /// From the end of the last event to the end of the current line.
    pending: VecDeque<char>,
    /// The letters before `pending`, and the letters of `pending` that the parser has read.
    released: usize,
    read: usize,
    /// The indentation of the last line.
    indent: usize,
    /// Where the last line ends that may begin a block of text.
    block_start: usize,
    /// Why the input has ended early. The parser takes that for the end of the file.
    error: Option<io::Error>,
}

impl<'a> Source<'a> {
    pub(super) fn new(lines: Lines<'a>, letters_max: usize) -> Self {
        let letters_max = letters_max.max(FLOW_LETTERS_MAX);
        Self {
            lines,
            letters_max,
            pending: VecDeque::new(),
            released: 0,
            read: 0,
            indent: 0,
            block_start: 0,
            error: None,
        }
    }

    pub(super) fn letter(&mut self) -> Option<char> {
        if self.error.is_none() {
            self.error = self.fill().err();
        }
        let letter = *self.pending.get(self.read).filter(|_| self.error.is_none())?;
        self.read += 1;
        Some(letter)
    }

    /// Records that an event has ended at letter number `end` of the file.
    pub(super) fn release(&mut self, end: usize) {
        let count = end.saturating_sub(self.released).min(self.read);
        self.pending.drain(..count);
        self.released += count;
        self.read -= count;
    }

    /// Returns the reader's result, with the cause that the parser cannot know.
    pub(super) fn finish(self, result: io::Result<()>) -> io::Result<()> {
        let is_at_template = self.pending.iter().collect::<String>().contains("{{");
        match (self.error, result) {
            (Some(error), _) => Err(error),
            (None, Err(error)) if is_at_template => Err(io::Error::other(format!(
                "{error}; `{{{{` looks like a template, which has to be rendered first"
            ))),
            (None, result) => result,
        }
    }

    fn fill(&mut self) -> io::Result<()> {
        if self.read == FLOW_LETTERS_MAX && self.is_in_brackets() {
            let cause = "more than 512 KiB are in one pair of brackets; indent them, or use JSON";
            return Err(at_line(self.lines.number, cause));
        }
        if self.read > self.letters_max {
            let cause = "the value is too large; look for a missing quote before this line";
            return Err(at_line(self.lines.number, cause));
        }
        if self.read == self.pending.len() {
            let line = self.lines.read()?.unwrap_or_default();
            self.push(&line);
        }
        Ok(())
    }

    /// People put a closing bracket in the column of its key. Other parsers accept that, and this
    /// one needs the bracket indented. Only in a block of text would more spaces change a value,
    /// and the parser has not left a block before it has released the block's first line.
    fn push(&mut self, line: &str) {
        let text = line.trim_start_matches(' ');
        if text.starts_with([']', '}']) && self.block_start <= self.released {
            self.pending.extend(std::iter::repeat_n(' ', self.indent + 1));
        }
        self.pending.extend(line.chars());
        if !text.trim().is_empty() {
            self.indent = line.len() - text.len();
        }
        if text.split_whitespace().any(|word| word.len() <= 3 && word.starts_with(['|', '>'])) {
            self.block_start = self.released + self.pending.len();
        }
    }

    fn is_in_brackets(&self) -> bool {
        let mut letters = self.pending.iter().copied();
        loop {
            let end: &[char] = match letters.next() {
                Some(' ' | '\t' | '\n' | '-' | '?' | ':' | ',') => continue,
                Some('#' | '%') => &['\n'],
                Some('&' | '!') => &[' ', '\n'],
                other => return matches!(other, Some('[' | '{')),
            };
            letters.find(|letter| end.contains(letter));
        }
    }
}
