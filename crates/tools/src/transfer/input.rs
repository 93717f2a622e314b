//! A file as a stream of UTF-8, however it was saved.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use super::{STANDARD, at_line};

pub(super) const ENCODING: &str =
    "this is neither UTF-8, nor UTF-16 with a byte order mark; save the file as UTF-8";

pub(super) fn open(path: &Path) -> io::Result<impl BufRead> {
    let input: Box<dyn Read> = if path == Path::new(STANDARD) {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    };
    Ok(BufReader::with_capacity(1 << 16, text::file::stream(input)))
}

pub(super) struct Lines<'a> {
    input: &'a mut dyn BufRead,
    bytes_max: usize,
    /// Of the line that was read last.
    pub(super) number: usize,
}

impl<'a> Lines<'a> {
    pub(super) fn new(input: &'a mut dyn BufRead, bytes_max: usize) -> Self {
        Self { input, bytes_max, number: 0 }
    }

    /// Returns the next line, with `\n` for any kind of line break.
    pub(super) fn read(&mut self) -> io::Result<Option<String>> {
        let line = self.read_bytes()?;
        self.text_of(line)
    }

    /// Like [`Self::read`], but a comment, which begins with one of `marks`, may have any encoding.
    pub(super) fn read_statement(&mut self, marks: &[u8]) -> io::Result<Option<String>> {
        let line = self.read_bytes()?;
        // Files that were joined by `cat` each bring a byte order mark.
        let line = line.strip_prefix("\u{feff}".as_bytes()).map(<[u8]>::to_vec).unwrap_or(line);
        if line.trim_ascii_start().first().is_some_and(|first| marks.contains(first)) {
            return Ok(Some(String::from_utf8_lossy(&line).into_owned()));
        }
        self.text_of(line)
    }

    fn read_bytes(&mut self) -> io::Result<Vec<u8>> {
        self.number += 1;
        let mut line: Vec<u8> = Vec::new();
        loop {
            let buffer = self.input.fill_buf()?;
            let end = buffer.iter().position(|byte| matches!(byte, b'\r' | b'\n'));
            let taken = end.map_or(buffer.len(), |end| end + 1);
            line.extend_from_slice(&buffer[..taken]);
            self.input.consume(taken);
            if line.len() > self.bytes_max {
                let cause = "the line is too long for one value; break it up, or raise \
                             --max-request-bytes of the members and of this command";
                return Err(at_line(self.number, cause));
            }
            if end.is_some() || taken == 0 {
                break;
            }
        }
        if line.pop_if(|last| *last == b'\r').is_some() {
            line.push(b'\n');
            let is_pair = self.input.fill_buf()?.starts_with(b"\n");
            self.input.consume(usize::from(is_pair));
        }
        Ok(line)
    }

    fn text_of(&self, line: Vec<u8>) -> io::Result<Option<String>> {
        match String::from_utf8(line) {
            Ok(line) if line.is_empty() => Ok(None),
            // The YAML parser would take a zero byte for the end of the file.
            Ok(line) if !line.contains('\0') => Ok(Some(line)),
            _ => Err(at_line(self.number, ENCODING)),
        }
    }
}
