//! Finds audit lines in files as members, rotations and journals leave them.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read as _};
use std::path::Path;

use flate2::bufread::MultiGzDecoder;
use jiff::Timestamp;
use process::logging::io_text;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use super::runs::Runs;

/// More than the longest line of a member, whose 256 KiB of keys may all need escapes.
const LINE_BYTES_MAX: usize = 4 << 20;
/// A member cuts its name at 1,024 bytes.
const NAMES_BYTES_MAX: usize = 2048;

/// The fields of `docs/reference/audit.md` that are checked.
#[derive(Debug, Deserialize)]
pub(super) struct Line {
    #[serde(deserialize_with = "time")]
    pub(super) time: Timestamp,
    pub(super) member: String,
    pub(super) method: String,
    /// Empty in the lines of 0.10.0, whose sequence number is 0.
    #[serde(default)]
    pub(super) run: String,
    #[serde(default)]
    pub(super) sequence: u64,
    #[serde(default)]
    pub(super) revision: u64,
    #[serde(default, rename = "changed")]
    pub(super) has_changed: bool,
}

/// Adds the lines of a file, of the files in a folder, or of standard input.
pub(super) fn read(path: &Path, runs: &mut Runs) -> Result<(), String> {
    let failed = |path: &Path, error: io::Error| {
        format!("cannot read {}: {}", path.display(), io_text(&error))
    };
    let other_lines_before = runs.other_lines;
    let mut found = 0;
    if path.is_dir() {
        for entry in fs::read_dir(path).map_err(|error| failed(path, error))? {
            let file = entry.map_err(|error| failed(path, error))?.path();
            if file.is_file() {
                found += read_file(&file, runs).map_err(|error| failed(&file, error))?;
            }
        }
    } else {
        found = read_file(path, runs).map_err(|error| failed(path, error))?;
    }
    // logrotate leaves an empty file until the next line, and may compress that file too.
    let is_empty_file = path.is_file() && runs.other_lines == other_lines_before;
    if found == 0 && !is_empty_file {
        return Err(format!(
            "{} has no audit line; name what --audit-log wrote, or unwrap the lines \
             (docs/guides/audit-verify.md)",
            path.display()
        ));
    }
    Ok(())
}

/// Returns the number of audit lines.
fn read_file(path: &Path, runs: &mut Runs) -> io::Result<u64> {
    let mut input: Box<dyn BufRead> = if path == Path::new("-") {
        Box::new(io::stdin().lock())
    } else {
        Box::new(BufReader::new(File::open(path)?))
    };
    if input.fill_buf()?.starts_with(&[0x1f, 0x8b]) {
        input = Box::new(BufReader::new(MultiGzDecoder::new(input)));
    }
    let mut input = BufReader::new(text::file::stream(input));
    let mut found = 0;
    let mut text = Vec::new();
    while !input.fill_buf()?.is_empty() {
        text.clear();
        (&mut input).take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut text)?;
        if let Some(line) = parse(&text) {
            runs.add(&line).map_err(io::Error::other)?;
            found += 1;
        } else if !text.trim_ascii().is_empty() {
            runs.other_lines += 1;
        }
    }
    Ok(found)
}

/// Skips what precedes the JSON: a prefix of `journalctl` or `kubectl logs`.
fn parse(text: &[u8]) -> Option<Line> {
    let json = &text[text.iter().position(|byte| *byte == b'{')?..];
    let line: Line = serde_json::from_slice(json).ok()?;
    let is_valid = line.member.len() + line.run.len() <= NAMES_BYTES_MAX
        && line.run.is_empty() == (line.sequence == 0)
        && i64::try_from(line.sequence.max(line.revision)).is_ok();
    is_valid.then_some(line)
}

fn time<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
}
