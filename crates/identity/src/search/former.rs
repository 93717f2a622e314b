//! A model of release 0.10.0, for mixed clusters and for comparison.

use machine::History;

use super::world::{ALL, Flags, Forced, HOSTS, Host, Hosts, Phase, Token, Verdict, World};
use crate::Peers;

pub(super) fn admits(host: usize, own: &Host, leader: &Host) -> bool {
    let list = &own.disk.list;
    let is_rival = list.voters == Hosts::only(host) && !list.knows(leader.disk.id);
    let follows_etcd =
        leader.history() == History::default() && own.history().origin != History::EMPTY_ORIGIN;
    !own.is_foreign_to(leader) && (!is_rival || follows_etcd)
}

pub(super) fn watch(world: &mut World, host: usize, peer: usize) {
    let (own, other) = (&world.hosts[host], &world.hosts[peer]);
    let (list, theirs) = (&own.disk.list, &other.disk.list);
    let is_exempt = own.disk.forced == Some(Forced::Alone) || !own.process.has_served;
    let is_heard = world.calls(peer, host) && !other.has_wrong_url && world.serves(peer);
    let is_related = theirs.cluster == list.cluster || is_restored(other);
    if is_exempt || !is_heard || !is_related || theirs.has_id(|id| list.has_removed(id)) {
        return;
    }
    let has_unknown = world.serves(host) && theirs.has_id(|id| !list.knows(id));
    let is_foreign = own.is_foreign_to(other);
    let mut is_split = has_unknown;
    if is_foreign || own.history() != other.history() {
        let token = Token::ALL[usize::from(list.cluster >> HOSTS)];
        let first = Flags::new(Hosts(list.cluster) & ALL, token).bootstrap(host, 0).list;
        let is_unchanged = own.disk.forced.is_none() && first.ids == list.ids;
        is_split = own.history().origin == History::EMPTY_ORIGIN
            && (((has_unknown || is_foreign) && is_unchanged)
                || (has_unknown && !is_foreign && list.voters == Hosts::only(host)));
    }
    if is_split {
        world.leave_behind(host, peer);
    }
}

pub(super) fn start(world: &mut World, host: usize) {
    let (Host { disk, flags, process, .. }, is_full) = (world.hosts[host], world.rejoins(host));
    let needs_person =
        matches!(disk.verdict, Some(Verdict::LeftBehind { .. })) && disk.log.writes != 0;
    if disk.id != 0 && disk.verdict.is_none() {
        return world.run(host);
    } else if disk.id != 0 && (!is_full || needs_person) {
        return;
    }
    let is_new = disk.noted_token.is_none() && !process.was_claimed;
    match survey(world, host) {
        (Peers::KnownToQuorum, Some(peer)) if is_full => world.rejoin(host, peer),
        (Peers::Added, Some(peer)) if is_full => world.join(host, peer),
        (Peers::Unlisted, _) if disk.verdict == Some(Verdict::Removed) => {
            world.hosts[host].disk.verdict = None;
            world.halt(host, Phase::Retired);
        }
        _ if disk.id != 0 => {}
        (said, _) if flags.is_existing && !is_full && said != Peers::KnownToQuorum => {
            world.look_up(host)
        }
        (Peers::Silent, _) if is_full => {}
        (Peers::New | Peers::Silent, _) if is_new && !flags.is_existing => world.bootstrap(host),
        // It refuses, and the next process has forgotten the claim.
        (Peers::New, _) if !flags.is_existing => world.halt(host, Phase::Starting),
        (said, peer) if said.is_claim() && flags.initial.len() == 1 && !flags.is_existing => {
            let peers = peer.map_or(disk.noted_peers, |it| world.hosts[it].disk.list.members);
            let disk = &mut world.hosts[host].disk;
            (disk.noted_token, disk.noted_peers) = (Some(flags.token), peers);
        }
        (said, _) => world.hosts[host].process.was_claimed |= is_full && said.is_claim(),
    }
}

fn is_restored(host: &Host) -> bool {
    host.history().origin > History::EMPTY_ORIGIN
}

/// Returns what the peers say, and the peer that the member goes by.
fn survey(world: &World, host: usize) -> (Peers, Option<usize>) {
    let own = &world.hosts[host];
    let asked = world.with_listed(host, world.named_by(host));
    let heard = ALL.filter(|peer| {
        let other = &world.hosts[peer];
        let is_asked = asked.has(peer) || (world.calls(peer, host) && !other.has_wrong_url);
        world.answers(peer, host) && !other.disk.is_blank && is_asked
    });
    let trusted = heard.filter(|peer| is_trusted(world, host, peer, asked));
    let is_outranked = |peer: usize| {
        let outranks =
            |it: usize| world.serves(it) && !world.hosts[it].is_foreign_to(&world.hosts[peer]);
        !world.serves(peer) && trusted.iter().any(outranks)
    };
    let best = trusted.iter().filter(|peer| !is_outranked(*peer)).max_by_key(|&peer| {
        let list = &world.hosts[peer].disk.list;
        let is_established = !awaits_founder(world, host, peer);
        [list.members.has(host), world.serves(peer), is_established, !list.started.has(host)]
    });
    if let Some(said) = best.and_then(|peer| classify(world, host, peer, trusted)) {
        return (said, best);
    }
    let is_new = |peer: usize| {
        (world.hosts[peer].is_new() && world.is_connected(peer, host))
            || (world.answers(peer, host) && awaits_founder(world, host, peer))
    };
    let said = if (heard - trusted).iter().any(|peer| claims(world, host, peer)) {
        Peers::OtherCluster
    } else if world.has_silent_witness(host) {
        Peers::KnownWithoutQuorum
    } else if own.flags.initial.without(host).iter().all(is_new) {
        Peers::New
    } else {
        Peers::Silent
    };
    (said, None)
}

fn claims(world: &World, host: usize, peer: usize) -> bool {
    let other = &world.hosts[peer];
    let is_derived = other.disk.list.cluster == world.hosts[host].flags.derived_cluster();
    other.disk.list.members.has(host) && (is_derived || world.serves(peer) || is_restored(other))
}

fn is_trusted(world: &World, host: usize, peer: usize, asked: Hosts) -> bool {
    let (own, other) = (&world.hosts[host], &world.hosts[peer]);
    let list = &other.disk.list;
    if let Some(Verdict::LeftBehind { cluster, history }) = own.disk.verdict {
        list.cluster == cluster && !history.contradicts(other.history())
    } else if own.disk.id != 0 {
        !own.is_foreign_to(other)
    } else if asked.is_empty() {
        claims(world, host, peer)
    } else {
        let is_listed = !list.started.is_empty() && list.members.has(host);
        let is_derived = list.cluster == own.flags.derived_cluster();
        asked.has(peer) && (own.flags.is_existing || is_derived || is_restored(other) || is_listed)
    }
}

fn awaits_founder(world: &World, host: usize, peer: usize) -> bool {
    let (flags, list) = (world.hosts[host].flags, &world.hosts[peer].disk.list);
    (list.cluster, list.ids[host]) == (flags.derived_cluster(), flags.derived_id(host))
        && !(flags.is_existing || list.started.has(host) || is_restored(&world.hosts[peer]))
}

fn classify(world: &World, host: usize, best: usize, trusted: Hosts) -> Option<Peers> {
    let (own, list) = (&world.hosts[host].disk, &world.hosts[best].disk.list);
    let cluster = trusted.filter(|peer| !world.hosts[peer].is_foreign_to(&world.hosts[best]));
    let mut lists = cluster.iter().map(|peer| &world.hosts[peer].disk.list);
    let has_run = lists.any(|it| it.ids[host] == list.ids[host] && it.started.has(host));
    let is_rival = |peer| world.serves(peer) && world.calls(peer, host);
    let is_stale = own.verdict == Some(Verdict::Removed) && list.ids[host] == own.id;
    let makes_majority = list.voters.has(host) && cluster.with(host).has_most_of(list.voters);
    Some(match world.serves(best) {
        _ if (trusted - cluster).iter().any(is_rival) => Peers::OtherCluster,
        true if !list.members.has(host) => Peers::Unlisted,
        _ if !list.members.has(host) || is_stale => Peers::Unsure,
        true if has_run => Peers::KnownToQuorum,
        false if has_run => Peers::KnownWithoutQuorum,
        works if awaits_founder(world, host, best) => works.then_some(Peers::New)?,
        works if works || makes_majority => Peers::Added,
        _ => Peers::Unsure,
    })
}
