//! Reads a JSON object as a stream, with comments and final commas.
//!
//! The library reads only the strings and checks the numbers. On a whole file it would turn `1.10` into `1.1`, and it tells no
//! line for an entry that is valid JSON.

use std::io::{self, BufRead, Read as _};

use serde::de::IgnoredAny;

use super::entries::Collector;
use super::{DEPTH_MAX, LIST, TOO_DEEP, at_line};

/// The longest escape of one byte.
const ESCAPE_BYTES: usize = 6;

pub(super) fn read(input: impl BufRead, entries: &mut Collector) -> io::Result<()> {
    let mut reader = Reader { input, entries, line: 1 };
    reader.object("", 0)?;
    match reader.token()? {
        None => Ok(()),
        Some(_) => Err(reader.expected("the end of the file")),
    }
}

struct Reader<'a, R> {
    input: R,
    entries: &'a mut Collector,
    line: usize,
}

impl<R: BufRead> Reader<'_, R> {
    fn object(&mut self, folder: &str, depth: usize) -> io::Result<()> {
        self.take(b'{', "an object of names and values")?;
        while self.token()? != Some(b'}') {
            let line = self.line;
            let name = format!("{folder}{}", self.string()?);
            self.take(b':', "a colon")?;
            match self.token()? {
                Some(b'[') => return Err(at_line(self.line, LIST)),
                Some(b'{') if depth == DEPTH_MAX => return Err(at_line(self.line, TOO_DEEP)),
                Some(b'{') => self.object(&(name + "/"), depth + 1)?,
                first => {
                    let value = if first == Some(b'"') { self.string()? } else { self.literal()? };
                    self.entries.add_text(&name, &value, line)?;
                }
            }
            if self.token()? != Some(b'}') {
                self.take(b',', "a comma or a closing brace")?;
            }
        }
        self.input.consume(1);
        Ok(())
    }

    fn string(&mut self) -> io::Result<String> {
        self.take(b'"', "a name in double quotes")?;
        let mut text = vec![b'"'];
        let mut rest =
            self.input.by_ref().take(self.entries.bytes_max.saturating_mul(ESCAPE_BYTES) as u64);
        while rest.read_until(b'"', &mut text)? > 0 {
            let backslashes = text.iter().rev().skip(1).take_while(|byte| **byte == b'\\').count();
            if backslashes % 2 == 0 {
                break;
            }
        }
        if rest.limit() == 0 {
            return Err(at_line(self.line, self.entries.too_large()));
        }
        let text = str::from_utf8(&text)
            .map_err(|_bytes| at_line(self.line, "this is no UTF-8; save the file as UTF-8"))?;
        serde_json::from_str(text).map_err(|error| {
            at_line(self.line, error.to_string().split(" at line ").next().unwrap_or_default())
        })
    }

    /// Returns a number, `true`, `false` or `null` as it is written.
    fn literal(&mut self) -> io::Result<String> {
        let mut text = String::new();
        while let Some(byte) =
            self.peek()?.filter(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte))
            && text.len() <= self.entries.bytes_max
        {
            text.push(char::from(byte));
            self.input.consume(1);
        }
        match serde_json::from_str(&text) {
            Ok(IgnoredAny) => Ok(text),
            Err(_) => Err(self.expected("a number, or a value in double quotes")),
        }
    }

    fn take(&mut self, byte: u8, what: &str) -> io::Result<()> {
        if self.token()? != Some(byte) {
            return Err(self.expected(what));
        }
        self.input.consume(1);
        Ok(())
    }

    /// Skips white space and comments, and returns the next byte without taking it.
    fn token(&mut self) -> io::Result<Option<u8>> {
        loop {
            match self.peek()? {
                Some(b'/' | b'#') => self.comment()?,
                Some(byte) if byte.is_ascii_whitespace() => drop(self.next()?),
                other => return Ok(other),
            }
        }
    }

    fn comment(&mut self) -> io::Result<()> {
        if self.next()? == Some(b'#') || self.peek()? == Some(b'/') {
            while self.next()?.is_some_and(|byte| !b"\r\n".contains(&byte)) {}
            return Ok(());
        }
        let line = self.line;
        if self.next()? != Some(b'*') {
            return Err(at_line(line, "expected double quotes around a text with a slash"));
        }
        while let Some(byte) = self.next()? {
            if byte == b'*' && self.peek()? == Some(b'/') {
                self.input.consume(1);
                return Ok(());
            }
        }
        Err(at_line(line, "this comment has no end"))
    }

    fn peek(&mut self) -> io::Result<Option<u8>> {
        Ok(self.input.fill_buf()?.first().copied())
    }

    fn next(&mut self) -> io::Result<Option<u8>> {
        let byte = self.peek()?;
        self.input.consume(usize::from(byte.is_some()));
        self.line += usize::from(byte == Some(b'\n'));
        Ok(byte)
    }

    fn expected(&mut self, what: &str) -> io::Error {
        let end = if matches!(self.peek(), Ok(None)) { ", but the file ends" } else { "" };
        at_line(self.line, format!("expected {what}{end}"))
    }
}
