//! The names and values of a file. Names are in memory, and values in a temporary file once they are many.

use std::io::{self, BufReader, BufWriter, Read as _, Write as _};

use bytes::Bytes;
use tempfile::SpooledTempFile;

use super::at_line;
use crate::inspect::name::Name;
use crate::progress::Line;
use crate::text::counted;

const VALUE_MEMORY_BYTES: usize = 8 << 20;
const PROGRESS_STEP: usize = 10_000;

pub(crate) struct Entry {
    pub(crate) name: Box<[u8]>,
    pub(super) value_bytes: usize,
    offset: usize,
    line: usize,
}

/// Takes entries in any order.
pub(super) struct Collector {
    pub(super) bytes_max: usize,
    entries: Vec<Entry>,
    values: BufWriter<SpooledTempFile>,
    written: usize,
    progress: Line,
}

/// Invariant: the names ascend.
pub(crate) struct Entries {
    pub(crate) all: Vec<Entry>,
    values: BufReader<SpooledTempFile>,
    position: usize,
}

impl Collector {
    pub(super) fn new(bytes_max: usize) -> Self {
        let values = BufWriter::new(SpooledTempFile::new(VALUE_MEMORY_BYTES));
        Self { bytes_max, entries: Vec::new(), values, written: 0, progress: Line::new() }
    }

    /// Adds the strings of a file.
    pub(super) fn add_text(&mut self, name: &str, value: &str, line: usize) -> io::Result<()> {
        let decode = |text| service::text::decode(text).map_err(|cause| at_line(line, cause));
        self.add(&decode(name)?, &decode(value)?, line).map_err(|error| at_line(line, error))
    }

    pub(super) fn add(&mut self, name: &[u8], value: &[u8], line: usize) -> io::Result<()> {
        if name.len() + value.len() > self.bytes_max {
            return Err(io::Error::other(self.too_large()));
        }
        self.values.write_all(value).map_err(|error| no_space(&error))?;
        self.entries.push(Entry {
            name: name.into(),
            value_bytes: value.len(),
            offset: self.written,
            line,
        });
        self.written += value.len();
        if self.entries.len().is_multiple_of(PROGRESS_STEP) {
            self.progress.show(format!("read {}", counted(self.entries.len() as u64, "key")));
        }
        Ok(())
    }

    pub(super) fn too_large(&self) -> String {
        format!(
            "the value is too large for a request of {} bytes; raise --max-request-bytes of the members and of this command",
            self.bytes_max
        )
    }

    pub(super) fn finish(mut self) -> io::Result<Entries> {
        self.entries
            .sort_unstable_by(|one, other| (&one.name, one.line).cmp(&(&other.name, other.line)));
        if let Some([first, second]) =
            self.entries.windows(2).find(|pair| pair[0].name == pair[1].name)
        {
            let name = Name::of(&first.name).text();
            return Err(at_line(second.line, format!("\"{name}\" is also in line {}", first.line)));
        }
        let values = self.values.into_inner().map_err(|error| no_space(error.error()))?;
        Ok(Entries { all: self.entries, values: BufReader::new(values), position: self.written })
    }
}

impl Entries {
    pub(crate) fn value(&mut self, index: usize) -> io::Result<Bytes> {
        let Entry { offset, value_bytes, .. } = self.all[index];
        let mut value = vec![0; value_bytes];
        self.values.seek_relative(offset.wrapping_sub(self.position).cast_signed() as i64)?;
        self.values.read_exact(&mut value)?;
        self.position = offset + value_bytes;
        Ok(value.into())
    }
}

fn no_space(error: &io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot write a temporary file: {error}; set TMPDIR to a folder with space for all values"
    ))
}
