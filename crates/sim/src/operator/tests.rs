//! States that few seeds reach. Each case builds its state, and asserts that it has occurred.

use machine::membership::is_self_promoting;
use node::startup::{Startup, Step};
use node::{Identity, Node, Now, SnapshotConfig, StartError};
use prost::Message as _;
use proto::etcdserverpb::MemberRemoveRequest;
use rpc::Caller;
use rpc::api::method::Method;

use super::checks::TICKS_MAX;
use super::*;
use crate::disk::DiskFault;
use crate::scenario::Isolation;

type Outcome = Result<(), Violation>;

impl<'a> Operator<'a> {
    /// Forms a cluster of `voters`. Its databases commit only when they have to.
    fn with_cluster(voters: usize, mode: AutoRepair, trace: &'a mut Trace) -> Self {
        let mut operator = Self::new(1, trace);
        operator.supervisor.cluster.loses_messages = false;
        for machine in 0..MACHINES {
            let config = operator.config(machine);
            config.repair.mode = mode;
            config.snapshots = SnapshotConfig::default();
            config.backend.commit_interval = Duration::from_hours(1);
            operator.blank[machine] = config.clone();
        }
        operator.voters = (0..voters).collect();
        for machine in 0..voters {
            operator.name_members(machine, &(0..voters).collect(), FirstStart::Forms);
            operator.start(machine);
        }
        operator.heals().unwrap();
        operator
    }

    #[track_caller]
    fn reach(&mut self, is_reached: impl Fn(&Self) -> bool) {
        assert!(self.until(TICKS_MAX, is_reached).unwrap(), "not reached: {}", self.describe());
    }

    fn node(&self, machine: usize) -> &Node {
        &self.process(machine).expect("it runs").node
    }

    fn refuses_with(&self, machine: usize, text: &str) -> bool {
        let trouble = self.supervisor.troubles.get(&machine);
        matches!(trouble, Some(Trouble::Refused(it)) if it.text.contains(text))
    }

    /// Returns whether the settings or the damaged files of a stopped member name a peer.
    fn knows_peers(&self, machine: usize) -> bool {
        let member = &self.supervisor.cluster.members[machine];
        let disk = member.disk.mount();
        let mut startup = Startup::new(&disk, member.config.clone(), None).unwrap();
        let Ok(Step::Start(launch)) = startup.next(0) else { panic!("no attempt to resume") };
        let error = Node::start(&disk, launch.config, Now::default()).map(drop).unwrap_err();
        assert!(matches!(error, StartError::Refused { .. } | StartError::Fault(_)), "{error}");
        startup.failed(&error).unwrap();
        startup.knows_peers()
    }

    fn counts_as_second_cluster(&self, machine: usize) -> bool {
        let member = &self.supervisor.cluster.members[machine];
        let startup = Startup::new(&member.disk.mount(), member.config.clone(), None).unwrap();
        startup.problem().is_some_and(|it| it.contains("second cluster"))
    }
}

mod the_operator_finds_a_way_out_of_rare_states {
    use super::*;

    #[test]
    fn a_learner_loses_its_log_before_its_database_names_a_peer() -> Outcome {
        let trace = &mut Trace::new(false);
        let mut operator = Operator::with_cluster(3, AutoRepair::Full, trace);
        operator.name_members(0, &BTreeSet::new(), FirstStart::Forms);
        operator.mount(0, &Files::new())?;
        operator.start(0);
        operator.reach(|it| it.process(0).is_some());
        assert!(is_self_promoting(operator.node(0).status().member()));

        let mut files = operator.mount(0, &Files::new())?;
        files.retain(|path, _| path.starts_with("member/snap"));
        operator.mount(0, &files)?;
        assert!(operator.entry(0).unwrap().is_learner);
        assert!(!operator.knows_peers(0));
        operator.start(0);
        operator.heals()
    }

    #[test]
    fn a_region_is_lost_before_its_ready_replica_has_a_confirmation() -> Outcome {
        let trace = &mut Trace::new(false);
        let mut operator = Operator::with_cluster(1, AutoRepair::Data, trace);
        operator.replicas.insert(1);
        operator.announce(1, Method::MemberAdd, true)?;
        let (member, cluster) =
            (operator.entry(1).unwrap().id, operator.node(0).status().cluster());
        operator.config(1).bootstrap.joins = Some(Identity { member, cluster });

        // Its first attempt to confirm finds no leader, and it is ready before the second.
        operator.cut_off([1].into());
        operator.supervisor.cluster.start(1)?;
        operator.start(1);
        operator.tick()?;
        operator.cut_off(BTreeSet::new());
        operator.reach(|it| it.is_ready(1));
        assert_eq!(operator.node(1).status().standby().unwrap().record().confirmed_ms, 0);
        operator.promote()
    }

    #[test]
    fn an_empty_replica_is_listed_as_a_voter() -> Outcome {
        let trace = &mut Trace::new(false);
        let mut operator = Operator::with_cluster(2, AutoRepair::Full, trace);
        operator.replicas.insert(2);
        operator.announce(2, Method::MemberAdd, false)?;
        assert!(!operator.entry(2).unwrap().is_learner);
        for mode in [AutoRepair::Full, AutoRepair::Data, AutoRepair::Off] {
            operator.config(2).repair.mode = mode;
            operator.start(2);
            operator.reach(|it| it.supervisor.troubles.contains_key(&2) || it.is_ready(2));
            assert!(operator.refuses_with(2, &StartError::ReplicaVotes.to_string()), "{mode:?}");
        }
        operator.mend()
    }

    #[test]
    fn a_volume_returns_with_a_database_that_has_no_commit() -> Outcome {
        let trace = &mut Trace::new(false);
        let mut operator = Operator::with_cluster(1, AutoRepair::Data, trace);
        for machine in [1, 2] {
            operator.voters.insert(machine);
            operator.add(machine)?;
        }
        operator.heals()?;
        assert_eq!(operator.node(0).reader().durable_index(), 0);
        let real = operator.node(0).status().label();
        let mut volume = operator.mount(0, &Files::new())?;

        // The second cluster has the same IDs, so only the history tells the volumes apart.
        operator.excuse = Some(Excuse::FoundersApart);
        operator.cut_off([0].into());
        operator.start(0);
        operator.reach(|it| !it.strays.is_empty());
        let second = operator.node(0).status().label();
        assert_eq!((second.member, second.cluster), (real.member, real.cluster));
        operator.cut_off(BTreeSet::new());
        operator.reach(|it| it.process(0).is_none());
        assert!(operator.counts_as_second_cluster(0));

        // Only `member` is exchanged, so the journal with the verdict stays.
        let mut journal = operator.files(0)?;
        journal.retain(|path, _| path.starts_with("repair"));
        assert!(!journal.is_empty());
        volume.extend(journal);
        operator.mount(0, &volume)?;
        assert!(!operator.counts_as_second_cluster(0));
        operator.start(0);
        operator.heals()
    }

    /// The member has not refused a start yet, as between two starts of a crash loop.
    #[test]
    fn a_full_disk_stops_a_member_before_its_replacement() -> Outcome {
        for (mode, needs_remedy) in [(AutoRepair::Full, false), (AutoRepair::Data, true)] {
            let trace = &mut Trace::new(false);
            let mut operator = Operator::with_cluster(3, mode, trace);
            // The WAL has reserved its space, so it takes a commit to notice a full disk.
            operator.config(0).backend.commit_interval = Duration::from_millis(100);
            operator.supervisor.end(0);
            operator.heals()?;
            let id = operator.node(0).status().member();
            operator.supervisor.cluster.members[0].disk.arm(DiskFault::Full(0));
            operator.reach(|it| it.process(0).is_none());
            operator.stop(0);
            operator.order_replacement(0)?;
            assert!(operator.supervisor.cluster.members[0].disk.faults_struck() > 0);
            assert_eq!(operator.supervisor.troubles.get(&0), None);

            operator.start(0);
            operator.finish_replacement(0, true, true)?;
            assert_ne!(operator.node(0).status().member(), id);
            assert_eq!(!operator.counts.is_empty(), needs_remedy, "{:?}", operator.counts);
        }
        Ok(())
    }

    #[test]
    fn the_removal_of_a_replacement_times_out_but_is_committed() -> Outcome {
        let trace = &mut Trace::new(false);
        let mut operator = Operator::with_cluster(3, AutoRepair::Data, trace);
        operator.wait(60)?;
        let leader = operator.endpoint().unwrap();
        let (helper, old) = ((leader + 1) % 3, (leader + 2) % 3);
        let id = operator.node(old).status().member();
        let request = MemberRemoveRequest { id }.encode_to_vec().into();
        operator.process(helper).unwrap().serving.start(0, |services| async move {
            drop(services.unary(Method::MemberReplace, &Caller::default(), request).await);
        });

        // The helper proposes the removal as soon as the old member has said that it could return.
        operator.reach(|it| !it.supervisor.cluster.clients.requests.is_empty());
        operator.pass_member_requests();
        operator.supervisor.cluster.isolated = Some((helper, Isolation::Deaf));
        // Unlike the operator's tick, this one does not tell the helper of its lost connections.
        operator.supervisor.cluster.tick()?;
        operator.wait(90)?;
        let has_removed = |machine| operator.node(machine).machine().membership().is_removed(id);
        assert!(has_removed(leader) && !has_removed(helper));

        operator.supervisor.cluster.isolated = None;
        operator.heals()?;
        assert_ne!(operator.node(old).status().member(), id);
        Ok(())
    }
}
