//! The messages that are left out, and the cases in which they are needed.

use super::*;

#[test]
fn only_a_pair_that_is_a_majority_confirms_a_read_alone() {
    for (size, reads) in [(2, 1), (3, 1), (4, 0), (5, 0)] {
        let mut cluster = Cluster::new(size);
        let leader = cluster.elect();
        let follower = 1 + leader % size;
        cluster.member(follower).consensus.read_index(7);
        for id in [follower, leader, follower] {
            let messages = cluster.member(id).work();
            cluster.deliver(messages);
        }
        assert_eq!(cluster.member(follower).reads.len(), reads, "{size}");
    }
}

#[test]
fn a_follower_of_a_new_leader_drops_the_read_index_of_the_former_one() {
    let mut cluster = Cluster::new(3);
    let old = cluster.elect();
    let followers = [1 + old % 3, 1 + (old + 1) % 3];
    for id in followers {
        cluster.member(id).consensus.read_index(7);
        let request = cluster.member(id).work();
        cluster.deliver(request);
    }
    let responses = cluster.member(old).work();
    assert_eq!(responses.len(), 2);
    cluster.cut.insert(old);
    cluster.elect();
    cluster.cut.clear();
    cluster.deliver(responses);
    cluster.settle();
    assert!(followers.iter().all(|id| cluster.member(*id).reads.is_empty()));
}

#[test]
fn a_commit_index_gets_no_response_and_a_lost_one_is_made_up_for() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let follower = 1 + leader % 3;
    cluster.member(leader).consensus.propose([Bytes::from_static(b"a")]).unwrap();
    let entries = cluster.member(leader).work();
    cluster.deliver(entries);
    let _lost = (cluster.member(follower).work(), cluster.member(follower).sync());
    cluster.settle();
    cluster.member(leader).consensus.send_commit();
    cluster.settle();
    assert_eq!(cluster.member(follower).requests(), ["a"]);
    let last = cluster.member(leader).consensus.last();
    assert_eq!(cluster.member(leader).consensus.matched_by(follower), Some(last - 1));
    cluster.tick();
    assert_eq!(cluster.member(leader).consensus.matched_by(follower), Some(last));
}
