//! Members whose disks finish no job, and members that are not to lead.

use super::*;

/// Returns a cluster of three, its leader, and a follower.
fn elected() -> (Cluster, u64, u64) {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    (cluster, leader, leader % 3 + 1)
}

/// Lets all members work, and all disks except that of `hung`.
fn run_without_disk(cluster: &mut Cluster, hung: u64, rounds: usize) {
    for _ in 0..rounds {
        let mut messages = Vec::new();
        for (id, member) in &mut cluster.members {
            messages.extend(member.work());
            if *id != hung {
                messages.extend(member.sync());
            }
        }
        cluster.deliver(messages);
    }
}

#[test]
fn a_leader_steps_down_and_passes_on_proposals_without_its_disk() {
    let (mut cluster, leader, follower) = elected();
    cluster.member(leader).consensus.propose(["first".into()]).unwrap();
    run_without_disk(&mut cluster, leader, 5);
    cluster.member(follower).consensus.propose(["second".into()]).unwrap();
    let consensus = &mut cluster.member(leader).consensus;
    consensus.degradation.bypasses_disk = true;
    consensus.step_down();
    run_without_disk(&mut cluster, leader, 20);
    assert!(cluster.leader().is_some_and(|successor| successor != leader));
    cluster.member(follower).consensus.propose(["third".into()]).unwrap();
    run_without_disk(&mut cluster, leader, 10);
    assert_eq!(cluster.member(follower).requests(), ["first", "second", "third"]);
}

#[test]
fn heartbeats_take_bounded_memory_at_a_follower_whose_disk_hangs() {
    let (mut cluster, leader, follower) = elected();
    cluster.member(leader).consensus.propose(["first".into()]).unwrap();
    for _ in 0..6000 {
        cluster.members.values_mut().for_each(|member| member.consensus.tick());
        run_without_disk(&mut cluster, follower, 2);
    }
    let consensus = &cluster.member(follower).consensus;
    assert!(consensus.persisting.len() < 5000);
    assert_eq!(consensus.status().leader, leader);
}

#[test]
fn a_member_that_is_not_to_lead_campaigns_after_the_others_or_never() {
    let first_campaign = |campaigns| {
        let (mut cluster, _, follower) = elected();
        let member = cluster.member(follower);
        member.consensus.degradation.campaigns = campaigns;
        let ticks = (1..10 * ELECTION_TICKS).find(|_| {
            member.consensus.tick();
            !member.work().is_empty()
        });
        assert!(member.consensus.is_leaderless(), "it votes for others");
        ticks
    };
    assert!(first_campaign(Campaigns::Normally).unwrap() < 2 * ELECTION_TICKS);
    assert!(first_campaign(Campaigns::Last).unwrap() >= 2 * ELECTION_TICKS - 1);
    assert_eq!(first_campaign(Campaigns::Never), None);
}
