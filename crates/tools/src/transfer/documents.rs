//! Checks that the documents of a file can be merged.
//!
//! Spring marks some documents as meant for a profile. Which of them count, and which names they
//! replace, depends on rules that only Spring knows. Merged, they would mix production's values
//! with the defaults.

use std::io;
use std::ops::Range;

use super::at_line;
use super::entries::{Collector, lists_of};
use super::notes::Note;

const CONDITIONAL: &str =
    "this document is only for a profile of Spring; make a file of the documents that apply";

/// `documents` are ranges of the entries, which are still in the order of the file.
pub(super) fn merge(entries: &mut Collector, documents: &[Range<usize>]) -> io::Result<()> {
    let [_first, later @ ..] = documents else { return Ok(()) };
    if later.is_empty() {
        return Ok(());
    }
    if let Some(entry) = entries.all.iter().find(|it| it.value_bytes > 0 && is_condition(&it.name))
    {
        return Err(at_line(entry.line, CONDITIONAL));
    }
    for document in later {
        let first = &entries.all[document.start];
        entries.notes.add(Note::MergedDocument, &first.name, first.line);
    }
    Ok(())
}

fn is_condition(name: &[u8]) -> bool {
    let name = lists_of(name).next().unwrap_or(name);
    let name = String::from_utf8_lossy(name).replace('/', ".").to_ascii_lowercase();
    name == "spring.profiles" || name.starts_with("spring.config.activate.")
}
