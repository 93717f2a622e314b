//! Random requests, commits, compactions and snapshots: every revision restores to what the machine held.

use proptest::prelude::*;
use proto::etcdserverpb::{self as pb, InternalRaftRequest as Request};

use super::lab::{KEY, Lab, paused};
use crate::Target;

#[derive(Debug, Clone)]
enum Step {
    Apply(Box<Request>),
    Compact,
    Advance,
    Commit,
    Interval,
}

fn request() -> impl Strategy<Value = Request> {
    let name = || prop::sample::select(vec!["a", "b", "c", "d", "\0v2n"]);
    let put = (name(), 0..1500_usize, -2..4_i64).prop_map(|(key, bytes, lease)| pb::PutRequest {
        key: key.into(),
        value: vec![7; bytes].into(),
        lease: lease.max(0),
        ..Default::default()
    });
    let delete = (name(), name()).prop_map(|(key, end)| pb::DeleteRangeRequest {
        key: key.into(),
        range_end: end.into(),
        prev_kv: false,
    });
    let options = Some(proto::authpb::UserAddOptions { no_password: true });
    let user = name().prop_map(move |name| pb::AuthUserAddRequest {
        name: name.into(),
        options,
        ..Default::default()
    });
    let none = Request::default;
    prop_oneof![
        8 => put.prop_map(move |it| Request { put: Some(it), ..none() }),
        2 => delete.prop_map(move |it| Request { delete_range: Some(it), ..none() }),
        3 => (1..4_i64, 10..99_i64).prop_map(move |(id, ttl)| Request { lease_grant: Some(pb::LeaseGrantRequest { ttl, id }), ..none() }),
        2 => (1..4_i64).prop_map(move |id| Request { lease_revoke: Some(pb::LeaseRevokeRequest { id }), ..none() }),
        1 => user.prop_map(move |it| Request { auth_user_add: Some(it), ..none() }),
        1 => name().prop_map(move |name| Request { auth_user_delete: Some(pb::AuthUserDeleteRequest { name: name.into() }), ..none() }),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        16 => request().prop_map(|request| Step::Apply(Box::new(request))),
        1 => Just(Step::Compact),
        2 => Just(Step::Advance),
        2 => Just(Step::Commit),
        2 => Just(Step::Interval),
    ]
}

async fn run(steps: Vec<Step>) {
    let mut lab = Lab::new(KEY, 20).await;
    for step in steps {
        match step {
            Step::Apply(request) => lab.apply(&request),
            Step::Compact => {
                let compaction =
                    Some(pb::CompactionRequest { revision: lab.revision(), physical: false });
                lab.apply(&Request { compaction, ..Request::default() });
            }
            Step::Advance => {
                let Some(job) = lab.machine.take_compact_step() else { continue };
                lab.machine.backend_done(job.run()).unwrap();
            }
            Step::Commit => lab.commit(),
            Step::Interval => lab.intervals(1).await,
        }
    }
    lab.intervals(3).await;
    for revision in 1..=lab.revision() {
        lab.check(Target::Revision(revision), revision).await;
    }
    assert_eq!(lab.problems().await, "");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn every_revision_is_restored_exactly(steps in prop::collection::vec(step(), 20..80)) {
        paused(run(steps));
    }
}
