//! Reads and writes a YAML mapping. Every scalar is text, so `no` and `1.10` stay as they are.

use std::io;

use saphyr_parser::{Event, Parser, ScalarStyle};
use service::text::{is_control, quoted};

use super::entries::Collector;
use super::{DEPTH_MAX, LIST, TOO_DEEP, at_line};

/// YAML needs a question mark before a key of more than 1,024 characters.
const SIMPLE_KEY_BYTES_MAX: usize = 1000;
const NO_MAPPING: &str = "expected a mapping of names to values, such as `name: value`";

pub(super) fn read(text: &str, entries: &mut Collector) -> io::Result<()> {
    // The names of the open mappings, each with its final slash, and the name whose value comes next.
    let (mut folders, mut name) = (Vec::<String>::new(), None::<(String, usize)>);
    let mut has_mapping = false;
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| at_line(error.marker().line(), error.info()))?;
        let line = span.start.line();
        let refused = |cause| Err(at_line(line, cause));
        match (event, folders.last(), name.take()) {
            (Event::Scalar(_, _, _, Some(tag)) | Event::MappingStart(_, Some(tag)), ..)
                if !(tag.is_yaml_core_schema() && tag.suffix == "str") =>
            {
                return refused("tags are not supported; put a value that begins with ! in quotes");
            }
            (Event::Scalar(word, ScalarStyle::Plain, ..), _, None) if word == "<<" => {
                return refused("merge keys are not supported; write the entries out");
            }
            (Event::Alias(_), ..) => {
                return refused("aliases are not supported; write the value out");
            }
            (Event::Scalar(value, ..), _, Some((name, line))) => {
                entries.add_text(&name, &value, line)?
            }
            (Event::Scalar(word, ..), Some(folder), None) => {
                name = Some((format!("{folder}{word}"), line))
            }
            // An empty document, such as that after a final `---`.
            (Event::Scalar(word, ..), None, None) if word.is_empty() => {}
            (Event::MappingStart(..), ..) if folders.len() > DEPTH_MAX => return refused(TOO_DEEP),
            (Event::MappingStart(..), _, Some((name, _))) => folders.push(name + "/"),
            (Event::MappingStart(..), None, None) => {
                has_mapping = true;
                folders.push(String::new());
            }
            (Event::MappingEnd, ..) => drop(folders.pop()),
            (Event::SequenceStart(..), _, Some(_)) => return refused(LIST),
            (Event::Scalar(..) | Event::SequenceStart(..) | Event::MappingStart(..), ..) => {
                return refused(NO_MAPPING);
            }
            _ => {}
        }
    }
    if has_mapping { Ok(()) } else { Err(at_line(1, NO_MAPPING)) }
}

/// Returns the lines of one entry. Everything is quoted or a block, so that other parsers take it as text too.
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
