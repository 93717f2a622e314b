//! Finds members whose roles may differ from those here, and watches their keys (`docs/internals/mixed.md`).
//!
//! Release 0.9.0 orders some permissions in another way, and a log entry does not say which release has applied it before.
//! Most such differences never matter, and an alarm stops the cluster. So they are reported, and only different keys raise
//! the alarm. Every member checks, because the leader may be of that release.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use machine::RoleOrder;
use node::Now;
use proto::etcdserverpb::AlarmType;

use super::keys::{self, ask};
use super::{hex, raise};
use crate::context::Context;
use crate::runtime::{MemberRequest, MemberResponse, RolesReported};

const INTERVAL: Duration = Duration::from_secs(1);
/// A snapshot can replace roles at one auth revision.
const ANSWER_AGE_MAX: Duration = Duration::from_mins(1);
/// A grant may wait for this long, and its client waits for 5 s by default.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Hashes read the whole store, so a comparison is followed by a pause that is this many times as long.
const PAUSE_FACTOR: u32 = 20;

/// How the roles of another member relate to those here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Likeness {
    /// They are equal, or it is an etcd, which does not tell but sorts alike.
    Alike,
    /// They differ at one auth revision.
    Different,
    /// It is of release 0.9.0, which does not tell.
    SortsStably,
}

/// Returns the other members that can be asked.
pub(crate) fn connected(context: &Context) -> Vec<u64> {
    let own = context.status().member();
    let is_connected = |id: &u64| *id != own && context.peers.is_up(*id);
    context.cluster().members().map(|member| member.id).filter(is_connected).collect()
}

/// Returns `None` if `peer` does not answer, or is at another auth revision.
pub(crate) async fn compare(context: &Context, peer: u64) -> Option<Likeness> {
    match ask(context, peer, MemberRequest::Roles, TIMEOUT).await? {
        MemberResponse::Roles(RolesReported::Etcd) => Some(Likeness::Alike),
        MemberResponse::Roles(RolesReported::Former) => Some(Likeness::SortsStably),
        MemberResponse::Roles(RolesReported::Hash(theirs)) => {
            let ours = context.reader().auth().roles_hash();
            let likeness = if ours == theirs { Likeness::Alike } else { Likeness::Different };
            (ours.revision == theirs.revision).then_some(likeness)
        }
        other => unreachable!("a request for roles is answered by them, not {other:?}"),
    }
}

/// Runs for as long as the member does.
pub(super) async fn watch(context: Rc<Context>) {
    let mut survey = Survey::default();
    let (mut suspects, mut next_comparison) = (Vec::new(), context.now());
    // For each suspect, the applied index here at which its keys were equal.
    let mut equal_at = BTreeMap::new();
    loop {
        context.sleep(INTERVAL).await;
        let former = std::mem::replace(&mut suspects, survey.suspects(&context).await);
        context.stats.role_suspects.store(suspects.len() as u64, Ordering::Relaxed);
        for peer in suspects.iter().filter(|peer| !former.contains(peer)) {
            tracing::warn!(
                remote_peer_id = hex(*peer),
                "another member may have other permissions; run `quorate ctl compare`"
            );
        }
        equal_at.retain(|peer, _| suspects.contains(peer));
        let (started, applied) = (context.now(), context.status().applied_index());
        if started.0 < next_comparison.0 || context.reader().has_alarm(AlarmType::Corrupt) {
            continue;
        }
        for &peer in &suspects {
            if equal_at.get(&peer) != Some(&applied) && check_keys(&context, peer).await {
                equal_at.insert(peer, applied);
            }
        }
        next_comparison = Now(context.now().0 + context.since(started) * PAUSE_FACTOR);
    }
}

/// What is known about the roles of the others.
#[derive(Default)]
struct Survey {
    revision: u64,
    /// The most doubtful order since all keys were unique: a role keeps its order when it shrinks.
    order: Option<RoleOrder>,
    /// The last answer of each member, with the auth revision here before it.
    answers: BTreeMap<u64, (u64, Likeness)>,
    all_asked: Now,
}

impl Survey {
    /// Asks those whose answers are outdated, and returns the members whose roles may differ.
    async fn suspects(&mut self, context: &Context) -> Vec<u64> {
        let auth = context.reader().auth();
        let revision = auth.revision();
        if std::mem::replace(&mut self.revision, revision) != revision {
            self.order = match auth.role_order() {
                RoleOrder::Unique => None,
                order => self.order.max(Some(order)),
            };
        }
        // Of two members with different roles, at least one has a key twice. So most clusters ask nothing.
        let peers = if self.order.is_some() { connected(context) } else { Vec::new() };
        self.answers.retain(|peer, _| peers.contains(peer));
        let is_recent = context.since(self.all_asked) < ANSWER_AGE_MAX;
        if !is_recent {
            self.all_asked = context.now();
        }
        for peer in peers {
            // A member that has just connected may run another release now.
            let is_current = is_recent
                && context.peers.settled([peer], context.now()) == 1
                && self.answers.get(&peer).is_some_and(|(asked_at, _)| *asked_at == revision);
            if !is_current && let Some(likeness) = compare(context, peer).await {
                self.answers.insert(peer, (revision, likeness));
            }
        }
        let suspects = self.answers.iter().filter(|(_, (_, likeness))| match likeness {
            Likeness::Alike => false,
            Likeness::Different => true,
            Likeness::SortsStably => self.order == Some(RoleOrder::ByRelease),
        });
        suspects.map(|(peer, _)| *peer).collect()
    }
}

/// Raises the alarm if `peer` has other keys. Returns whether they were found equal.
async fn check_keys(context: &Rc<Context>, peer: u64) -> bool {
    let found = keys::is_equal(context, peer).await;
    if found != Some(false) {
        return found.is_some();
    }
    tracing::error!(
        remote_peer_id = hex(peer),
        "another member has other keys; run `quorate ctl compare`"
    );
    // A learner must not stop the voters.
    let is_voter = |id| context.cluster().member(id).is_some_and(|member| !member.is_learner);
    if is_voter(peer) && is_voter(context.status().member()) {
        raise(context, 0);
    }
    false
}
