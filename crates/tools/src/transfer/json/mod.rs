//! Reads a JSON object as a stream, with comments and final commas.
//!
//! The library reads only the strings and checks the numbers. On a whole file it would turn `1.10`
//! into `1.1`, and it tells no line for an entry that is valid JSON.

mod dump;

use std::io::{self, BufRead, Read as _};

use serde::de::IgnoredAny;

use super::entries::{Collector, Subtree};
use super::input::ENCODING;
use super::{DEPTH_MAX, LOOKS_LIKE_DUMP, TOO_DEEP, at_line};
pub(super) use dump::{Origin, read as read_dump};

pub(super) fn read(input: impl BufRead, entries: &mut Collector) -> io::Result<()> {
    let mut reader = Reader { input, entries, line: 1 };
    if reader.token()? == Some(b'[') {
        return Err(at_line(reader.line, LOOKS_LIKE_DUMP));
    }
    reader.object(None, 0)?;
    reader.end()
}

struct Reader<'a, R> {
    input: R,
    entries: &'a mut Collector,
    line: usize,
}

impl<R: BufRead> Reader<'_, R> {
    fn object(&mut self, parent: Option<&[u8]>, depth: usize) -> io::Result<()> {
        self.take(b'{', "an object of names and values")?;
        let mut values = Vec::new();
        while self.has_next(b'}', values.is_empty())? {
            let line = self.line;
            let word = self.name()?;
            let name = self.entries.join(parent, word.as_bytes(), line)?;
            values.push(self.value(&name, line, depth)?);
        }
        self.entries.end_mapping(&mut values);
        if parent.is_none() { self.entries.refuse_dump(&values) } else { Ok(()) }
    }

    fn end(&mut self) -> io::Result<()> {
        match self.token()? {
            None => Ok(()),
            Some(_) => Err(self.expected("the end of the file")),
        }
    }

    fn value(&mut self, name: &[u8], line: usize, depth: usize) -> io::Result<Subtree> {
        let start = self.entries.all.len();
        match self.token()? {
            Some(b'{' | b'[') if depth == DEPTH_MAX => return Err(at_line(self.line, TOO_DEEP)),
            Some(b'{') => self.object(Some(name), depth + 1)?,
            Some(b'[') => {
                self.input.consume(1);
                let mut index = 0;
                while self.has_next(b']', index == 0)? {
                    let item = self.entries.item(name, index, self.line)?;
                    self.value(&item, self.line, depth + 1)?;
                    index += 1;
                }
            }
            _ => {
                let value = self.scalar()?;
                self.entries.add_text(name, &value, line)?;
            }
        }
        self.entries.end_value(name, start, line)
    }

    /// Moves to the next element of an object or a list, or past the bracket `end`.
    fn has_next(&mut self, end: u8, is_first: bool) -> io::Result<bool> {
        if !is_first && self.token()? != Some(end) {
            self.take(b',', "a comma or a closing bracket")?;
        }
        let has_ended = self.token()? == Some(end);
        self.input.consume(usize::from(has_ended));
        Ok(!has_ended)
    }

    fn name(&mut self) -> io::Result<String> {
        let name = self.string()?;
        self.take(b':', "a colon")?;
        Ok(name)
    }

    fn scalar(&mut self) -> io::Result<String> {
        if self.token()? == Some(b'"') { self.string() } else { self.literal() }
    }

    fn string(&mut self) -> io::Result<String> {
        self.take(b'"', "a name in double quotes")?;
        let mut text = vec![b'"'];
        let mut rest = self.input.by_ref().take(self.entries.text_bytes_max() as u64);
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
        let cause = match self.peek() {
            Ok(Some(0)) => ENCODING.to_owned(),
            Ok(None) => format!("expected {what}, but the file ends"),
            _ => format!("expected {what}"),
        };
        at_line(self.line, cause)
    }
}
