//! Decides which history a member's chains belong to. It uses no clock.
//!
//! Cluster id and label distinguish clusters that were restored or formed again. A cluster keeps both if its disks are put
//! back to an older copy, or if one member goes on with `--force-new-cluster`. The first shows in a chain that has ended
//! ahead of this member. The second leaves this member alone.

use machine::membership::Membership;

use super::Source;
use super::snapshot::View;
use crate::catalog::is_raised;
use crate::format::names::Position;
use crate::format::notes::{Ancestry, Note, Survivor, address};
use crate::{Catalog, Chain, Error, History, HistoryId, Parent};

/// What a member knows about its own past, when its first chain begins.
#[derive(Debug)]
pub(super) struct Lineage {
    cluster: u64,
    member: u64,
    label: machine::History,
    membership: Membership,
    restored_from: Option<Parent>,
    /// Where the chain begins.
    start: Position,
    /// A state that has all writes from before the member's start.
    confirmed: Position,
}

/// The history of a member's chains.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place {
    pub(super) history: HistoryId,
    pub(super) ancestry: Ancestry,
    /// The history whose window goes on: the same one, or a parent that has lost nothing.
    pub(super) continues: HistoryId,
    replaces: Replaces,
}

#[derive(Debug, Clone, Copy)]
enum Replaces {
    Nothing,
    /// After `--force-new-cluster`. It says nothing about other histories.
    Parent(HistoryId),
    /// After a restore.
    All,
    /// After an upgrade: only the times of format 1 say what is replaced, and those chains will expire.
    AsBefore,
}

impl Place {
    pub(super) fn replacements(&self, catalog: &Catalog) -> Vec<Note> {
        let others = catalog.histories.iter().filter(|other| other.id != self.history);
        match self.replaces {
            Replaces::Nothing => Vec::new(),
            Replaces::Parent(parent) => {
                catalog.replacements_of(others.filter(|it| it.id == parent || it.is_replaced))
            }
            Replaces::All => catalog.replacements(self.history),
            Replaces::AsBefore => catalog.replacements_of(others.filter(|it| it.is_replaced)),
        }
    }
}

impl Lineage {
    pub(super) fn read(source: &Source, start: Position, confirmed: &View) -> Result<Self, Error> {
        let mut restored_from = None;
        for pair in confirmed.snapshot.pairs(machine::schema::name(machine::schema::META)) {
            let (key, value) = pair?;
            if key == Parent::KEY {
                restored_from = Parent::parse(&String::from_utf8_lossy(&value));
            }
        }
        Ok(Self {
            cluster: source.cluster,
            member: source.member,
            label: confirmed.snapshot.history()?,
            membership: confirmed.snapshot.membership().map_err(machine::ReadError::from)?,
            restored_from,
            start,
            confirmed: confirmed.position,
        })
    }

    /// Returns the place of a member that cannot list the location. Readers then compare its chains with the others.
    pub(super) fn unplaced(&self) -> Place {
        self.at(0, self.restored_from, Replaces::Nothing)
    }

    /// Members that start together get the same result, whether they see each other's chains or not.
    /// `index_max` is from a confirmation after the listing, so no chain of this history can be ahead of it.
    pub(super) fn place(&self, catalog: &Catalog, index_max: u64) -> Place {
        let related = self.related(catalog);
        let continued = related.iter().find(|history| !self.has_left(catalog, history, index_max));
        if let Some(history) = continued {
            let is_upgraded = catalog.chains_of(history.id).all(Chain::is_format_1);
            let replaces = if is_upgraded { Replaces::AsBefore } else { Replaces::Nothing };
            let mut place = self.at(history.id.branch, history.parent, replaces);
            place.ancestry.shared_index = history.shared_index;
            place.ancestry.survivor = history.survivor;
            return place;
        }
        let branch = self.next_branch(catalog);
        let Some(left) = related.first() else {
            let is_restored =
                self.restored_from.is_some() || self.label.origin > machine::History::EMPTY_ORIGIN;
            return self.at(
                branch,
                self.restored_from,
                if is_restored { Replaces::All } else { Replaces::Nothing },
            );
        };
        let own = catalog.chains_of(left.id).filter(|chain| chain.name.member == self.member);
        let is_forced = self.survivor().removed > left.survivor.removed
            && !own.clone().any(|chain| self.is_behind(chain));
        // It may have run alone before, without a chain.
        let shared = own.map(Chain::end).max().map_or(self.start, |end| end.min(self.start));
        let parent = Parent { history: left.id, revision: shared.revision };
        if !is_forced {
            // Without labels, the two may have nothing in common but their ids.
            let is_related = self.label.first_request != 0 && left.label.first_request != 0;
            return self.at(branch, is_related.then_some(parent), Replaces::Nothing);
        }
        let mut place = self.at(branch, Some(parent), Replaces::Parent(left.id));
        // Format 1 names no index.
        place.ancestry.shared_index = shared.index.max(1);
        if !is_raised(shared.revision, self.start.revision)
            && catalog.chains_of(left.id).all(|chain| chain.ends_by(shared))
        {
            place.continues = left.id;
        }
        place
    }

    /// Returns the histories that this member may be a part of, the most likely one first.
    fn related<'a>(&self, catalog: &'a Catalog) -> Vec<&'a History> {
        let has_member = |history: &History, member: u64| {
            catalog.chains_of(history.id).any(|chain| chain.name.member == member)
        };
        let age = |history: &History| {
            let chains = catalog.chains_of(history.id);
            let known = chains.filter(|chain| chain.is_format_1() || chain.ancestry().is_some());
            known.map(|chain| (chain.ancestry().map_or(0, |it| it.branch), chain.name)).max()
        };
        let mut related: Vec<&History> = catalog.histories.iter().collect();
        related.retain(|it| {
            it.id.cluster == self.cluster && !it.label.contradicts(self.label) && age(it).is_some()
        });
        related.sort_by_key(|history| std::cmp::Reverse(age(history)));
        // A member does not return to a history that it has left.
        if let Some(own) = related.iter().position(|history| has_member(history, self.member)) {
            related.truncate(own + 1);
        }
        related.sort_by_key(|history| {
            let peers = self.membership.members().filter(|peer| has_member(history, peer.id));
            std::cmp::Reverse((has_member(history, self.member), peers.count()))
        });
        related
    }

    /// Returns whether `history` has states that this member has not gone through, or may get them.
    fn has_left(&self, catalog: &Catalog, history: &History, index_max: u64) -> bool {
        // After `--force-new-cluster`, the other members may even be running, and do not know of their removal.
        let Survivor { member, removed } = history.survivor;
        let has_parted = self.survivor().removed > removed
            || self.membership.removed().len()
                < removed + usize::from(self.membership.is_removed(member));
        let is_ahead = |chain: &Chain| {
            let member = chain.name.member;
            // A learner of etcds has no label, and another id in each cluster.
            let is_unknown = self.label.first_request == 0 && !self.membership.knows(member);
            let has_ended =
                member == self.member || self.membership.is_removed(member) || is_unknown;
            has_ended && self.is_behind(chain)
                || chain.files.iter().any(|file| file.name.batch.index > index_max)
        };
        has_parted || catalog.chains_of(history.id).any(is_ahead)
    }

    /// Returns whether a further confirmation could change the place.
    pub(super) fn is_unsure(&self, catalog: &Catalog) -> bool {
        self.place(catalog, self.confirmed.index).history != self.place(catalog, u64::MAX).history
    }

    fn is_behind(&self, chain: &Chain) -> bool {
        // Alone, a member catches up with nobody, and clients may have written before the confirmation.
        !chain.ends_by(if self.is_alone() { self.start } else { self.confirmed })
    }

    fn survivor(&self) -> Survivor {
        match self.membership.removed().len() {
            removed @ 1.. if self.is_alone() => Survivor { member: self.member, removed },
            _ => Survivor::default(),
        }
    }

    fn is_alone(&self) -> bool {
        self.membership.members().len() == 1
    }

    fn next_branch(&self, catalog: &Catalog) -> u64 {
        let is_taken = |chain: &&Chain| {
            catalog.history(chain.history).is_some()
                || chain.ancestry().is_some_and(|it| {
                    it.label.contradicts(self.label) || it.survivor != self.survivor()
                })
        };
        let chains = catalog.chains.iter().filter(|chain| chain.name.cluster == self.cluster);
        chains
            .filter(is_taken)
            .map(|chain| chain.history.branch)
            .max()
            .unwrap_or(0)
            .saturating_add(1)
    }

    fn at(&self, branch: u64, parent: Option<Parent>, replaces: Replaces) -> Place {
        let address = self.membership.member(self.member).map_or(0, |own| address(&own.peer_urls));
        let ancestry = Ancestry {
            branch,
            label: self.label,
            survivor: self.survivor(),
            shared_index: 0,
            address,
            revision: self.start.revision,
            parent,
        };
        let history = HistoryId { cluster: self.cluster, branch };
        Place { history, ancestry, continues: history, replaces }
    }
}
