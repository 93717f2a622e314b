//! Whether a member whose log has lost acknowledged entries may keep its ID: rule 6.

use std::collections::BTreeSet;

use machine::membership::{Member, Membership};

use crate::planted::{Planted, is_planted};
use crate::{Answers, LogEnd, ShortLog, Surveyed, View};

/// What the other voters say about entries that a leader has once missed in this member's log.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Recheck {
    /// A leader still misses them, or a voter cannot tell.
    #[default]
    Stands,
    /// A voter does not answer.
    Open,
    /// The member may run under its ID, within these limits.
    Lapsed(CatchUp),
}

/// Stands in for the promises that a member has forgotten, until it has caught up.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
pub struct CatchUp {
    /// It votes for no member, not even for itself, whose log ends before this entry.
    pub log_min: LogEnd,
    /// It follows no leader of an earlier term, and votes only in later terms.
    pub term_min: u64,
}

/// Rule 6: the verdict lapses when all other voters answer, and none misses entries any more.
///
/// For example, an operator puts three machines back to snapshots, and m3 boots first. The leader
/// misses entries at m3, which stops. Once the others are back too, no voter has those entries,
/// and nothing is left to protect.
///
/// A voter may also still have them, and only have lost its leadership. Each promise of this
/// member was made to some voter, so the newest log and the highest term among all voters cover
/// what the member has forgotten. A majority would not do: the silent voter may be the one.
///
/// `members` is the member's own list, which counts unless a peer has a newer log.
pub fn recheck(member: u64, own: &ShortLog, members: &Membership, answers: &Answers) -> Recheck {
    let views = answers.values().flatten().filter_map(Surveyed::view);
    let views: Vec<&View> = views.filter(|it| !it.lineage().contradicts(own.lineage)).collect();
    let objects = |view: &&View| {
        let acknowledged = view.profile.log.as_ref().and_then(|it| it.acknowledged.get(&member));
        acknowledged.is_some_and(|index| *index > own.log.end.index)
            || (view.is_confirmed && view.members.member(member).is_none())
    };
    if views.iter().any(objects) || is_planted(Planted::LostEntriesNeverLapse) {
        return Recheck::Stands;
    }
    let lists: Vec<&Membership> = if let Some(current) = views.iter().find(|it| it.is_confirmed) {
        vec![&current.members]
    } else {
        let is_ahead = |it: &&View| it.profile.log.as_ref().is_some_and(|it| it.end > own.log.end);
        let own_list = (!views.iter().any(is_ahead)).then_some(members);
        views.iter().map(|it| &it.members).chain(own_list).collect()
    };
    let is_other_voter = |it: &&Member| !it.is_learner && it.id != member;
    let voters = lists.iter().flat_map(|list| list.members()).filter(is_other_voter);
    let voters: BTreeSet<&Vec<String>> = voters.map(|voter| &voter.peer_urls).collect();
    let mut limits = CatchUp::default();
    let mut is_open = voters.is_empty();
    for urls in voters {
        let (lineage, log) = match urls.iter().find_map(|url| answers.get(url)?.as_ref()) {
            Some(Surveyed::Member(view)) => (view.lineage(), view.profile.log.as_ref()),
            Some(Surveyed::ShortLog(other)) => (other.lineage, Some(&other.log)),
            Some(Surveyed::Unstarted(_) | Surveyed::Forcing(_)) | None => {
                is_open |= !is_planted(Planted::LapseWithSilentVoter);
                continue;
            }
        };
        let Some(log) = log.filter(|_| !lineage.contradicts(own.lineage)) else {
            return Recheck::Stands;
        };
        limits.log_min = limits.log_min.max(log.end);
        limits.term_min = limits.term_min.max(log.term);
    }
    if is_open { Recheck::Open } else { Recheck::Lapsed(limits) }
}
