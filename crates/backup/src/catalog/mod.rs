//! What a location contains, and what can be restored from it, by the names of its files.

pub(crate) mod chain;
pub(crate) mod expiry;
pub(crate) mod history;
pub(crate) mod window;

use std::collections::BTreeMap;

pub(crate) use chain::{Batch, File, Span, total_bytes};

use crate::format::names::{DIRECTORIES, FileName};
use crate::format::notes::Note;
use crate::{Chain, ChainName, Error, History, HistoryId, Scope, Time};

/// What rsync, NFS and file managers leave behind.
const LITTER: [&str; 4] = ["/.", "/Thumbs.db", "/desktop.ini", "/@eaDir"];
/// Clients cannot have seen half as many revisions after the end of a backup.
pub const BUMP_STEP: i64 = 1_000_000_000;

/// Returns whether a forced start has skipped the revisions between two. The member then begins a
/// history, as after a restore: within one history, the skipped revisions would be a gap.
pub(crate) fn is_raised(from: i64, to: i64) -> bool {
    to - from >= BUMP_STEP
}

/// The chains of a location.
#[derive(Debug, Default)]
pub struct Catalog {
    /// Sorted by name. A chain may have only notes.
    pub(crate) chains: Vec<Chain>,
    /// Those that were replaced come first.
    pub histories: Vec<History>,
    /// A file of a chain that is outside of any chain.
    pub(crate) misplaced: Option<String>,
    /// The highest revision in the whole location.
    revision_max: i64,
}

impl Catalog {
    /// Returns the chains that have files, by the times of their starts.
    pub fn chains(&self) -> impl DoubleEndedIterator<Item = &Chain> + Clone {
        self.chains.iter().filter(|chain| !chain.files.is_empty() || !chain.unknown.is_empty())
    }

    /// Returns the names of all chains, with files or without.
    pub fn names(&self) -> impl Iterator<Item = ChainName> {
        self.chains.iter().map(|chain| chain.name)
    }

    /// Returns the chains of `history`.
    pub fn chains_of(&self, history: HistoryId) -> impl DoubleEndedIterator<Item = &Chain> + Clone {
        self.chains().filter(move |chain| chain.history == history)
    }

    /// Returns what a restore of `revision` has to add, so that no client of any history sees the revision go back.
    /// It is a multiple of [`BUMP_STEP`], so members that list the location at different times agree on it.
    pub fn revision_bump(&self, revision: i64) -> i64 {
        let behind = self.revision_max.saturating_sub(revision).max(0);
        (behind.saturating_add(BUMP_STEP / 2) / BUMP_STEP + 1).saturating_mul(BUMP_STEP)
    }

    /// Keeps only the chains of `scope`.
    pub(crate) fn narrow(&mut self, scope: Scope) {
        self.chains.retain(|chain| scope.includes(chain));
        self.histories
            .retain(|history| self.chains.iter().any(|chain| chain.history == history.id));
        if matches!(scope, Scope::Chain(_)) {
            self.misplaced = None;
        }
    }

    /// Fails if a chain was renamed, or if the location is inside of one.
    pub fn check_places(&self) -> Result<(), Error> {
        let what = "is in no chain: the URL has to name the directory above the chains, and a chain has to keep its name; move copies elsewhere";
        self.misplaced
            .as_ref()
            .map_or(Ok(()), |path| Err(Error::file(path.escape_debug().to_string(), what)))
    }

    /// Forgets the file at `path`. Returns whether it was known.
    pub(crate) fn forget(&mut self, path: &str) -> bool {
        let Some((chain, position)) = self.position(path) else { return false };
        self.chains[chain].files.remove(position);
        true
    }

    pub(crate) fn position(&self, path: &str) -> Option<(usize, usize)> {
        let (chain, file) = path.split_once('/')?;
        let (name, file): (ChainName, _) = (chain.parse().ok()?, FileName::parse(file)?);
        let chain = self.chains.iter().position(|chain| chain.name == name)?;
        Some((chain, self.chains[chain].files.binary_search_by_key(&file, |file| file.name).ok()?))
    }
}

/// A catalog that is being read.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    chains: BTreeMap<ChainName, Chain>,
    misplaced: Option<String>,
    bytes: usize,
}

impl Listing {
    pub(crate) fn add(&mut self, path: &str, bytes: u64, modified: Time) {
        // Files of others count too, so that every listing ends.
        self.bytes += size_of::<File>();
        let Some((chain, rest)) = path.split_once('/') else { return };
        let Ok(name) = chain.parse() else {
            if FileName::parse(path).or_else(|| FileName::parse(rest)).is_some() {
                self.misplaced = Some(path.to_owned());
            }
            return;
        };
        let chain = self.chains.entry(name).or_insert_with(|| {
            self.bytes += 4 * (size_of::<Chain>() + size_of::<File>());
            let (history, files, notes, unknown) = Default::default();
            Chain { name, history, files, notes, unknown }
        });
        if let Some(name) = FileName::parse(rest) {
            chain.files.push(File { name, bytes, modified });
        } else if let Some(note) = Note::parse(rest) {
            chain.notes.push((note, modified));
        } else if !DIRECTORIES.contains(&rest) && !LITTER.iter().any(|litter| path.contains(litter))
        {
            self.bytes += path.len();
            chain.unknown.push(path.to_owned());
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn finish(self) -> Catalog {
        let (mut chains, mut revision_max): (Vec<Chain>, i64) =
            (self.chains.into_values().collect(), 0);
        for chain in &mut chains {
            chain.files.sort_unstable_by_key(|file| file.name);
            chain.files.dedup_by_key(|file| file.name);
            let revisions = chain.files.iter().map(|file| file.name.batch.revision);
            let begun = chain.ancestry().map(|ancestry| ancestry.revision);
            revision_max = revisions.chain(begun).fold(revision_max, i64::max);
        }
        let histories = history::assign(&mut chains);
        Catalog { chains, histories, misplaced: self.misplaced, revision_max }
    }
}
