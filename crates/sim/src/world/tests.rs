//! Scripted runs, without random clients and faults.

use node::{BackendConfig, HealthConfig, SnapshotConfig};
use proto::etcdserverpb::PutRequest;

use super::*;
use crate::client::Request;
use crate::recovery::rot::damage;
use crate::scenario::{self, Network};

impl World {
    /// Starts three members that keep few entries, and read all pages from their disks.
    fn of_three() -> Self {
        let mut scenario = Scenario::new(1);
        let mut base = node::Config {
            snapshots: SnapshotConfig { count: 5, catch_up_entries: 0, log_bytes_max: 0 },
            backend: BackendConfig { scrub_interval: None, ..BackendConfig::default() },
            health: HealthConfig::default(),
            ..scenario.configs[0].clone()
        };
        base.machine.quota_bytes = 0;
        base.wal.segment_bytes = 64 << 10;
        (base.backend.options.cache_bytes, base.backend.options.training_bytes) = (0, 0);
        scenario.configs = (1..=3).map(|number| scenario::for_member(&base, number, 3)).collect();
        scenario.network =
            Network { delay_max: 300, lost_permille: 0, doubled_permille: 0, late_permille: 0 };
        (scenario.bad_starts, scenario.disk_pause_max) = (0, 500);
        let mut world = Self::with_scenario(1, scenario, false);
        (0..3).for_each(|member| world.start(member).unwrap());
        world
    }

    /// Returns whether the step that has reached the state was the making of a snapshot.
    #[track_caller]
    fn reach(&mut self, is_reached: impl Fn(&Self) -> bool) -> bool {
        let mut was_snapshot = false;
        while !is_reached(self) {
            assert!(self.queue.now() < Duration::from_mins(1), "not reached");
            let due = self.queue.take_next().unwrap();
            was_snapshot = matches!(due, Due::In { step: Step::MakeSnapshot { .. }, .. });
            self.handle(due).unwrap();
        }
        was_snapshot
    }

    fn node(&self, member: usize) -> &node::Node {
        &self.members[member].process.as_ref().expect("it runs").node
    }
}

#[test]
fn a_leader_that_meets_damage_in_a_snapshot_gives_way() {
    const VALUE: &[u8] = b"a value that only a snapshot reads";
    let mut world = World::of_three();
    world.reach(|it| (0..3).all(|member| it.node(member).status().is_announced()));
    let leader = world.leader().unwrap();
    let follower = (leader + 1) % 3;
    world.exit(follower);
    for key in 0..20 {
        // Other pages surround that of the value, so that no commit reads it.
        let value = if key == 10 { VALUE } else { &[b'x'; 2000] };
        let put =
            PutRequest { key: format!("{key}").into(), value: value.into(), ..Default::default() };
        world.call(leader, None, Request::Put(put));
        world.reach(|it| it.history.calls().next().is_none());
    }
    let rested = world.queue.now() + Duration::from_secs(5);
    world.reach(|it| it.queue.now() > rested);
    let applied = world.node(leader).status().applied_index();
    assert_eq!(world.node(leader).reader().durable_index(), applied);

    damage(&world.members[leader], VALUE).unwrap();
    world.disks.damaged = Some(leader);
    world.start(follower).unwrap();
    let was_snapshot = world.reach(|it| it.node(leader).machine().check_backend().is_err());
    assert!(was_snapshot, "another read has found the damage");
    assert_eq!(world.members[leader].disk.faults_struck(), 0, "no I/O error explains it");

    world.reach(|it| it.members[leader].process.is_none());
    assert_eq!((world.summary.damage_found, world.summary.installed), (Some(true), 0));
    world.reach(|it| it.node(follower).status().applied_index() > applied);
    assert_eq!(world.leader(), Some((leader + 2) % 3));
}
