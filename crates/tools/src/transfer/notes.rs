//! What an import drops, merges or stores in another form than the file has.

use std::collections::BTreeMap;

use crate::inspect::name::Name;
use crate::wording::grouped;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Note {
    ExcludedFile,
    IgnoredFile,
    HiddenFile,
    GitFailed,
    KeyOfSkippedFile,
    BareName,
    MergedDocument,
    MergedName,
    Replaced,
    Empty,
    LongList,
    ExtraItem,
    Variable,
    LeftOut,
    ConsulFlags,
    WholeKeys,
    PrefixTwice,
}

impl Note {
    fn text(self) -> &'static str {
        match self {
            Self::ExcludedFile => "excluded",
            Self::IgnoredFile => "skipped Git's own, ignored and personal files (see --all-files)",
            Self::HiddenFile => "hidden files and backups that become keys (see --exclude)",
            Self::GitFailed => "files that Git ignores may become keys, because `git` has failed",
            Self::KeyOfSkippedFile => "keys that stay as they are, because their files are skipped",
            Self::BareName => "skipped names without a value, whose keys stay as they are",
            Self::MergedDocument => "merged with earlier documents, from these names on",
            Self::MergedName => "merged with an earlier entry of the same name",
            Self::Replaced => "replaced by a later line",
            Self::Empty => "empty mappings and lists that become empty values",
            Self::LongList => "lists whose item 10 sorts before item 2, also for Traefik",
            Self::ExtraItem => "items that the file's lists lack, and that stay without --delete",
            Self::Variable => "values whose variables are not expanded",
            Self::LeftOut => "skipped keys with a lease or of the v2 API",
            Self::ConsulFlags => "keys that lose their flags of Consul",
            Self::WholeKeys => "all keys of the dump begin with the prefix, so it is not added",
            Self::PrefixTwice => "names that begin with the prefix, so their keys have it twice",
        }
    }
}

#[derive(Debug)]
pub struct Notes {
    /// Names to keep for each kind of note; 0 is all.
    limit: u64,
    kinds: BTreeMap<Note, Names>,
}

#[derive(Debug, Default)]
struct Names {
    first_line: usize,
    first: Vec<String>,
    more: u64,
}

impl Notes {
    pub(super) fn new(limit: u64) -> Self {
        Self { limit, kinds: BTreeMap::new() }
    }

    /// `line` is 0 for a name that is in no line.
    pub(super) fn add(&mut self, note: Note, name: &[u8], line: usize) {
        let names = self
            .kinds
            .entry(note)
            .or_insert_with(|| Names { first_line: line, ..Names::default() });
        if self.limit != 0 && names.first.len() as u64 == self.limit {
            names.more += 1;
        } else if line == 0 {
            names.first.push(Name::of(name).text());
        } else {
            names.first.push(format!("{} (line {line})", Name::of(name).text()));
        }
    }

    pub fn first_merged_line(&self) -> Option<usize> {
        let merges = [Note::MergedName, Note::MergedDocument];
        merges.iter().find_map(|note| self.kinds.get(note)).map(|names| names.first_line)
    }

    /// Returns one sentence for each kind of note.
    pub fn texts(&self) -> Vec<String> {
        let text = |(note, names): (&Note, &Names)| {
            let text = format!("{}: {}", note.text(), names.first.join(", "));
            match names.more {
                0 => text,
                more => format!("{text}, and {} more, which --limit 0 shows", grouped(more)),
            }
        };
        self.kinds.iter().map(text).collect()
    }
}
