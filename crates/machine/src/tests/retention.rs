//! Reads that began before a compaction: they see what they would have seen without it, and the
//! store ends up as it would without them.

use std::time::Duration;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proto::etcdserverpb as pb;

use super::lab::{self, Lab};
use crate::mvcc::retention::RETAINED_MAX;
use crate::watch::{self, Body, Hub, StreamId};
use crate::{Options, ReadError, Refusal, schema};

fn new_lab(full_compaction_bytes_max: u64) -> Lab {
    let options = Options { cache_bytes: 0, compaction_batch: 16, ..Options::default() };
    Lab::new(Options { full_compaction_bytes_max, ..options })
}

fn key(number: u32) -> Bytes {
    format!("k{number:04}").into()
}

fn put(lab: &mut Lab, numbers: std::ops::Range<u32>) {
    for number in numbers {
        lab.apply(lab::put(pb::PutRequest { key: key(number), ..Default::default() }));
    }
}

fn all(revision: i64) -> pb::RangeRequest {
    pb::RangeRequest { key: "k".into(), range_end: "l".into(), revision, ..Default::default() }
}

/// Compacts to the current revision, and returns the number of steps.
fn compact(lab: &mut Lab) -> usize {
    let revision = lab.machine.reader().revision();
    lab.apply(lab::compact(revision));
    lab.commit();
    let steps = std::iter::repeat_with(|| lab.compact_step()).take_while(|done| *done).count();
    assert_eq!(lab.machine.finished_compaction(), revision);
    steps
}

fn release(lab: &mut Lab, now: Duration) {
    lab.machine.release_history(now);
    lab.settle();
}

#[test]
fn a_pin_expires_and_then_retains_nothing() {
    let mut lab = new_lab(0);
    put(&mut lab, 0..9);
    let reader = lab.machine.reader();
    let mut pager = reader.pager(&all(0)).unwrap();
    put(&mut lab, 0..9);
    compact(&mut lab);
    assert!(matches!(reader.range(&all(10)), Err(ReadError::Refused(Refusal::Compacted))));
    release(&mut lab, Duration::ZERO);
    release(&mut lab, RETAINED_MAX / 2);
    let collected = pager.collect(3).unwrap();
    assert_eq!(pager.read(collected).unwrap().kvs.len(), 3);
    assert_eq!(reader.stats().open_views, 2);

    release(&mut lab, RETAINED_MAX);
    assert_eq!(reader.stats().open_views, 1);
    assert_eq!(pager.collect(3).unwrap_err(), Refusal::Compacted);
    put(&mut lab, 0..9);
    compact(&mut lab);
    assert_eq!(reader.stats().open_views, 1);
}

#[test]
fn a_compaction_does_not_repeat_the_deletions_of_a_retained_one() {
    let mut lab = new_lab(0);
    let _pin = lab.machine.reader().pin(0);
    (0..20).for_each(|_| put(&mut lab, 0..50));
    assert!(compact(&mut lab) > 50);
    put(&mut lab, 0..1);
    assert!(compact(&mut lab) < 5);
}

/// Returns for each event whether it has a previous record; `None` if the watcher is canceled.
fn drain(hub: &mut Hub, stream: StreamId, lab: &Lab) -> Option<Vec<bool>> {
    let reader = lab.machine.reader();
    let mut events = Vec::new();
    loop {
        while let Some(answer) = hub.next_answer(stream) {
            if matches!(answer.body, Body::Compacted { .. }) {
                return None;
            }
            events.extend(answer.events().iter().map(|event| event.previous.is_some()));
        }
        let Some(catch_up) = hub.next_catch_up() else { return Some(events) };
        hub.finish_catch_up(catch_up.run(&reader), &reader).unwrap();
    }
}

#[test]
fn only_earlier_watchers_read_retained_history_until_their_pins_expire() {
    let mut lab = new_lab(0);
    put(&mut lab, 0..1);
    let reader = lab.machine.reader();
    let mut hub = Hub::new(watch::Options { queue_answers_max: 2, ..Default::default() }, 2);
    let open = |hub: &mut Hub, start_revision| {
        let stream = hub.open_stream();
        let request = pb::WatchCreateRequest { key: key(0), prev_kv: true, ..Default::default() };
        hub.create(stream, &pb::WatchCreateRequest { start_revision, ..request }, &reader);
        stream
    };
    let [slow, stuck, from_history] = [0, 0, 2].map(|start| open(&mut hub, start));
    let catch_up = hub.next_catch_up().unwrap();
    hub.finish_catch_up(catch_up.run(&reader), &reader).unwrap();
    hub.progress(stuck, &reader);
    for _ in 0..3 {
        (0..10).for_each(|_| put(&mut lab, 0..1));
        compact(&mut lab);
        hub.publish(&lab.machine.take_events().unwrap(), &reader);
        release(&mut lab, Duration::ZERO);
    }
    let [below, at] = [31, 32].map(|start| open(&mut hub, start));
    assert_eq!(drain(&mut hub, slow, &lab), Some(vec![true; 30]));
    assert_eq!(drain(&mut hub, from_history, &lab).unwrap().len(), 31);
    assert_eq!(drain(&mut hub, below, &lab), None);
    assert_eq!(drain(&mut hub, at, &lab), Some(vec![false]));
    release(&mut lab, RETAINED_MAX);
    assert_eq!(drain(&mut hub, stuck, &lab), None);
}

#[test]
fn the_watcher_of_a_quiet_key_skips_to_its_change() {
    let mut lab = new_lab(0);
    put(&mut lab, 0..2);
    (0..20).for_each(|_| put(&mut lab, 1..2));
    put(&mut lab, 0..1);
    let reader = lab.machine.reader();
    let (last, next) =
        (reader.revision(), |n, from| watch::History::next_change(&reader, &key(n), from));
    assert_eq!(
        [next(0, 2), next(0, 4), next(0, last), next(1, last), next(7, 2)],
        [2, last, last, i64::MAX, i64::MAX]
    );
    let mut hub = Hub::new(watch::Options::default(), last);
    let stream = hub.open_stream();
    let request = pb::WatchCreateRequest { key: key(0), prev_kv: true, ..Default::default() };
    hub.create(stream, &pb::WatchCreateRequest { start_revision: 4, ..request }, &reader);
    assert_eq!(drain(&mut hub, stream, &lab), Some(vec![true]));
}

/// Returns what members compare, and what a snapshot and the quota see.
fn stored(lab: &Lab) -> impl PartialEq + std::fmt::Debug + use<> {
    let reader = lab.machine.reader();
    let engine = lab.backend.reader().unwrap();
    let records: Vec<_> = engine.range(schema::KEY, ..).map(Result::unwrap).collect();
    let hashes = [0, reader.compact_revision()].map(|revision| reader.hash_kv(revision).unwrap());
    (records, hashes, reader.live_bytes())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn pins_keep_reads_whole_and_change_nothing_else(
        rounds in vec((0_u32..200, 1_u32..120, 0_u32..60, 0_usize..4), 1..7),
        full_bytes_max in prop_oneof![Just(0), Just(u64::MAX)],
        ending in 0..3,
    ) {
        let [mut plain, mut pinned] = [full_bytes_max; 2].map(new_lab);
        let reader = pinned.machine.reader();
        let mut reads = Vec::new();
        for (first, puts, deletions, reads_kept) in rounds {
            reads.insert(0, (reader.pin(0), reader.range(&all(0)).unwrap()));
            reads.truncate(reads_kept);
            let hash = reader.hash_kv(0).unwrap();
            let mut hashing = (reads_kept == 3).then(|| reader.begin_hash_kv(0));
            if let Some(hashing) = &mut hashing {
                assert!(hashing.step().unwrap().is_none());
            }
            for lab in [&mut plain, &mut pinned] {
                put(lab, first..first + puts);
                lab.apply(lab::delete(pb::DeleteRangeRequest {
                    key: key(first / 2),
                    range_end: key(first / 2 + deletions),
                    prev_kv: false,
                }));
                compact(lab);
                release(lab, Duration::ZERO);
            }
            prop_assert_eq!(stored(&plain), stored(&pinned));
            for (_, (revision, reply)) in &reads {
                prop_assert_eq!(&reader.continuing().range(&all(*revision)).unwrap().1, reply);
            }
            if let Some(mut hashing) = hashing {
                let mut steps = std::iter::repeat_with(|| hashing.step().unwrap()).flatten();
                prop_assert_eq!(steps.next(), Some(hash));
            }
        }
        drop(reads);
        for lab in [&mut plain, &mut pinned] {
            match ending {
                0 => release(lab, Duration::ZERO),
                1 => lab.restart(),
                _ => lab.crash(),
            }
        }
        prop_assert_eq!(stored(&plain), stored(&pinned));
        let keys = |lab: &Lab| lab.machine.reader().stats().index_keys;
        prop_assert_eq!(keys(&plain), keys(&pinned));
    }
}
