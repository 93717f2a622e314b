//! A leader appends no request of a member behind that member's removal.
//!
//! The member would stop without the outcome. Its caller would repeat the request at another
//! member, and both attempts would be applied.

use raft::{GetEntriesContext, StateRole};

use super::{Consensus, convert, proposal_buffer};
use crate::request_id::is_of_member;

impl Consensus {
    /// Returns whether this member leads, and must drop a `request` that `sender` proposes.
    pub(super) fn follows_removal(&self, sender: u64, request: &bytes::Bytes) -> bool {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Leader {
            return false;
        }
        if raft.prs().get(sender).is_none() {
            return true;
        }
        if !raft.has_pending_conf() {
            return false;
        }
        let (index, context) = (raft.pending_conf_index, GetEntriesContext::empty(false));
        let change = raft.raft_log.slice(index, index + 1, None, context).unwrap_or_default();
        let change: Vec<_> = change.into_iter().map(convert::entry_out).collect();
        // A former leader also passes on the requests of members that stay.
        proposal_buffer::removes(&change, sender)
            && machine::request_id(request).is_some_and(|id| is_of_member(id, sender))
    }
}
