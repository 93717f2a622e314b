//! Makes one set of entries of a file with several documents.
//!
//! Documents are merged, except that Spring marks some as meant for a profile. Those count only
//! if the user has chosen the profile. In such a file, a later value replaces an earlier one, and a
//! later list replaces the whole earlier list: `[a, b]` and then `[c]` give `[c]`, not `[c, b]`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use super::at_line;
use super::entries::{Entries, lists_of};
use super::notes::Note;

/// The names that restrict a document, however they are nested.
const CONDITIONS: [&str; 3] = [
    "spring.config.activate.on-profile",
    "spring.config.activate.on-cloud-platform",
    "spring.profiles",
];

struct Condition {
    expression: String,
    line: usize,
}

/// `documents` are ranges of the entries, which are still in the order of the file.
pub(super) fn merge(
    entries: &mut Entries,
    documents: &[Range<usize>],
    profiles: &[String],
) -> io::Result<()> {
    if documents.len() <= 1 && profiles.is_empty() {
        return Ok(());
    }
    let mut named = BTreeSet::new();
    let mut chosen = Vec::new();
    for document in documents {
        let mut applies = true;
        for Condition { expression, line } in conditions(entries, document.clone())? {
            if expression.contains('(') {
                return Err(at_line(line, "write the profiles without parentheses"));
            }
            named.extend(expression.split([',', '|', '&', '!']).map(|it| it.trim().to_owned()));
            if !holds(&expression, profiles) {
                entries.notes.add(Note::OtherProfile, expression.as_bytes(), line);
                applies = false;
            }
        }
        chosen.extend(applies.then(|| document.clone()));
    }
    if let Some(unknown) = profiles.iter().find(|profile| !named.contains(*profile)) {
        return Err(io::Error::other(format!("no document names the profile {unknown:?}")));
    }
    if chosen.is_empty() {
        let cause = format!("each document is for a profile; choose of {named:?} with --profile");
        return Err(at_line(entries.all[0].line, cause));
    }
    for document in &chosen[1..] {
        let first = &entries.all[document.start];
        entries.notes.add(Note::MergedDocument, &first.name, first.line);
    }
    if !named.is_empty() {
        keep_latest(entries, &chosen);
    }
    Ok(())
}

fn conditions(entries: &mut Entries, document: Range<usize>) -> io::Result<Vec<Condition>> {
    let mut found: BTreeMap<String, Condition> = BTreeMap::new();
    for index in document {
        let entry = &entries.all[index];
        let line = entry.line;
        let name = lists_of(&entry.name).next().unwrap_or(&entry.name);
        let name = String::from_utf8_lossy(name).replace('/', ".");
        if !CONDITIONS.contains(&name.as_str()) || entry.value_bytes == 0 {
            continue;
        }
        let expression = String::from_utf8_lossy(&entries.value(index)?).into_owned();
        if let Some(list) = found.get_mut(&name) {
            list.expression.extend([",", expression.as_str()]);
        } else {
            found.insert(name, Condition { expression, line });
        }
    }
    Ok(found.into_values().collect())
}

fn holds(expression: &str, profiles: &[String]) -> bool {
    let is_active = |name: &str| {
        profiles.iter().any(|it| it == name) || (profiles.is_empty() && name == "default")
    };
    let is_true = |term: &str| match term.trim().strip_prefix('!') {
        Some(name) => !is_active(name.trim()),
        None => is_active(term.trim()),
    };
    expression.split([',', '|']).any(|terms| terms.split('&').all(is_true))
}

fn keep_latest(entries: &mut Entries, chosen: &[Range<usize>]) {
    let mut is_kept = vec![false; entries.all.len()];
    let mut later: BTreeSet<&[u8]> = BTreeSet::new();
    for document in chosen.iter().rev() {
        for index in document.clone() {
            let entry = &entries.all[index];
            if later.contains(&*entry.name) || lists_of(&entry.name).any(|it| later.contains(it)) {
                entries.notes.add(Note::Replaced, &entry.name, entry.line);
            } else {
                is_kept[index] = true;
            }
        }
        for entry in &entries.all[document.clone()] {
            // Without an item 0, the numbers are names, as in `pages/404`.
            let list = lists_of(&entry.name).find(|list| entry.name[list.len() + 1] == b'0');
            later.insert(list.unwrap_or(&entry.name));
        }
    }
    let mut is_kept = is_kept.into_iter();
    entries.all.retain(|_entry| is_kept.next() == Some(true));
}
