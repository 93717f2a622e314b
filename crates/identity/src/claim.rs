//! Whether another cluster counts this member as its own: rules 2 and 3.

use machine::membership::{Member, initial_member_id, is_self_promoting};
use machine::{History, Marks};

use crate::planted::{Planted, is_planted};
use crate::{Identity, Lineage, View};

/// What a member knows about itself, with or without data.
#[derive(Debug, Clone, Copy)]
pub struct Local<'a> {
    /// Its name.
    pub name: &'a str,
    /// Its peer URLs.
    pub urls: &'a [String],
    /// The IDs in its files, or else those that a bootstrap would give it.
    pub ids: Identity,
    /// The history of its data.
    pub history: History,
    /// The orders that it has seen.
    pub marks: Marks,
    /// `--initial-cluster-token`.
    pub token: &'a str,
    /// Whether its files know another member, present or removed.
    pub has_known_others: bool,
    /// Whether it is the only voter, or would be.
    pub is_alone: bool,
}

impl Local<'_> {
    /// Rule 2: a peer claims a member if it lists the member's URL and name as started.
    ///
    /// The cluster ID does not matter, because it only reflects the settings of one day. For
    /// example, `kubeadm upgrade` leaves each node with an `--initial-cluster` of one member.
    /// After a lost disk, the node derives a new cluster ID, although nobody wants a new cluster.
    ///
    /// A restore lists its members before they start. Such an entry claims an empty machine,
    /// which would otherwise bootstrap beside the restored data. It does not claim a member that
    /// has known other members: a trial restore with production's URLs must not stop production.
    /// An entry without a name is from `member add`, whose URL may be a mistake, and claims nobody.
    pub fn is_claimed_by(&self, peer: &View) -> bool {
        let Some(entry) = self.entry_in(peer) else { return false };
        let is_blank = !self.has_known_others || is_planted(Planted::RestoreClaimsAnyMember);
        let is_from_restore = peer.began_with_data() && !entry.name.is_empty();
        (entry.has_started() || (is_from_restore && is_blank)) && !self.overrules(peer)
    }

    /// Returns the peer's entry for this member. An entry with another name in another cluster is
    /// that of an earlier machine at the same address.
    pub(crate) fn entry_in<'v>(&self, peer: &'v View) -> Option<&'v Member> {
        let entry =
            peer.members.member_at(self.urls).or_else(|| peer.moved(self.ids, self.name))?;
        let has_name = entry.name.is_empty() || entry.name == self.name;
        let has_name = has_name && !is_planted(Planted::ClaimNeedsClusterId);
        (has_name || peer.cluster == self.ids.cluster).then_some(entry)
    }

    /// Rule 3: an order for a new cluster voids the claim of a cluster that has not seen it.
    ///
    /// The orders are a new token, `--force-new-cluster`, a restore and a promotion. For example,
    /// an operator forces m1, and later the old m2 and m3 return. They lack m1's force mark, so
    /// m1 ignores them. Members that join m1 inherit the mark. If m1 is then put back to a copy
    /// in which it is alone, their claim counts.
    pub fn overrules(&self, peer: &View) -> bool {
        let own = Lineage { cluster: self.ids.cluster, history: self.history };
        has_ordered_data(own, self.marks, peer.lineage(), peer.profile.marks)
            || (own.cluster != peer.cluster && self.has_new_token_for(peer))
    }

    fn has_new_token_for(&self, peer: &View) -> bool {
        let seen = peer.profile.marks.unwrap_or_default();
        if !seen.tokens.lacks_any_of(&self.marks.tokens) || is_planted(Planted::TokenIgnored) {
            return false;
        }
        // etcd records no token. Only the IDs of its first members show it,
        // and a restore or a replacement removes those IDs. A lone voter does not guess, because it
        // would serve an empty store at once. One of several founders cannot serve by itself.
        let mut members = peer.members.members();
        let is_unknown = peer.profile.marks.is_none()
            && (self.is_alone || members.any(|it| is_self_promoting(it.id)));
        let derives = |it: &Member| it.id == initial_member_id(&it.peer_urls, self.token);
        if is_unknown || peer.members.members().any(derives) {
            return seen
                .merged(Marks::of_token(self.token))
                .tokens
                .lacks_any_of(&self.marks.tokens);
        }
        true
    }
}

/// Returns whether a member's data was forced, restored or promoted without the peer.
pub(crate) fn has_ordered_data(
    own: Lineage,
    own_marks: Marks,
    peer: Lineage,
    peer_marks: Option<Marks>,
) -> bool {
    let is_forced = peer_marks.unwrap_or_default().forces.lacks_any_of(&own_marks.forces);
    (is_forced && !is_planted(Planted::OldMembersStopForce))
        || (is_restored(own.history) && own != peer && !is_planted(Planted::OldMembersStopRestore))
}

/// Returns whether a cluster began with restored or promoted data.
pub(crate) fn is_restored(History { origin, first_request }: History) -> bool {
    // After a restore that etcd has served, the log shows the first request, but no origin.
    origin > History::EMPTY_ORIGIN || (origin == 0 && first_request != 0)
}
