//! Reads and writes a YAML mapping. Every scalar is text, so `no` and `1.10` stay as they are.

mod source;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Read as _};
use std::rc::Rc;

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Span};
use text::escape::{is_control, quoted};

use super::entries::{Collector, Subtree};
use super::input::Lines;
use super::{DEPTH_MAX, TOO_DEEP, at_line, json};
use source::{FLOW_LETTERS_MAX, Source};

/// YAML needs a question mark before a key of more than 1,024 characters.
const SIMPLE_KEY_BYTES_MAX: usize = 1000;
const NO_MAPPING: &str = "expected a mapping of names to values, such as `name: value`";
const NO_NAME: &str = "expected a name; put it in quotes, or render the template if this is one";
/// Merged values that may be dropped because their mapping has the name already.
const SKIPPED_MAX: usize = 1_000_000;
const NO_MERGE: &str = "<< takes aliases of mappings; write other entries out";
/// The tags that do not change what a text means.
const PLAIN_TAGS: [&str; 7] = ["str", "int", "float", "bool", "null", "map", "seq"];

pub(super) fn read(mut input: impl BufRead, entries: &mut Collector) -> io::Result<()> {
    let mut head = Vec::new();
    input.by_ref().take(FLOW_LETTERS_MAX as u64).read_to_end(&mut head)?;
    let mut input = head.as_slice().chain(input);
    // JSON is valid YAML, but only its own reader streams it.
    if head.len() == FLOW_LETTERS_MAX && head.trim_ascii_start().starts_with(b"{") {
        return json::read(input, entries).map_err(|error| {
            io::Error::other(format!("{error} (a long file in braces is read as JSON)"))
        });
    }
    let bytes_max = entries.text_bytes_max();
    let source = RefCell::new(Source::new(Lines::new(&mut input, bytes_max), bytes_max));
    let parser = Parser::new_from_iter(std::iter::from_fn(|| source.borrow_mut().letter()));
    let events = parser.inspect(|event| {
        if let Ok((_, span)) = event {
            source.borrow_mut().release(span.end.index());
        }
    });
    let result =
        Reader { events, entries, anchors: BTreeMap::new(), line: 1, skipped: 0 }.documents();
    source.into_inner().finish(result)
}

struct Reader<'a, E> {
    events: E,
    entries: &'a mut Collector,
    anchors: BTreeMap<usize, Rc<Anchor>>,
    /// Of the last event.
    line: usize,
    /// Merged values whose names their mapping had already. They cost time, but make no key.
    skipped: usize,
}

struct Anchor {
    whole: Subtree,
    /// `None` unless the anchor is at a mapping.
    values: Option<Vec<Subtree>>,
}

impl<'text, E: Iterator<Item = Result<(Event<'text>, Span), ScanError>>> Reader<'_, E> {
    fn documents(&mut self) -> io::Result<()> {
        let mut has_mapping = false;
        loop {
            match self.event()? {
                Event::MappingStart(..) => {
                    has_mapping = true;
                    self.entries.begin_document();
                    let values = self.mapping(None, 0)?;
                    self.entries.refuse_dump(&values)?;
                }
                Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd => {}
                // An empty document, such as that after a final `---`.
                Event::Scalar(word, ..) if word.is_empty() => {}
                Event::StreamEnd if has_mapping => return Ok(()),
                Event::StreamEnd => {
                    return Err(at_line(1, format!("{NO_MAPPING}, but the file has no entries")));
                }
                _ => return Err(at_line(self.line, NO_MAPPING)),
            }
        }
    }

    fn mapping(&mut self, parent: Option<&[u8]>, depth: usize) -> io::Result<Vec<Subtree>> {
        let mut values = Vec::new();
        let mut merged = Vec::new();
        loop {
            match self.event()? {
                Event::MappingEnd => break,
                Event::Scalar(word, ScalarStyle::Plain, ..) if word == "<<" => {
                    merged.extend(self.merged_anchors()?);
                }
                Event::Scalar(word, ..) => {
                    let line = self.line;
                    let name = self.entries.join(parent, word.as_bytes(), line)?;
                    let first = self.event()?;
                    values.push(self.value(first, &name, line, depth)?);
                }
                _ => return Err(at_line(self.line, NO_NAME)),
            }
        }
        self.entries.end_mapping(&mut values);
        if !merged.is_empty() {
            self.merge(parent, &merged, &mut values)?;
        }
        Ok(values)
    }

    fn value(
        &mut self,
        first: Event<'text>,
        name: &[u8],
        line: usize,
        depth: usize,
    ) -> io::Result<Subtree> {
        let start = self.entries.all.len();
        let mut values = None;
        // 0 is no anchor.
        let anchor_id = match first {
            Event::Scalar(text, _, id, _) => {
                self.entries.add_text(name, &text, line)?;
                id
            }
            Event::Alias(id) => {
                let anchor = self.anchor(id)?;
                self.entries.copy(&anchor.whole, name, line)?;
                0
            }
            _ if depth == DEPTH_MAX => return Err(at_line(self.line, TOO_DEEP)),
            Event::MappingStart(id, _) => {
                values = Some(self.mapping(Some(name), depth + 1)?);
                id
            }
            Event::SequenceStart(id, _) => {
                self.list(name, depth + 1)?;
                id
            }
            _ => return Err(at_line(self.line, "expected a value")),
        };
        let whole = self.entries.end_value(name, start, line)?;
        if anchor_id != 0 {
            self.anchors.insert(anchor_id, Rc::new(Anchor { whole: whole.clone(), values }));
        }
        Ok(whole)
    }

    fn list(&mut self, name: &[u8], depth: usize) -> io::Result<()> {
        let mut index = 0;
        loop {
            let first = self.event()?;
            if first == Event::SequenceEnd {
                return Ok(());
            }
            let item = self.entries.item(name, index, self.line)?;
            self.value(first, &item, self.line, depth)?;
            index += 1;
        }
    }

    /// Reads what follows `<<`.
    fn merged_anchors(&mut self) -> io::Result<Vec<Rc<Anchor>>> {
        let mut anchors = Vec::new();
        let mut is_list = false;
        loop {
            match self.event()? {
                Event::Alias(id) if self.anchor(id)?.values.is_some() => {
                    anchors.push(self.anchor(id)?);
                }
                Event::SequenceStart(..) if !is_list => is_list = true,
                Event::SequenceEnd => is_list = false,
                _ => return Err(at_line(self.line, NO_MERGE)),
            }
            if !is_list {
                return Ok(anchors);
            }
        }
    }

    /// Adds the values of `anchors` whose names the mapping does not have yet.
    fn merge(
        &mut self,
        parent: Option<&[u8]>,
        anchors: &[Rc<Anchor>],
        values: &mut Vec<Subtree>,
    ) -> io::Result<()> {
        let entries = &mut *self.entries;
        let mut names: BTreeSet<Vec<u8>> =
            values.iter().map(|value| value.name(&entries.all).to_vec()).collect();
        for anchor in anchors {
            for source in anchor.values.iter().flatten() {
                let word = source.name(&entries.all)[anchor.whole.name_bytes + 1..].to_vec();
                let line = entries.all[source.entries.start].line;
                let name = entries.join(parent, &word, line)?;
                if names.insert(name.clone()) {
                    let start = entries.all.len();
                    entries.copy(source, &name, line)?;
                    values.push(entries.end_value(&name, start, line)?);
                } else {
                    self.skipped += 1;
                }
            }
            if self.skipped > SKIPPED_MAX {
                return Err(at_line(
                    self.line,
                    "<< repeats the same names too often; merge each mapping once",
                ));
            }
        }
        Ok(())
    }

    fn anchor(&self, id: usize) -> io::Result<Rc<Anchor>> {
        let cause = "this alias stands for a name, or contains itself; write the value out";
        self.anchors.get(&id).cloned().ok_or_else(|| at_line(self.line, cause))
    }

    fn event(&mut self) -> io::Result<Event<'text>> {
        let Some(next) = self.events.next() else { return Ok(Event::StreamEnd) };
        let (event, span) = next.map_err(|error| at_line(error.marker().line(), error.info()))?;
        self.line = span.start.line();
        if let Event::Scalar(_, _, _, Some(tag))
        | Event::MappingStart(_, Some(tag))
        | Event::SequenceStart(_, Some(tag)) = &event
            && !(tag.is_yaml_core_schema() && PLAIN_TAGS.contains(&tag.suffix.as_str()))
        {
            let cause = "tags are not supported; put a value that begins with ! in quotes";
            return Err(at_line(self.line, cause));
        }
        Ok(event)
    }
}

/// Returns the lines of one entry. Everything is quoted or a block, so that other parsers take it
/// as text too.
pub(super) fn entry(name: &str, value: &str) -> String {
    let name = quoted(name);
    let mut text =
        if name.len() > SIMPLE_KEY_BYTES_MAX { format!("? {name}\n: ") } else { name + ": " };
    let lines = value.strip_suffix('\n').unwrap_or(value);
    // Editors remove spaces at the ends of lines, and a block drops those at its own ends.
    let is_block = lines.contains('\n')
        && lines.trim() == lines
        && lines.split('\n').all(|line| !line.ends_with(' ') && !line.contains(is_control));
    if !is_block {
        return text + &quoted(value) + "\n";
    }
    text.push_str(if lines == value { "|-\n" } else { "|\n" });
    for line in lines.split('\n') {
        text.extend([if line.is_empty() { "" } else { "  " }, line, "\n"]);
    }
    text
}
