//! The names and values of a file. Names are in memory, and values in a temporary file once they are many.

use std::collections::BTreeSet;
use std::io::{self, BufReader, BufWriter, Read as _, Write as _};
use std::ops::Range;

use bytes::Bytes;
use tempfile::SpooledTempFile;

use super::notes::{Note, Notes};
use super::{Format, LOOKS_LIKE_DUMP, Options, at_line, documents, exclusion};
use crate::inspect::name::Name;
use crate::progress::Line;
use crate::wording::counted;

const OF_V2: &str =
    "this is a response of the v2 API, whose nodes `quorate utl convert --from v2` takes over";
const VALUE_MEMORY_BYTES: usize = 8 << 20;
/// Their names are kept in memory.
const ENTRIES_MAX: usize = 20_000_000;
const PROGRESS_STEP: usize = 10_000;
/// The longest escape of one byte.
const ESCAPE_BYTES: usize = 6;
/// A small file can stand for any amount of names: by aliases of aliases, or by many entries below
/// a name that is longer than usual.
const REPEATED_BYTES_MAX: usize = 64 << 20;
const USUAL_NAME_BYTES: usize = 256;

#[derive(Debug)]
pub struct Entry {
    pub name: Box<[u8]>,
    pub(super) value_bytes: usize,
    offset: usize,
    pub line: usize,
}

/// The entries of one value of a file. Their names begin with the value's name, of `name_bytes`.
///
/// Invariant: there is at least one entry, since an empty mapping or list has one too.
#[derive(Clone)]
pub(super) struct Subtree {
    pub(super) entries: Range<usize>,
    pub(super) name_bytes: usize,
}

/// Takes entries in any order.
pub(super) struct Collector {
    pub(super) bytes_max: usize,
    pub(super) all: Vec<Entry>,
    pub(super) notes: Notes,
    pub(super) skipped: BTreeSet<Vec<u8>>,
    pub(super) has_whole_keys: bool,
    separator: u8,
    is_format_given: bool,
    /// Those that have ended, and have entries.
    documents: Vec<Range<usize>>,
    values: BufWriter<SpooledTempFile>,
    written: usize,
    repeated_bytes: usize,
    progress: Line,
}

/// Invariant: the names ascend.
#[derive(Debug)]
pub struct Entries {
    pub all: Vec<Entry>,
    pub notes: Notes,
    /// The files and folders that were not read.
    skipped: BTreeSet<Vec<u8>>,
    /// Patterns, which also protect keys that have no file.
    excluded: Vec<String>,
    /// Whether the file is a dump of a store.
    has_whole_keys: bool,
    values: BufReader<SpooledTempFile>,
    position: usize,
}

impl Collector {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            bytes_max: options.bytes_max,
            all: Vec::new(),
            notes: Notes::new(options.names_max),
            skipped: BTreeSet::new(),
            has_whole_keys: false,
            separator: options.separator,
            is_format_given: options.is_format_given,
            documents: Vec::new(),
            values: BufWriter::new(SpooledTempFile::new(VALUE_MEMORY_BYTES)),
            written: 0,
            repeated_bytes: 0,
            progress: Line::default(),
        }
    }

    /// Returns how long the largest entry can be in a file.
    pub(super) fn text_bytes_max(&self) -> usize {
        self.bytes_max.saturating_mul(ESCAPE_BYTES)
    }

    pub(super) fn begin_document(&mut self) {
        let start = self.documents.last().map_or(0, |last| last.end);
        if start < self.all.len() {
            self.documents.push(start..self.all.len());
        }
    }

    /// Returns the name of `word` in the mapping or list `parent`, which is `None` at the top.
    pub(super) fn join(
        &mut self,
        parent: Option<&[u8]>,
        word: &[u8],
        line: usize,
    ) -> io::Result<Vec<u8>> {
        let Some(parent) = parent else {
            let word = String::from_utf8_lossy(word);
            let name = text::escape::decode(&word).map_err(|cause| at_line(line, cause))?;
            return Ok(name.into_owned());
        };
        self.repeat(parent.len().saturating_sub(USUAL_NAME_BYTES), line)?;
        Ok([parent, &[self.separator], word].concat())
    }

    /// Returns the name of an item of `list`.
    pub(super) fn item(&mut self, list: &[u8], index: usize, line: usize) -> io::Result<Vec<u8>> {
        if index == 10 {
            self.notes.add(Note::LongList, list, line);
        }
        self.join(Some(list), index.to_string().as_bytes(), line)
    }

    /// Adds a string of JSON or YAML.
    pub(super) fn add_text(&mut self, name: &[u8], value: &str, line: usize) -> io::Result<()> {
        self.add(name, &text::escape::decode(value).map_err(|cause| at_line(line, cause))?, line)
    }

    pub(super) fn add(&mut self, name: &[u8], value: &[u8], line: usize) -> io::Result<()> {
        let offset = self.written;
        self.push(Entry { name: name.into(), value_bytes: value.len(), offset, line })?;
        self.written += value.len();
        self.values.write_all(value).map_err(|error| no_space(&error))
    }

    /// Adds the entries of `source` again, under `name`.
    pub(super) fn copy(&mut self, source: &Subtree, name: &[u8], line: usize) -> io::Result<()> {
        for index in source.entries.clone() {
            let Entry { value_bytes, offset, .. } = self.all[index];
            let name = [name, &self.all[index].name[source.name_bytes..]].concat();
            self.repeat(name.len() + size_of::<Entry>(), line)?;
            self.push(Entry { name: name.into(), value_bytes, offset, line })?;
        }
        Ok(())
    }

    /// Ends the value that has begun with entry number `start`. An empty mapping gets an entry,
    /// because its presence has a meaning: `tls: {}` switches on TLS in Traefik.
    pub(super) fn end_value(
        &mut self,
        name: &[u8],
        start: usize,
        line: usize,
    ) -> io::Result<Subtree> {
        if self.all.len() == start {
            self.notes.add(Note::Empty, name, line);
            self.add(name, b"", line)?;
        }
        Ok(Subtree { entries: start..self.all.len(), name_bytes: name.len() })
    }

    /// Notes the names that occur twice among the values of a mapping.
    pub(super) fn end_mapping(&mut self, values: &mut [Subtree]) {
        values.sort_unstable_by_key(|value| (value.name(&self.all), value.entries.start));
        for pair in values.windows(2) {
            let name = pair[1].name(&self.all);
            if pair[0].name(&self.all) == name {
                self.notes.add(Note::MergedName, name, self.all[pair[1].entries.start].line);
            }
        }
    }

    /// Refuses the `values` at the top of a file if they are those of a dump. As names and values,
    /// a dump would give keys such as `kvs/0/value`. An export has no nested names, so it passes.
    pub(super) fn refuse_dump(&self, values: &[Subtree]) -> io::Result<()> {
        if self.is_format_given {
            return Ok(());
        }
        let find = |name: &[u8]| values.iter().find(|it| it.name(&self.all) == name);
        let line_of = |outer: &[u8], inner: &[u8]| {
            let nested = &self.all[find(outer)?.entries.clone()];
            let found = nested.iter().find(|it| it.name.get(outer.len() + 1..) == Some(inner));
            found.map(|it| it.line)
        };
        if let Some(line) = line_of(b"kvs", b"0/key").or_else(|| line_of(b"header", b"member_id")) {
            return Err(at_line(line, LOOKS_LIKE_DUMP));
        }
        match line_of(b"node", b"key").or_else(|| line_of(b"node", b"dir")) {
            Some(line) if find(b"action").is_some() => Err(at_line(line, OF_V2)),
            _ => Ok(()),
        }
    }

    fn push(&mut self, entry: Entry) -> io::Result<()> {
        if entry.name.len() + entry.value_bytes > self.bytes_max {
            return Err(at_line(entry.line, self.too_large()));
        }
        if self.all.len() == ENTRIES_MAX {
            let cause = format!("there are more than {ENTRIES_MAX} keys; split the input");
            return Err(at_line(entry.line, cause));
        }
        self.all.push(entry);
        if self.all.len().is_multiple_of(PROGRESS_STEP) {
            self.progress.show(format!("read {}", counted(self.all.len() as u64, "key")));
        }
        Ok(())
    }

    fn repeat(&mut self, bytes: usize, line: usize) -> io::Result<()> {
        self.repeated_bytes += bytes;
        if self.repeated_bytes > REPEATED_BYTES_MAX {
            return Err(at_line(
                line,
                "aliases or long names expand to over 64 MiB; split the file",
            ));
        }
        Ok(())
    }

    pub(super) fn too_large(&self) -> String {
        format!(
            "the value is too large for a request of {} bytes; raise --max-request-bytes of the members and of this command",
            self.bytes_max
        )
    }

    pub(super) fn finish(mut self, options: &Options) -> io::Result<Entries> {
        self.begin_document();
        let documents = std::mem::take(&mut self.documents);
        documents::merge(&mut self, &documents)?;
        let values = self.values.into_inner().map_err(|error| no_space(error.error()))?;
        let mut entries = Entries {
            all: self.all,
            notes: self.notes,
            skipped: self.skipped,
            excluded: options.excluded.clone(),
            has_whole_keys: self.has_whole_keys,
            values: BufReader::new(values),
            position: self.written,
        };
        // The last line of a name comes first, and stays.
        let all = &mut entries.all;
        all.sort_unstable_by(|one, other| (&one.name, other.line).cmp(&(&other.name, one.line)));
        for pair in all.windows(2).filter(|pair| pair[0].name == pair[1].name) {
            let earlier = &pair[1];
            if !matches!(options.format, Format::Env | Format::Properties) {
                let parts: Vec<_> = earlier.name.split(|byte| *byte == options.separator).collect();
                let name = Name::of(&parts.join(&b'/')).text();
                let cause = format!("\"{name}\" is also in line {}", earlier.line);
                return Err(at_line(pair[0].line, cause));
            }
            entries.notes.add(Note::Replaced, &earlier.name, earlier.line);
        }
        all.dedup_by(|one, other| one.name == other.name);
        Ok(entries)
    }
}

impl Subtree {
    pub(super) fn name<'a>(&self, all: &'a [Entry]) -> &'a [u8] {
        &all[self.entries.start].name[..self.name_bytes]
    }
}

impl Entries {
    /// Lets a dump of the keys below `prefix` go back to their place.
    pub(super) fn place_below(&mut self, prefix: &[u8]) {
        let has_prefix = |entry: &Entry| !prefix.is_empty() && entry.name.starts_with(prefix);
        if self.has_whole_keys && !self.all.is_empty() && self.all.iter().all(has_prefix) {
            self.notes.add(Note::WholeKeys, prefix, 0);
            for entry in &mut self.all {
                entry.name = entry.name[prefix.len()..].into();
            }
            return;
        }
        for entry in self.all.iter().filter(|entry| has_prefix(entry)) {
            self.notes.add(Note::PrefixTwice, &entry.name, entry.line);
        }
    }

    /// Returns whether `name` or one of its folders is skipped or excluded.
    pub(super) fn is_skipped(&self, name: &[u8]) -> bool {
        let mut ends = (0..=name.len()).filter(|end| matches!(name.get(*end), None | Some(b'/')));
        ends.any(|end| {
            self.skipped.contains(&name[..end])
                || exclusion::matches_any(&self.excluded, &name[..end])
        })
    }

    /// Returns whether `name` belongs to a list of the file, which may be empty.
    pub(super) fn is_in_list(&self, name: &[u8]) -> bool {
        let from = |name: &[u8]| self.all.get(self.all.partition_point(|it| *it.name < *name));
        lists_of(name).any(|list| {
            let first_item = [&name[..=list.len()], b"0"].concat();
            from(list).is_some_and(|entry| *entry.name == *list)
                || from(&first_item).is_some_and(|entry| entry.name.starts_with(&first_item))
        })
    }

    pub fn value(&mut self, index: usize) -> io::Result<Bytes> {
        let Entry { offset, value_bytes, .. } = self.all[index];
        let mut value = vec![0; value_bytes];
        self.values.seek_relative(offset.wrapping_sub(self.position).cast_signed() as i64)?;
        self.values.read_exact(&mut value)?;
        self.position = offset + value_bytes;
        Ok(value.into())
    }
}

/// Returns each beginning of `name` that a number follows, as in `servers/0/url` or `servers[0]`.
pub(super) fn lists_of(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..name.len()).filter(move |end| matches!(name[*end], b'/' | b'[')).filter_map(move |end| {
        let item = name[end + 1..].split(|byte| matches!(byte, b'/' | b']')).next()?;
        (!item.is_empty() && item.iter().all(u8::is_ascii_digit)).then_some(&name[..end])
    })
}

fn no_space(error: &io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot write a temporary file: {error}; set TMPDIR to a folder with space for all values"
    ))
}
