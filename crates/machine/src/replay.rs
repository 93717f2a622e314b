//! Follows the membership through log entries, without the rest of the state.

use prost::Message as _;
use proto::raftpb;

use crate::command::{self, Command};
use crate::membership::{Member, Membership, MembershipChange};

/// Applies `entry` to `membership` if it changes a member or its attributes.
///
/// Whether the addition of a member was refused may depend on what the log does not say, such as
/// the limit on learners; `was_added` decides that.
pub fn replay_membership(
    membership: &mut Membership,
    entry: &raftpb::Entry,
    was_added: impl Fn(&Member) -> bool,
) {
    if entry.r#type() != raftpb::EntryType::EntryConfChange {
        let command = command::decode(&entry.data).map(|request| request.command);
        if let Ok(Command::Attributes { id, name, client_urls }) = command {
            membership.set_attributes(id, name, client_urls);
        }
        return;
    }
    let change = raftpb::ConfChange::decode(entry.data.clone()).ok();
    let Some(change) = change.and_then(|change| command::decode_conf_change(&change).ok()) else {
        return;
    };
    let is_refused = matches!(&change, MembershipChange::Add(member) if !was_added(member));
    if !is_refused && membership.check(&change, usize::MAX).is_ok() {
        membership.apply(change);
    }
}
