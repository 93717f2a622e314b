//! Compares this member's cluster with what other members say of theirs, to find a split after the start.
//!
//! The caller has the network. It asks [`suspects`], and the members whose connections it has refused.

use identity::{Profile, View};
use machine::membership::is_self_promoting;
use node::SplitWatch;

use crate::context::Context;
use crate::repair::{Replaced, confirmed_cluster, database_bytes};

/// Returns this member's view, without a confirmation.
pub(crate) fn view(context: &Context, replaced: &Replaced) -> View {
    let status = context.status();
    let members = (*context.cluster()).clone();
    let met = members
        .members()
        .filter(|it| it.is_learner && is_self_promoting(it.id) && context.peers.has_met(it.id));
    let profile = Profile {
        history: status.history(),
        marks: Some(status.label().marks),
        log: Some(status.log()),
        is_leaderless: status.leader() == 0,
        database_bytes: database_bytes(context),
        promotion: status.split_watch().and_then(SplitWatch::promotion),
        replaced: replaced.recent(context),
        met_learners: met.map(|member| member.id).collect(),
    };
    View { cluster: status.cluster(), members, is_confirmed: false, profile }
}

/// Returns the URLs of the learners that may have been promoted without this member, which they would not call. `None` if no
/// promotion concerns it.
pub(crate) fn suspects(context: &Context) -> Option<Vec<String>> {
    let (status, membership) = (context.status(), context.cluster());
    let is_founder = status.split_watch().and_then(SplitWatch::promotion).is_some()
        && membership.is_last_voter(status.member());
    let learners = membership.members().filter(|it| it.is_learner && it.id != status.member());
    let urls =
        learners.filter(|it| !context.peers.is_up(it.id)).flat_map(|it| it.peer_urls.clone());
    (is_founder || status.standby().is_some()).then(|| urls.collect())
}

/// Stops the member if one of `others` has left it behind.
pub(crate) async fn compare(context: &Context, replaced: &Replaced, others: &[View]) {
    let status = context.status();
    let Some(split_watch) = status.split_watch() else { return };
    let members = context.cluster();
    let may_be_rival = others.iter().any(|it| {
        !it.lineage().contradicts(status.lineage()) && it.has_members_unknown_to(&members)
    });
    let is_confirmed =
        may_be_rival && status.is_announced() && confirmed_cluster(context).await.is_ok();
    split_watch.compare(
        status,
        context.reader(),
        &View { is_confirmed, ..view(context, replaced) },
        others,
    );
}
