//! Groups chains into histories, and finds the history that is current.
//!
//! Chains of one history are interchangeable. A history that was begun on purpose, by a restore or by
//! `--force-new-cluster`, notes how far all other chains had come, and replaces them unless they go on. Where two histories
//! are not replaced, the location has a *fork*, and only the operator knows which one counts.
//!
//! Chains of format 1 have no notes. Only they are placed by their times.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::is_raised;
use crate::format::names::Position;
use crate::format::notes::{Note, Survivor};
use crate::{BUMP_STEP, Catalog, Chain, ChainName, Error, HistoryId, Parent, Point};

/// How far the clocks of members may be apart in format 1.
const SKEW_MAX: Duration = Duration::from_mins(1);

/// What the chains of one history have in common.
#[derive(Debug, Clone)]
pub struct History {
    /// Its name.
    pub id: HistoryId,
    /// What it was restored from or has branched off, if that is known.
    pub parent: Option<Parent>,
    /// Whether another history has taken its place.
    pub is_replaced: bool,
    /// The newest point that can be restored, and a chain that has it.
    pub end: Option<(ChainName, Point)>,
    pub(crate) label: machine::History,
    pub(crate) survivor: Survivor,
    pub(crate) shared_index: u64,
}

impl Catalog {
    /// Returns the histories that were not replaced. More than one are a fork.
    pub fn current(&self) -> Vec<&History> {
        let current: Vec<&History> = self.histories.iter().filter(|it| !it.is_replaced).collect();
        if current.is_empty() { self.histories.iter().collect() } else { current }
    }

    /// Returns the only current history.
    pub fn head(&self) -> Result<&History, Error> {
        match self.current()[..] {
            [head] => Ok(head),
            [] => Err(Error::Unreachable("no chain has a complete snapshot yet".to_owned())),
            ref several => Err(ambiguous(
                "the backup has forked: a cluster has lost its data or gone back, a restored copy has run beside it, or two clusters share the URL",
                several,
            )),
        }
    }

    /// Returns the current history of the member with `peer_urls`. A copy that a drill has run elsewhere is not taken for it.
    pub fn head_of(&self, peer_urls: &[String]) -> Result<&History, Error> {
        let is_own =
            |history: &&History| self.chains_of(history.id).any(|chain| chain.is_from(peer_urls));
        let current: Vec<&History> = self.current().into_iter().filter(is_own).collect();
        match (&current[..], self.histories.iter().rfind(is_own)) {
            ([head], _) => Ok(head),
            ([], Some(own)) => Err(ambiguous(
                "a cluster with other peer URLs has replaced this member's timeline",
                &[own, self.head()?],
            )),
            _ => self.head(),
        }
    }

    /// Returns whether the history `of` has gone through the state `earlier`.
    pub fn descends(&self, of: HistoryId, earlier: Parent) -> bool {
        let parent = |child: &Parent| self.history(child.history)?.parent;
        let line = std::iter::successors(Some(Parent { history: of, revision: i64::MAX }), parent);
        // Names could form a cycle.
        let mut line = line.take(self.histories.len());
        line.any(|it| it.history == earlier.history && it.revision >= earlier.revision)
    }

    pub(crate) fn history(&self, id: HistoryId) -> Option<&History> {
        self.histories.iter().find(|history| history.id == id)
    }

    /// Returns the notes by which `history` replaces all others.
    pub(crate) fn replacements(&self, history: HistoryId) -> Vec<Note> {
        self.replacements_of(self.current().into_iter().filter(|other| other.id != history))
    }

    pub(crate) fn replacements_of<'a>(
        &self,
        others: impl Iterator<Item = &'a History>,
    ) -> Vec<Note> {
        let chains = others.flat_map(|other| self.chains_of(other.id));
        chains
            .map(|chain| Note::Replaces { chain: chain.name.random, batches: chain.batch_count() })
            .collect()
    }
}

/// Returns an error that shows `histories` for the user to choose from.
pub(crate) fn ambiguous(what: &str, histories: &[&History]) -> Error {
    let lines: Vec<String> = histories.iter().map(ToString::to_string).collect();
    Error::Ambiguous(format!("{what}:\n  {}", lines.join("\n  ")))
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "history {}", self.id)?;
        match self.parent {
            Some(Parent { history, revision }) => {
                write!(f, " continues revision {revision} of {history}, and")?
            }
            None if self.label.origin == machine::History::EMPTY_ORIGIN => {
                write!(f, " began empty, and")?
            }
            None => {}
        }
        match self.end {
            Some((chain, point)) => write!(f, " reaches {point}: {chain}@{}", point.revision),
            None => write!(f, " has no complete snapshot"),
        }
    }
}

/// A history that is being put together.
#[derive(Default)]
struct Group<'a> {
    chains: Vec<&'a Chain>,
    label: machine::History,
    parent: Option<Parent>,
}

type Groups<'a> = BTreeMap<HistoryId, Group<'a>>;

/// Sets the history of each chain, and returns the histories that have data.
pub(super) fn assign(chains: &mut [Chain]) -> Vec<History> {
    let mut groups = group(chains);
    join_survivors(&mut groups);
    let histories = describe(&groups);
    let mut ids = BTreeMap::new();
    for (id, group) in groups {
        ids.extend(group.chains.iter().map(|chain| (chain.name, id)));
    }
    for chain in chains {
        chain.history = ids[&chain.name];
    }
    histories
}

fn group(chains: &[Chain]) -> Groups<'_> {
    let mut groups = Groups::new();
    let (unplaced, placed): (Vec<&Chain>, Vec<&Chain>) =
        chains.iter().partition(|chain| is_unplaced(chain));
    for chain in placed {
        // A chain that has lost its note could be of any history, so it is one by itself.
        let branch = chain.ancestry().map_or(chain.name.random >> 32, |it| it.branch);
        let mut id = HistoryId { cluster: chain.name.cluster, branch };
        // Two clusters with equal ids have begun at the same moment.
        if groups.get(&id).is_some_and(|group| {
            group.label.contradicts(label(chain)) || group.survivor() != survivor(chain)
        }) {
            id.branch = (u64::from(label(chain).first_request) ^ survivor(chain).member)
                & u64::from(u32::MAX);
        }
        groups.entry(id).or_default().add(chain);
    }
    // Backwards, so that each chain is compared with those that follow it.
    for chain in unplaced.into_iter().rev() {
        let cluster = chain.name.cluster;
        let fitting =
            groups.iter().filter(|(id, group)| id.cluster == cluster && group.may_have(chain));
        let distance = |other: &&Chain| other.name.started.0.abs_diff(chain.name.started.0);
        let nearest = fitting.min_by_key(|(_, group)| group.chains.iter().map(distance).min());
        let mut id = HistoryId { cluster, branch: 1 };
        while groups.contains_key(&id) {
            id.branch += 1;
        }
        groups.entry(nearest.map_or(id, |(id, _)| *id)).or_default().add(chain);
    }
    groups
}

/// A member that is alone after ordinary removals cannot be told from one that was forced. Its history and the parent are
/// one, as long as the parent has no later state, and has not gone on writing.
fn join_survivors(groups: &mut Groups<'_>) {
    let ids: Vec<HistoryId> = groups.keys().copied().collect();
    for id in ids {
        let Some(child) = groups.get(&id).filter(|child| child.shared_index() > 0) else {
            continue;
        };
        let Some(Parent { history, revision }) = child.parent.filter(|it| it.history != id) else {
            continue;
        };
        if child.first().ancestry().is_some_and(|it| is_raised(revision, it.revision)) {
            continue;
        }
        let shared = Position { revision, index: child.shared_index() };
        let has_ended = |chain: &&Chain| {
            let is_replaced = child.replaces().any(|(random, batches)| {
                random == chain.name.random && batches >= chain.batch_count()
            });
            chain.files.is_empty() || is_replaced && chain.ends_by(shared)
        };
        if groups.get(&history).is_some_and(|parent| parent.chains.iter().all(has_ended)) {
            let parent = groups.remove(&history).unwrap_or_default();
            groups.entry(id).or_default().chains.extend(parent.chains);
        }
    }
}

fn describe(groups: &Groups<'_>) -> Vec<History> {
    let mut with_data: Vec<_> = groups.iter().filter(|(_, group)| !group.is_void(groups)).collect();
    with_data.sort_by_key(|(_, group)| group.first().name);
    let mut replaced: BTreeMap<u64, u64> = BTreeMap::new();
    // Retention leaves these notes of a history that has expired.
    let replacing =
        groups.values().filter(|group| !group.is_void(groups) || group.newest().is_none());
    for (chain, batches) in replacing.flat_map(Group::replaces) {
        let noted = replaced.entry(chain).or_default();
        *noted = batches.max(*noted);
    }
    let has_ended = |chain: &&Chain| {
        chain.files.is_empty() && chain.unknown.is_empty()
            || replaced
                .get(&chain.name.random)
                .is_some_and(|batches| *batches >= chain.batch_count())
    };
    let mut histories = Vec::new();
    for (id, group) in &with_data {
        let is_followed = || {
            group.replaces().next().is_none()
                && with_data.iter().any(|(other, later)| other != id && later.follows(group))
        };
        let parts = group.chains.iter().flat_map(|chain| chain.restorable());
        histories.push(History {
            id: **id,
            parent: group.parent,
            is_replaced: group.chains.iter().all(has_ended) || is_followed(),
            end: parts
                .max_by_key(|part| (part.end(), part.last.time))
                .map(|part| (part.chain.name, part.last)),
            label: group.label,
            survivor: group.survivor(),
            shared_index: group.shared_index(),
        });
    }
    histories.sort_by_key(|history| !history.is_replaced);
    histories
}

impl<'a> Group<'a> {
    fn add(&mut self, chain: &'a Chain) {
        self.chains.push(chain);
        self.label = self.label.or(label(chain));
        self.parent = self.parent.or_else(|| chain.ancestry()?.parent);
    }

    fn first(&self) -> &Chain {
        self.chains.iter().min_by_key(|chain| chain.name).expect("a group has a chain")
    }

    /// Returns the chains that it replaces, each with its number of batches then.
    fn replaces(&self) -> impl Iterator<Item = (u64, u64)> {
        self.chains.iter().flat_map(|chain| &chain.notes).filter_map(|(note, _)| match *note {
            Note::Replaces { chain, batches } => Some((chain, batches)),
            _ => None,
        })
    }

    fn survivor(&self) -> Survivor {
        self.chains.first().map_or_default(|chain| survivor(chain))
    }

    fn shared_index(&self) -> u64 {
        self.chains.first().and_then(|chain| chain.ancestry()).map_or(0, |it| it.shared_index)
    }

    fn newest(&self) -> Option<Point> {
        self.chains.iter().filter_map(|chain| chain.newest()).max()
    }

    /// Returns whether its members ended right after their start. A restore to an earlier point counts even so: the
    /// operator has rejected what came after that point.
    fn is_void(&self, groups: &Groups<'_>) -> bool {
        let is_before_end = |parent: Parent| {
            let end = groups.get(&parent.history).and_then(Group::newest);
            end.is_some_and(|end| end.revision > parent.revision)
        };
        self.chains.iter().all(|chain| chain.is_void())
            && (self.newest().is_none() || !self.parent.is_some_and(is_before_end))
    }

    /// Returns whether nothing shows that a chain without a place is of another history.
    fn may_have(&self, chain: &Chain) -> bool {
        let precedes_branch = self.parent.is_some() && chain.name < self.first().name;
        let goes_back = |other: &&Chain| goes_back(chain, other) || goes_back(other, chain);
        self.chains.iter().any(|it| it.ancestry().is_some() || it.is_format_1())
            && !precedes_branch
            && !self.label.contradicts(label(chain))
            && !self.chains.iter().any(goes_back)
    }

    /// Returns whether it began without a place, after the end of `earlier`, and at a higher or a bumped revision.
    fn follows(&self, earlier: &Self) -> bool {
        let first = self.first();
        let is_before = |end: Point| {
            end.time <= first.name.started
                && Some(end.revision.min(BUMP_STEP - 1)) < first.first_revision()
        };
        is_unplaced(first)
            && earlier.chains.iter().all(|chain| chain.newest().is_some_and(is_before))
    }
}

/// Returns whether the chain's member did not determine its history.
fn is_unplaced(chain: &Chain) -> bool {
    chain.ancestry().map_or_else(|| chain.is_format_1(), |ancestry| ancestry.branch == 0)
}

fn survivor(chain: &Chain) -> Survivor {
    chain.ancestry().map_or_default(|ancestry| ancestry.survivor)
}

fn label(chain: &Chain) -> machine::History {
    chain.ancestry().map_or_default(|ancestry| ancestry.label)
}

/// Returns whether `later` confirms a revision below one that `earlier` had before.
fn goes_back(earlier: &Chain, later: &Chain) -> bool {
    if earlier.name >= later.name {
        return false;
    }
    let confirmed = later.finished().filter(|batch| later.is_format_1() || batch.name.is_confirmed);
    let Some(first) = confirmed.map(|batch| batch.name.revision).min() else { return false };
    let is_same_member = earlier.name.member == later.name.member;
    let mut higher = earlier.finished().filter(|batch| batch.name.revision > first);
    higher.any(|batch| is_same_member || batch.name.time < later.name.started.before(SKEW_MAX))
}
