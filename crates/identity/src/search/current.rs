//! Members of this build. They have no rules of their own here: this module plays the part of the
//! crate `node`, and carries out what the real functions decide.

use std::sync::LazyLock;

use machine::Marks;

use super::evidence::Ignored;
use super::questions::{Answer, Asked, Comparison, Decided, Shown};
use super::world::{ALL, Build, Disk, Host, Hosts, Phase, Token, Verdict, World};
use crate::{
    Admission, AfterStop, Decision, Files, Force, Reaction, Reason, Receiver, Sender, StopCause,
    Stopped, Unstarted,
};

pub(super) fn marks_of(token: Token) -> Marks {
    static MARKS: LazyLock<[Marks; 4]> =
        LazyLock::new(|| Token::ALL.map(|token| Marks::of_token(token.text())));
    MARKS[token as usize]
}

fn admission(host: usize, own: &Host, leader: &Host) -> Admission {
    let Disk { list, history, marks, is_blank, .. } = &own.disk;
    let is_lone_leader = list.voters == Hosts::only(host) && !is_blank;
    let sender = Sender {
        history: leader.history(),
        marks: (leader.build == Build::Current).then_some(leader.disk.marks),
        is_known: list.knows(leader.disk.id),
        is_leader: true,
    };
    crate::admit(&Receiver { history: *history, marks: *marks, is_lone_leader }, &sender)
}

pub(super) fn admits(host: usize, own: &Host, leader: &Host) -> bool {
    admission(host, own, leader) == Admission::Deliver
}

/// Lets a leader and its followers learn from each other's messages.
pub(super) fn exchange(world: &mut World, leader: usize) {
    let hosts = &mut world.hosts;
    let senders = hosts[leader].process.followers.filter(|it| hosts[it].build == Build::Current);
    if !senders.has(leader) {
        return;
    }
    for host in senders.iter() {
        if hosts[host].disk.marks != hosts[leader].disk.marks {
            let marks = hosts[host].disk.marks.merged(hosts[leader].disk.marks);
            (hosts[host].disk.marks, hosts[leader].disk.marks) = (marks, marks);
        }
    }
    let own = hosts[leader].history();
    if own.first_request == 0 {
        let peers = hosts[leader].disk.list.members.without(leader).iter();
        let histories = peers.map(|peer| senders.has(peer).then(|| hosts[peer].history()));
        hosts[leader].disk.history = crate::common_history(own, histories).unwrap_or(own);
    }
}

pub(super) fn after_stop(world: &World, host: usize, cause: StopCause) -> AfterStop {
    let disk = &world.hosts[host].disk;
    let (is_alone, has_log) = (disk.list.voters == Hosts::only(host), disk.id != 0);
    crate::after_stop(Stopped { cause, mode: world.mode, is_alone, has_log })
}

pub(super) fn watch(world: &mut World, host: usize, peer: usize) {
    let (own, other) = (&world.hosts[host], &world.hosts[peer]);
    let learners = own.disk.list.members - own.disk.list.voters;
    let is_following = own.flags.is_replica && learners.has(host);
    let is_asked =
        (world.calls(peer, host) && !other.has_wrong_url) || (is_following && learners.has(peer));
    let is_paused = own.process.phase == Phase::Paused;
    let compare = || Comparison {
        id: own.disk.id,
        own: Shown { is_confirmed: world.serves(host) || is_paused, ..shown(world, host) },
        token: own.flags.token,
        has_served: own.process.has_served || is_paused,
        has_writes: own.disk.log.writes != 0,
        is_following,
        other: shown(world, peer),
    };
    let reaction = if is_asked && !own.disk.is_blank { compare().reaction() } else { None };
    let has_rival = other.leads()
        && world.is_addressed(host, peer)
        && admission(host, own, other) == Admission::Rival;
    if matches!(reaction, Some(Reaction::Stop(_))) {
        world.leave_behind(host, peer);
    } else if reaction.is_some() || has_rival {
        world.halt(host, Phase::Paused);
    }
}

pub(super) fn start(world: &mut World, host: usize) {
    world.notice_evidence(host);
    let own = &mut world.hosts[host];
    let token = own.flags.token;
    let is_void = |noted| noted != token && crate::voids_note(token.text(), marks_of(noted));
    if own.disk.id == 0 && own.disk.noted_token.is_some_and(is_void) {
        own.disk = Disk::default();
    }
    let Decided { decision, peer, notes_claim, claimants } = decide(world, host);
    let listed = peer.map(|it| world.hosts[it].disk.list.members).filter(|it| it.has(host));
    let is_refused = ALL.iter().any(|peer| {
        let (own, other) = (&world.hosts[host], &world.hosts[peer]);
        world.refuses(peer, host)
            && crate::believes_removal(own.history(), other.history(), world.serves(peer))
    });
    let own = &mut world.hosts[host];
    if notes_claim && own.disk.noted_token.is_none() {
        (own.disk.noted_token, own.disk.noted_peers) = (Some(token), listed.unwrap_or_default());
    }
    if notes_claim {
        own.disk.noted_claimants = own.disk.noted_claimants | claimants;
    }
    match decision {
        Decision::Resume => world.run(host),
        Decision::CatchUp(limits) => {
            world.run(host);
            world.hosts[host].process.index_min = limits.log_min.index.try_into().expect("short");
        }
        Decision::Force => {
            if own.disk.had_force_flag && own.disk.list.voters.len() > 1 {
                world.past.ignore(Ignored::OwnFiles);
            }
            if world.hosts[host].disk.is_just_restored() {
                world.check_founding(host);
                world.check_election(host, Hosts::only(host));
                // The label of restored data awaits its first request, also at a forced start.
                world.last_request += 1;
                world.hosts[host].disk.history.first_request = world.last_request;
            }
            world.remove_others(host);
            world.run(host);
        }
        Decision::Bootstrap => world.bootstrap(host),
        Decision::LookUp => world.look_up(host),
        Decision::Join => {
            let is_asked =
                own.flags.is_existing && own.disk.id == 0 && own.process.vanished.is_none();
            let is_replica = own.flags.is_replica;
            world.join(host, peer.expect("a peer lists the member"));
            let is_announced = world.announced.is_some_and(|it| it.id == world.hosts[host].disk.id);
            if !is_asked && !is_replica && is_announced {
                world.past.ignore(Ignored::OwnSettings);
            }
        }
        Decision::Rejoin => world.rejoin(host, peer.expect("a peer lists the member")),
        Decision::Exit => {
            own.disk.verdict = None;
            world.halt(host, Phase::Retired);
        }
        Decision::Wait(_) => {}
        // It forgets its verdict, and gets it again for as long as a peer refuses it.
        Decision::Refuse(Reason::RemovalUnexplained) if !is_refused => own.disk.verdict = None,
        Decision::Refuse(_) => world.halt(host, Phase::Starting),
        other => unreachable!("no host has the files or flags for {other:?}"),
    }
}

/// Returns what a starting member decides now.
pub(super) fn decide(world: &World, host: usize) -> Decided {
    let own = &world.hosts[host];
    let files = files(own);
    let mut asked = Asked { host, flags: own.flags, mode: world.mode, files, ..Asked::default() };
    if own.flags.forces && own.process.vanished.is_none() {
        asked.force = if own.disk.had_force_flag { Force::Repeated } else { Force::Ordered };
    }
    if matches!(files, Files::Unchecked | Files::LeftBehind) {
        return asked.decide();
    }
    (asked.id, asked.cluster, asked.history) = match (own.process.vanished, own.disk.verdict) {
        (Some(run), _) => (run.id, run.cluster, run.history),
        (_, Some(Verdict::LeftBehind { cluster, history })) => (own.disk.id, cluster, history),
        _ => (own.disk.id, own.disk.list.cluster, own.history()),
    };
    if files == Files::Restored {
        asked.flags = own.restored_with.expect("a restore has made the files");
    }
    asked.was_claimed = own.disk.noted_token.is_some();
    asked.has_silent_witness = world.has_silent_witness(host);
    asked.named = world.named_by(host);
    asked.claimants = own.disk.noted_claimants;
    let callers = ALL.filter(|peer| world.calls(peer, host) && !world.hosts[peer].has_wrong_url);
    for peer in world.with_listed(host, asked.named | asked.claimants | callers).iter() {
        asked.answers[peer] = Some(answer(world, host, peer));
    }
    // Other decisions do not depend on logs, and are remembered across states without them.
    if files == Files::EntriesLost {
        asked.list = own.disk.list;
        asked.indexes = world.hosts.each_ref().map(|it| it.disk.log.index);
        asked.acknowledged = world.hosts.each_ref().map(|it| it.process.acknowledged[host]);
    }
    asked.decide()
}

fn files(own: &Host) -> Files {
    match own.disk.verdict {
        _ if own.process.vanished.is_some() => Files::Vanished,
        _ if own.process.phase == Phase::Paused => Files::Paused,
        None if own.disk.is_just_restored() => Files::Restored,
        None if own.disk.id != 0 => Files::Unchecked,
        None => Files::Empty,
        Some(Verdict::Removed) => Files::Removed,
        Some(Verdict::LostEntries) if !own.disk.is_blank => Files::EntriesLost,
        Some(Verdict::LeftBehind { .. }) if own.disk.log.writes != 0 => Files::LeftBehind,
        Some(Verdict::LostEntries | Verdict::LeftBehind { .. }) => Files::LogLost,
    }
}

fn answer(world: &World, host: usize, peer: usize) -> Answer {
    let other = &world.hosts[peer];
    let waits = other.process.phase == Phase::Starting;
    if world.answers(peer, host) {
        Answer::Member(shown(world, peer))
    } else if !world.is_connected(peer, host) || other.build == Build::Etcd {
        Answer::Silence
    } else if waits && matches!(files(other), Files::Empty | Files::Restored) {
        let was_claimed = other.disk.noted_token.is_some();
        Answer::Unstarted(Unstarted { is_restored: other.disk.id != 0, was_claimed })
    } else if waits && files(other) == Files::EntriesLost {
        Answer::ShortLog(shown(world, peer))
    } else {
        Answer::Silence
    }
}

fn shown(world: &World, host: usize) -> Shown {
    let own = &world.hosts[host];
    let (mut list, history) = (own.disk.list, own.history());
    if own.disk.is_blank {
        list.members = Hosts::default();
    }
    Shown {
        list,
        history,
        marks: (own.build == Build::Current).then_some(own.disk.marks),
        promoted_from: own.disk.promoted_from,
        is_confirmed: world.serves(host),
    }
}
