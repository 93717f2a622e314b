//! A long revision takes little memory, and is otherwise like any other: each test compares with a
//! machine for which no revision is long.

use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb as pb;

use super::lab::{self, Lab};
use crate::mvcc::retention::RETAINED_MAX;
use crate::watch::{self, Body, Delivered, EventPager, Hub, StreamId};
use crate::{Options, ReadError, Refusal};

const KEYS: usize = 3000;
const LEASE: i64 = 7;

fn key(number: usize) -> Bytes {
    format!("k{number:04}").into()
}

/// Makes a store in which every third key has a lease.
fn filled(revision_bytes_max: usize) -> Lab {
    let mut lab = Lab::new(Options { revision_bytes_max, cache_bytes: 0, ..Options::default() });
    let lease_grant = Some(pb::LeaseGrantRequest { ttl: 100, id: LEASE });
    lab.apply(pb::InternalRaftRequest { lease_grant, ..Default::default() });
    let puts = (0..KEYS).map(|number| pb::PutRequest {
        key: key(number),
        value: key(number).repeat(40).into(),
        lease: if number % 3 == 0 { LEASE } else { 0 },
        ..Default::default()
    });
    lab.apply(txn(puts.map(pb::request_op::Request::RequestPut)));
    lab.commit();
    drop(lab.machine.take_events());
    lab
}

fn txn(ops: impl IntoIterator<Item = pb::request_op::Request>) -> pb::InternalRaftRequest {
    let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    lab::txn(pb::TxnRequest { success, ..Default::default() })
}

fn deletion(from: usize, to: usize) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key(from), range_end: key(to), prev_kv: false }
}

/// Each way to make a long revision.
fn requests() -> [pb::InternalRaftRequest; 4] {
    use pb::request_op::Request::{RequestDeleteRange, RequestPut};
    let lease_revoke = Some(pb::LeaseRevokeRequest { id: LEASE });
    let kept =
        |number| pb::PutRequest { key: key(number), ignore_value: true, ..Default::default() };
    let given = pb::PutRequest { key: key(1500), value: "new".into(), ..Default::default() };
    [
        lab::delete(deletion(0, 2900)),
        pb::InternalRaftRequest { lease_revoke, ..Default::default() },
        txn((0..2900).rev().map(|number| RequestPut(kept(number)))),
        txn([
            RequestDeleteRange(deletion(2000, 2900)),
            RequestPut(given),
            RequestDeleteRange(deletion(0, 1000)),
            RequestPut(kept(1600)),
        ]),
    ]
}

/// Opens watchers: of all keys, of a few, of one, of puts only, and of keys that do not change.
fn watchers(hub: &mut Hub, lab: &Lab) -> [StreamId; 5] {
    let no_deletions = vec![pb::watch_create_request::FilterType::Nodelete.into()];
    let ranges = [
        (key(0), key(KEYS), vec![]),
        (key(2400), key(2410), vec![]),
        (key(900), Bytes::new(), vec![]),
        (key(0), key(KEYS), no_deletions),
        ("other".into(), "others".into(), vec![]),
    ];
    ranges.map(|(key, range_end, filters)| {
        let request =
            pb::WatchCreateRequest { key, range_end, filters, prev_kv: true, ..Default::default() };
        let stream = hub.open_stream();
        hub.create(stream, &request, &lab.machine.reader());
        stream
    })
}

fn hub_for(lab: &Lab) -> Hub {
    let revision_bytes_max = lab.options.revision_bytes_max;
    let options = watch::Options { revision_bytes_max, ..watch::Options::default() };
    Hub::new(options, lab.machine.reader().revision())
}

fn catch_up(hub: &mut Hub, lab: &mut Lab) {
    let reader = lab.machine.reader();
    hub.publish(&lab.machine.take_events().unwrap(), &reader);
    while let Some(piece) = hub.next_catch_up() {
        hub.finish_catch_up(piece.run(&reader), &reader).unwrap();
    }
}

/// Returns the events of each response.
fn responses(hub: &mut Hub, stream: StreamId, lab: &Lab) -> Vec<Vec<Delivered>> {
    let mut responses = Vec::new();
    while let Some(answer) = hub.next_answer(stream) {
        let mut events = answer.events().to_vec();
        if let Body::Long(long) = &answer.body {
            let (mut pager, mut len) = (EventPager::new(Arc::clone(long), lab.machine.reader()), 0);
            while !pager.is_done() {
                len += pager.measure().unwrap();
            }
            pager.rewind();
            while !pager.is_done() {
                events.extend(pager.read().unwrap());
            }
            assert_eq!(len, events.iter().map(Delivered::encoded_len).sum::<usize>());
        }
        responses.push(events);
    }
    responses
}

#[test]
fn readers_watchers_and_hashes_see_no_difference() {
    for (number, request) in requests().into_iter().enumerate() {
        let [mut long, mut whole] = [4096, usize::MAX].map(filled);
        let seen = [&mut long, &mut whole].map(|lab| {
            let mut hub = hub_for(lab);
            let streams = watchers(&mut hub, lab);
            let outcome = lab.apply(request.clone());
            catch_up(&mut hub, lab);
            (outcome, streams.map(|stream| responses(&mut hub, stream, lab)))
        });
        assert!(seen[0] == seen[1], "request {number}");
        let state = |lab: &Lab| {
            let reader = lab.machine.reader();
            let all = pb::RangeRequest { key: key(0), range_end: key(KEYS), ..Default::default() };
            (reader.range(&all).unwrap(), reader.hash_kv(0).unwrap(), reader.live_bytes())
        };
        assert!(state(&long) == state(&whole), "request {number} in the tail");
        for lab in [&mut long, &mut whole] {
            lab.commit();
            lab.restart();
        }
        assert!(state(&long) == state(&whole), "request {number} in the file");
    }
}

#[test]
fn only_the_first_changes_are_in_memory() {
    for request in requests() {
        let mut lab = filled(4096);
        let mut hub = hub_for(&lab);
        let [all, .., untouched] = watchers(&mut hub, &lab);
        lab.apply(request);
        let shared = Arc::clone(lab.machine.shared());
        let state = shared.state.read();
        let slots = state.tail.iter_from(crate::Revision::default());
        assert!(slots.filter_map(|slot| slot.whole()).count() < 20 && state.tail.len() >= 1000);
        drop(state);
        let batch = lab.machine.take_events().unwrap();
        assert!(batch.events().len() < 20);
        hub.publish(&batch, &lab.machine.reader());
        assert!(hub.lagging_at(batch.last()).iter().all(|(stream, _)| *stream != untouched));
        while let Some(piece) = hub.next_catch_up() {
            let reader = lab.machine.reader();
            hub.finish_catch_up(piece.run(&reader), &reader).unwrap();
        }
        assert!(hub.stream_stats(all).queued_bytes < 1000);
    }
}

#[test]
fn events_outlast_a_compaction_until_their_pin_expires() {
    let mut lab = filled(4096);
    let mut hub = hub_for(&lab);
    let [all, ..] = watchers(&mut hub, &lab);
    lab.apply(lab::delete(deletion(0, KEYS)));
    catch_up(&mut hub, &mut lab);
    let answer = std::iter::from_fn(|| hub.next_answer(all)).last().unwrap();
    let Body::Long(long) = answer.body else { panic!("{answer:?}") };
    lab.apply(lab::put(pb::PutRequest { key: "later".into(), ..Default::default() }));
    lab.apply(lab::compact(lab.machine.reader().revision()));
    lab.settle();
    let mut pager = EventPager::new(long, lab.machine.reader());
    assert!(pager.read().unwrap().iter().all(|event| event.previous.is_some()));
    for now in [std::time::Duration::ZERO, RETAINED_MAX] {
        lab.machine.release_history(now);
    }
    assert!(matches!(pager.read(), Err(ReadError::Refused(Refusal::Compacted))));
}

#[test]
fn events_of_the_compacted_revision_outlast_the_next_compaction() {
    let mut lab = filled(4096);
    let mut hub = hub_for(&lab);
    lab.apply(lab::delete(deletion(0, KEYS)));
    let start_revision = lab.machine.reader().revision();
    lab.apply(lab::compact(start_revision));
    lab.settle();
    let (key, range_end, stream) = (key(0), key(KEYS), hub.open_stream());
    let request = pb::WatchCreateRequest {
        key,
        range_end,
        start_revision,
        prev_kv: true,
        ..Default::default()
    };
    hub.create(stream, &request, &lab.machine.reader());
    catch_up(&mut hub, &mut lab);
    lab.apply(lab::put(pb::PutRequest { key: "later".into(), ..Default::default() }));
    lab.apply(lab::compact(start_revision + 1));
    lab.settle();
    assert_eq!(responses(&mut hub, stream, &lab)[1].len(), KEYS);
}

#[test]
fn narrow_watchers_get_the_same_events_from_the_key_index() {
    let mut lab = filled(4096);
    let start_revision = lab.machine.reader().revision() + 1;
    for number in 0..3000 {
        lab.apply(lab::put(pb::PutRequest { key: key(number * 7 % KEYS), ..Default::default() }));
    }
    lab.commit();
    lab.apply(lab::delete(deletion(0, 2500)));
    lab.apply(lab::put(pb::PutRequest { key: key(2400), ..Default::default() }));
    let events_of = |ranges: &[(usize, usize)]| {
        let (mut hub, reader) = (hub_for(&lab), lab.machine.reader());
        let mut streams = Vec::new();
        for &(from, to) in ranges {
            let (key, range_end, stream) = (key(from), key(to), hub.open_stream());
            let request = pb::WatchCreateRequest {
                key,
                range_end,
                start_revision,
                prev_kv: true,
                ..Default::default()
            };
            hub.create(stream, &request, &reader);
            streams.push(stream);
        }
        while let Some(piece) = hub.next_catch_up() {
            hub.finish_catch_up(piece.run(&reader), &reader).unwrap();
        }
        [0, 1].map(|place| responses(&mut hub, streams[place], &lab).concat())
    };
    let listed = events_of(&[(2300, 2600), (2400, 2401)]);
    assert_eq!(listed.each_ref().map(Vec::len), [501, 3]);
    // Beside a watcher of all keys, history is scanned.
    assert_eq!(listed, events_of(&[(2300, 2600), (2400, 2401), (0, KEYS)]));
}

#[test]
fn a_progress_request_is_answered_after_the_events() {
    let mut lab = filled(4096);
    let (mut hub, reader) = (hub_for(&lab), lab.machine.reader());
    let [all, ..] = watchers(&mut hub, &lab);
    lab.apply(lab::delete(deletion(0, KEYS)));
    hub.publish(&lab.machine.take_events().unwrap(), &reader);
    hub.progress(all, &reader);
    while let Some(piece) = hub.next_catch_up() {
        hub.finish_catch_up(piece.run(&reader), &reader).unwrap();
    }
    let bodies: Vec<_> = std::iter::from_fn(|| hub.next_answer(all)).map(|it| it.body).collect();
    assert!(matches!(bodies[..], [_, Body::Long(_), Body::Progress]), "{bodies:?}");
}

#[test]
fn many_watchers_of_a_short_revision_queue_only_its_position() {
    let mut lab = filled(usize::MAX);
    let options = watch::Options { revision_bytes_max: 16 << 10, ..watch::Options::default() };
    let mut hub = Hub::new(options, lab.machine.reader().revision());
    let request =
        pb::WatchCreateRequest { key: key(0), range_end: key(KEYS), ..Default::default() };
    let streams = [(); 100].map(|()| hub.open_stream());
    for stream in streams {
        hub.create(stream, &request, &lab.machine.reader());
    }
    lab.apply(lab::delete(deletion(0, 100)));
    catch_up(&mut hub, &mut lab);
    assert_eq!(hub.stats().pending_events, 0);
    assert!(streams.iter().all(|stream| responses(&mut hub, *stream, &lab)[1].len() == 100));
}
