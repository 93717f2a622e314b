//! Entries that take several turns to apply.

use machine::{Outcome, Reply};
use prost::Message as _;
use proto::etcdserverpb as pb;

use super::random::put;
use super::world::{World, member};
use crate::{Answer, Effects, Event, LeaseRequest, LeaseRequestKind, Proposal, Token};

#[test]
fn other_requests_are_served_while_many_keys_are_deleted() {
    const KEYS: i64 = 100;
    let mut world = World::default();
    world.chosen = "m1".to_owned();
    world.member().config.bootstrap.members = vec![member(1)];
    world.member().config.machine.slice_keys = 10;
    world.start().expect("a new member");
    for key in 0..KEYS {
        put(&mut world, &format!("{key:03}")).expect("it leads");
    }
    let node = &mut world.process().expect("it runs").node;
    let id = node.request_ids().next();
    let delete = pb::DeleteRangeRequest { key: "0".into(), range_end: "1".into(), prev_kv: false };
    let request = pb::InternalRaftRequest {
        header: Some(pb::RequestHeader { id, ..Default::default() }),
        delete_range: Some(delete),
        ..Default::default()
    };
    let proposal = Proposal { token: Token(1), id, data: request.encode_to_vec().into() };
    let mut effects = node.handle(Event::Propose(vec![proposal]));
    effects.append(node.advance());
    let job = effects.wal.last().expect("the entry is written").job;
    let mut effects = node.handle(Event::WalDone { job, result: Ok(None) });
    effects.append(node.advance());
    let mut turns = 0;
    while effects.has_more {
        assert!(effects.completions.is_empty() && effects.events.is_empty());
        assert_eq!(node.reader().revision(), KEYS + 1, "no part is seen");
        let kind = LeaseRequestKind::KeepAlive { id: 7 };
        let served = node.handle(Event::Lease(vec![LeaseRequest { token: Token(2), kind }]));
        assert!(served.completions.len() <= 1);
        effects = node.advance();
        turns += 1;
    }
    let Effects { completions, events, .. } = effects;
    let deleted = completions.iter().find_map(|completion| match &completion.answer {
        Answer::Applied(Outcome { result: Ok(Reply::DeleteRange { deleted, .. }), .. }) => {
            Some(*deleted)
        }
        _ => None,
    });
    assert_eq!((deleted, events.len()), (Some(KEYS), 1));
    assert!(turns >= KEYS / 10, "{turns} turns");
}
