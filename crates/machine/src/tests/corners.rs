//! Corners that random requests do not reach.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::range_request::SortTarget;
use proto::etcdserverpb::request_op::Request as Op;
use storage::backend::{self, WriteBatch};
use storage::bolt::Bolt;
use storage::mem::MemDisk;
use storage::{Disk, OpenMode};

use super::lab::{self, Lab, apply_whole, at};
use crate::mvcc::compact::encode_revision;
use crate::mvcc::record::KeyValue;
use crate::mvcc::view::View;
use crate::watch::History as _;
use crate::{
    EntryFault, Fault, Machine, Options, Progress, ReadError, Refusal, Reply, Revision, schema,
};

fn put(key: &str, value: &str) -> pb::InternalRaftRequest {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    lab::put(pb::PutRequest { key, value, ..Default::default() })
}

/// Without a cache, so that values come from tail and engine only.
fn uncached() -> Options {
    Options { cache_bytes: 0, ..Options::default() }
}

#[test]
fn many_alarms_of_unknown_kinds_cost_each_the_same() {
    let mut lab = Lab::new(uncached());
    let mut alarm = |member_id, alarm| {
        let action = pb::alarm_request::AlarmAction::Activate.into();
        let alarm = Some(pb::AlarmRequest { action, member_id, alarm });
        lab.apply(pb::InternalRaftRequest { alarm, ..Default::default() });
    };
    // With a copy of all for each, this takes minutes.
    for member in 0..100_000 {
        alarm(member, 9);
    }
    alarm(7, pb::AlarmType::Corrupt.into());
    let reader = lab.machine.reader();
    assert!(reader.has_alarm(pb::AlarmType::Corrupt) && !reader.has_alarm(pb::AlarmType::Nospace));
    let alarms = reader.alarms();
    assert_eq!((alarms.len(), alarms[0]), (100_001, pb::AlarmMember { member_id: 7, alarm: 2 }));
}

#[test]
fn previous_values_of_a_watcher_that_lags_stay_out_of_the_cache() {
    let mut lab = Lab::new(Options::default());
    lab.apply(put("key", "old"));
    lab.apply(put("key", "new"));
    lab.commit();
    let reader = lab.machine.reader();
    let record = reader.before(b"key", 3).unwrap().unwrap();
    assert_eq!(KeyValue::decode(&record).unwrap().value, b"old");
    assert!(!reader.shared().cache.contains(Revision::new(2, 0)));
}

#[test]
fn a_page_of_large_records_ends_early_and_none_is_lost() {
    let mut lab = Lab::new(uncached());
    for number in 0..7 {
        let key = format!("k{number}").into();
        let value = vec![b'v'; 400 << 10].into();
        lab.apply(lab::put(pb::PutRequest { key, value, ..Default::default() }));
    }
    let range =
        pb::RangeRequest { key: "k".into(), range_end: "l".into(), limit: 6, ..Default::default() };
    let mut pager = lab.machine.reader().pager(&range).unwrap();
    let mut keys = vec![];
    loop {
        let collected = pager.collect(1000).unwrap();
        let page = pager.read(collected).unwrap();
        assert!(page.kvs.len() <= 3, "{}", page.kvs.len());
        for record in &page.kvs {
            keys.extend_from_slice(KeyValue::decode(record).unwrap().key);
        }
        if let Some(end) = page.end {
            assert_eq!(end, (true, 7));
            break;
        }
    }
    assert_eq!(keys, b"k0k1k2k3k4k5");
}

#[test]
fn a_page_of_several_chunks_keeps_the_limit_of_its_list() {
    let mut lab = Lab::new(uncached());
    for number in 0..16_000 {
        lab.apply(put(&format!("k{number:05}"), &"v".repeat(1000)));
    }
    lab.commit();
    for (limit, listed) in [(0, 16_000), (15_000, 15_000), (16_000, 16_000)] {
        let range = pb::RangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            limit,
            ..Default::default()
        };
        let mut pager = lab.machine.reader().pager(&range).unwrap();
        let (mut keys, mut longest, mut end) = (vec![], 0, None);
        while end.is_none() {
            let collected = pager.collect(1024).unwrap();
            let page = pager.read(collected).unwrap();
            keys.extend(
                page.kvs.iter().map(|record| KeyValue::decode(record).unwrap().key.to_vec()),
            );
            (longest, end) = (longest.max(page.kvs.len()), page.end);
        }
        assert!(
            keys.into_iter().eq((0..listed).map(|number| format!("k{number:05}").into_bytes()))
        );
        assert_eq!((longest > 256, end), (true, Some((listed < 16_000, 16_000))));
    }
}

#[test]
fn a_list_is_measured_as_it_is_read_from_the_disk_and_from_the_tail() {
    let mut lab = Lab::new(uncached());
    for number in 0..900 {
        let bytes = if number % 30 == 0 { 300_000 } else { number };
        lab.apply(put(&format!("k{:03}", number * 7 % 900), &"v".repeat(bytes)));
        if number == 600 {
            lab.commit();
        }
    }
    for (limit, keys_only) in [(0, false), (700, false), (0, true)] {
        let (key, range_end) = ("k".into(), "l".into());
        let range = pb::RangeRequest { key, range_end, limit, keys_only, ..Default::default() };
        let whole = lab.machine.reader().range(&range).unwrap().1;
        let mut pager = lab.machine.reader().pager(&range).unwrap();
        let (mut lengths, mut end) = (vec![], None);
        let start = pager.bookmark();
        while end.is_none() {
            let collected = pager.find(256).unwrap();
            let page = pager.measure(collected).unwrap();
            lengths.extend(page.kvs);
            end = page.end;
        }
        assert!(lengths.into_iter().eq(whole.kvs.iter().map(Bytes::len)), "{range:?}");
        assert_eq!(end, Some((whole.more, whole.count)));
        pager.return_to(start);
        let mut records = vec![];
        while records.len() < whole.kvs.len() {
            let collected = pager.collect(256).unwrap();
            records.extend(pager.read(collected).unwrap().kvs);
        }
        assert!(records == whole.kvs, "{range:?}");
    }
}

#[test]
fn a_pruned_list_skips_the_keys_below_a_listed_one() {
    let mut lab = Lab::new(uncached());
    let mut expected = vec![];
    for number in 0..700 {
        expected.extend([
            format!("k{number:03}"),
            format!("k{number:03}\0"),
            format!("k{number:03}\x01"),
        ]);
        lab.apply(put(&format!("k{number:03}\0below"), "v"));
    }
    for key in &expected {
        lab.apply(put(key, "v"));
    }
    lab.commit();
    let range = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let mut pager = lab.machine.reader().pager(&range).unwrap();
    pager.prune(|key| key.ends_with(b"\0"));
    let (mut keys, mut end) = (vec![], None);
    while end.is_none() {
        let collected = pager.collect(256).unwrap();
        let page = pager.read(collected).unwrap();
        keys.extend(page.kvs.iter().map(|kv| KeyValue::decode(kv).unwrap().key.to_vec()));
        end = page.end;
    }
    assert!(keys.into_iter().eq(expected.into_iter().map(String::into_bytes)));
}

#[test]
fn a_list_of_long_keys_collects_no_more_than_a_page_of_them() {
    let mut lab = Lab::new(uncached());
    let key = |number: usize| format!("k{number:02}{}", "x".repeat(100_000));
    for number in 0..40 {
        lab.apply(put(&key(number), "v"));
    }
    for (limit, listed) in [(0, 40), (33, 33), (35, 35)] {
        let (start, range_end) = ("k".into(), "l".into());
        let range = pb::RangeRequest {
            key: start,
            range_end,
            limit,
            keys_only: true,
            ..Default::default()
        };
        let mut pager = lab.machine.reader().pager(&range).unwrap();
        let (mut keys, mut end) = (vec![], None);
        while end.is_none() {
            let collected = pager.collect(256).unwrap();
            assert!(collected.items.len() <= 11, "{}", collected.items.len());
            let page = pager.read(collected).unwrap();
            keys.extend(page.kvs.iter().map(|kv| KeyValue::decode(kv).unwrap().key.to_vec()));
            end = page.end;
        }
        assert!(keys.into_iter().eq((0..listed).map(|number| key(number).into_bytes())));
        assert_eq!(end, Some((listed < 40, 40)));
    }
}

#[test]
fn reads_stop_where_their_room_ends() {
    let mut lab = Lab::new(uncached());
    for number in 0..20 {
        lab.apply(put(&format!("k{number}"), &"v".repeat(1000 + number)));
    }
    lab.commit();
    let reader = lab.machine.reader();
    let range = |sort_target: SortTarget| pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        sort_order: pb::range_request::SortOrder::Descend.into(),
        sort_target: sort_target.into(),
        ..Default::default()
    };
    let held = |target, bytes_max| {
        let mut held = 0;
        let mut room = |bytes| {
            held += bytes;
            held <= bytes_max
        };
        let mut pager = reader.pager(&range(target)).unwrap();
        pager.sort(&mut room).map(|()| {
            let collected = pager.collect(100).unwrap();
            (pager.bytes_held(), pager.read(collected).unwrap().kvs.len())
        })
    };
    // Revisions are in the index; values have to be read.
    for target in [SortTarget::Key, SortTarget::Mod, SortTarget::Create, SortTarget::Version] {
        assert!(matches!(held(target, 5000), Ok((1..5000, 20))), "{target:?}");
        assert!(matches!(held(target, 500), Err(ReadError::NoRoom)), "{target:?}");
    }
    assert!(matches!(held(SortTarget::Value, 50_000), Ok((1..5000, 20))));
    assert!(matches!(held(SortTarget::Value, 500), Err(ReadError::NoRoom)));
    let op = Op::RequestRange(range(SortTarget::Mod));
    let txn =
        pb::TxnRequest { success: vec![pb::RequestOp { request: Some(op) }], ..Default::default() };
    for (bytes_max, is_answered) in [(50_000, true), (15_000, false)] {
        let mut held = 0;
        let result = reader.txn(&txn, &mut |bytes| {
            held += bytes;
            held <= bytes_max
        });
        assert_eq!(result.is_ok(), is_answered, "{bytes_max}");
    }
}

#[test]
fn a_view_finds_what_has_left_the_tail_since_it_first_read_the_engine() {
    let mut lab = Lab::new(uncached());
    lab.apply(put("a", "1"));
    lab.commit();
    lab.apply(put("b", "2"));
    let reader = lab.machine.reader();
    let shared = reader.shared();
    let mut view = View::new(&shared, Revision::end_of(reader.revision()));
    assert!(view.get(b"a").unwrap().is_some(), "now the view holds the engine's state");
    lab.commit();
    let record = view.get(b"b").unwrap().unwrap();
    assert_eq!(KeyValue::decode(&record).unwrap().value, b"2");
}

#[test]
fn a_view_without_a_pin_that_a_compaction_overtakes_is_refused() {
    let mut lab = Lab::new(uncached());
    lab.apply(put("a", "1"));
    let reader = lab.machine.reader();
    let shared = reader.shared();
    let mut view = View::new(&shared, Revision::end_of(reader.revision()));
    let item =
        view.lookup(b"a").unwrap().map(|found| crate::mvcc::range::Item { record: None, ..found });
    lab.apply(put("a", "2"));
    lab.apply(lab::compact(3));
    lab.settle();
    let error = view.record_of(item.unwrap()).unwrap_err();
    assert!(matches!(error, ReadError::Refused(Refusal::Compacted)), "{error}");
}

#[test]
fn the_revision_never_goes_below_what_was_compacted() {
    // As an etcd before 3.5.16 leaves it: the last record was a tombstone, and the compaction at it
    // has removed it.
    let lab = Lab::new(Options::default());
    let mark = |key| (schema::META, backend::Op::Put(Bytes::from_static(key), encode_revision(9)));
    let ops = vec![mark(schema::SCHEDULED_COMPACT), mark(schema::FINISHED_COMPACT)];
    lab.backend.commit(&WriteBatch::new(ops)).unwrap();
    let machine = Machine::recover(lab.backend, lab.options).unwrap();
    assert_eq!(machine.reader().revision(), 9);
    assert_eq!(machine.reader().compact_revision(), 9);
}

/// More changes than are handed over at once, and keys larger than that.
#[test]
fn a_restart_builds_what_was_there_of_many_pieces() {
    let mut lab = Lab::new(Options::default());
    let grant = Some(pb::LeaseGrantRequest { ttl: 100, id: 7 });
    lab.apply(pb::InternalRaftRequest { lease_grant: grant, ..Default::default() });
    for number in 0..7000 {
        let padding = if number % 500 == 0 { 200_000 } else { 0 };
        let key = format!("{:08}{}", number % 5000, "k".repeat(padding)).into();
        let lease = if number % 3 == 0 { 7 } else { 0 };
        lab.apply(lab::put(pb::PutRequest { key, lease, ..Default::default() }));
        if number % 7 == 0 {
            let key = format!("{:08}", number / 2).into();
            lab.apply(lab::delete(pb::DeleteRangeRequest { key, ..Default::default() }));
        }
    }
    lab.commit();
    let state = |machine: &Machine| {
        let reader = machine.reader();
        let all = pb::RangeRequest {
            key: Bytes::from_static(&[0]),
            range_end: Bytes::from_static(&[0]),
            keys_only: true,
            ..Default::default()
        };
        let (_, found) = reader.range(&all).unwrap();
        let attached = machine.lessor().keys(7).map(<[u8]>::to_vec).collect::<Vec<_>>();
        (reader.hash_kv(0).unwrap(), format!("{found:?}"), attached, reader.sizes())
    };
    let before = state(&lab.machine);
    assert!(before.2.len() > 1000);
    let machine = Machine::recover(lab.backend, lab.options).unwrap();
    assert_eq!(state(&machine), before);
}

#[test]
fn what_cannot_be_read_back_is_a_fault_that_names_its_bucket() {
    for (table, key, value) in [
        (schema::KEY, &b"short"[..], &b""[..]),
        (schema::KEY, b"12345678_12345678", b"\xff"),
        (schema::LEASE, b"x", b"\xff"),
        (schema::MEMBERS, b"1", b"{"),
        (schema::MEMBERS_REMOVED, b"xyz", b"removed"),
        (schema::ALARM, b"\xff", b""),
        (schema::AUTH, b"authRevision", b"x"),
        (schema::AUTH_USERS, b"x", b"\xff"),
        (schema::AUTH_ROLES, b"x", b"\xff"),
        (schema::CLUSTER, b"clusterVersion", b"x"),
        (schema::META, b"consistent_index", b"x"),
        (schema::META, b"confState", b"x"),
    ] {
        let lab = Lab::new(Options::default());
        let op = backend::Op::Put(Bytes::from_static(key), Bytes::from_static(value));
        lab.backend.commit(&WriteBatch::new(vec![(table, op)])).unwrap();
        let fault = Machine::recover(lab.backend, lab.options).unwrap_err();
        let Fault::Backend { bucket, .. } = fault else { panic!("{fault}") };
        assert_eq!(bucket, schema::BUCKETS[usize::from(table.0)]);
    }
}

#[test]
fn a_fault_names_the_entry_its_type_and_the_remedy() {
    let mut lab = Lab::new(Options::default());
    // Field 4 is a put, field 2000 unknown.
    for (data, text) in [
        (
            &b"\x08\x01\x22\x01\xff"[..],
            "log entry 1 cannot be applied: put does not decode; remove this member and add a new one in its place",
        ),
        (
            b"\x08\x01\x82\x7d\x02hi",
            "log entry 1 cannot be applied: its request (field 2000) is unknown; upgrade this member to the cluster's release",
        ),
    ] {
        let data = Bytes::from_static(data);
        let fault = apply_whole(&mut lab.machine, at(1), &data).unwrap_err();
        assert_eq!(fault.to_string(), text);
    }
}

#[test]
fn entries_are_applied_once_and_in_order() {
    let mut lab = Lab::new(Options::default());
    let request = |id| {
        let header = Some(pb::RequestHeader { id, ..Default::default() });
        let request = pb::InternalRaftRequest { header, ..put("a", "1") };
        Bytes::from(prost::Message::encode_to_vec(&request))
    };
    let machine = &mut lab.machine;
    assert_eq!(apply_whole(machine, at(1), &request(1)).unwrap().outcome.revision, 2);
    assert_eq!(apply_whole(machine, at(1), &request(1)).unwrap().outcome.revision, 2);
    let fault = apply_whole(machine, at(3), &request(3)).unwrap_err();
    let Fault::Entry { index: 3, reason: EntryFault::OutOfOrder { applied: 1 } } = fault else {
        panic!("{fault}")
    };
    assert_eq!(apply_whole(machine, at(2), &Bytes::new()).unwrap().request_id, 0);
    assert_eq!(machine.applied().index, 2);
}

/// Applying a transaction that reads everything beside what it writes costs a member only its writes. What it reads is as of
/// its place among the writes, also when that is read later.
#[test]
fn the_records_of_a_reply_are_read_after_its_entry_was_applied() {
    let op = |request| pb::RequestOp { request: Some(request) };
    let range = || {
        let (key, range_end) = ("\0".into(), "\0".into());
        op(Op::RequestRange(pb::RangeRequest { key, range_end, ..Default::default() }))
    };
    let put = |value: &'static str| {
        let (key, value, prev_kv) = ("a".into(), value.into(), true);
        op(Op::RequestPut(pb::PutRequest { key, value, prev_kv, ..Default::default() }))
    };
    let (key, range_end) = ("c".into(), "d".into());
    let delete =
        op(Op::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: true }));
    let success = vec![range(), delete, range(), put("later"), range()];
    let txn = lab::txn(pb::TxnRequest { success, ..Default::default() });
    let data = encoded(txn);
    let mut lab = Lab::new(uncached());
    for key in ["a", "c", "ca"] {
        lab.apply(self::put(key, &"v".repeat(100)));
    }
    let unread = apply_whole(&mut lab.machine, at(4), &data).unwrap().outcome.result.unwrap();
    assert!(!unread.is_complete());
    // What comes later does not count.
    for key in ["a", "b", "c"] {
        let index = lab.machine.applied().index + 1;
        apply_whole(&mut lab.machine, at(index), &encoded(self::put(key, "new"))).unwrap();
    }
    lab.commit();
    let reader = lab.machine.reader();
    let read = |bytes_max: usize| {
        let mut left = bytes_max;
        let mut take = |bytes: usize| {
            let rest = left.checked_sub(bytes);
            left = rest.unwrap_or_default();
            rest.is_some()
        };
        reader.unread_reply(&data, unread.clone()).read(&mut take)
    };
    let Ok(Reply::Txn(reply)) = read(10_000) else { panic!("there is room") };
    let values = |reply: &Reply| -> Vec<(Bytes, usize)> {
        let (Reply::Range(crate::RangeReply { kvs, .. }) | Reply::DeleteRange { prev: kvs, .. }) =
            reply
        else {
            panic!("{reply:?}")
        };
        let fields = kvs.iter().map(|record| KeyValue::decode(record).unwrap());
        fields.map(|kv| (Bytes::copy_from_slice(kv.key), kv.value.len())).collect()
    };
    let [before, deleted, between, put, after] = &reply.responses[..] else { panic!("{reply:?}") };
    let [a, c, ca] = [("a".into(), 100), ("c".into(), 100), ("ca".into(), 100)];
    assert_eq!(values(&before.1), [a.clone(), c.clone(), ca.clone()]);
    assert_eq!(values(&deleted.1), [c, ca]);
    assert_eq!(values(&between.1), [a]);
    assert!(matches!(&put.1, Reply::Put { prev: Some(record) } if record.len() > 100));
    assert_eq!(values(&after.1), [("a".into(), 5)]);
    assert!(matches!(read(1000), Err(ReadError::NoRoom)));
    // Of the compacted revision, only its end is left.
    apply_whole(&mut lab.machine, at(8), &encoded(lab::compact(5))).unwrap();
    let pin = reader.pin(4);
    lab.settle();
    assert_eq!(read(10_000).unwrap(), Reply::Txn(reply));
    drop(pin);
    lab.machine.release_history(std::time::Duration::ZERO);
    assert!(matches!(read(10_000), Err(ReadError::Refused(Refusal::Compacted))));
}

fn encoded(request: pb::InternalRaftRequest) -> Bytes {
    let header = Some(pb::RequestHeader { id: 1, ..Default::default() });
    prost::Message::encode_to_vec(&pb::InternalRaftRequest { header, ..request }).into()
}

/// etcd skipped ranges where no caller waits for the answer, and with them the check: one member refused a transaction that the
/// others applied.
#[test]
fn a_refused_range_refuses_its_transaction() {
    let op = |request| pb::RequestOp { request: Some(request) };
    let range = |revision| {
        let range = pb::RangeRequest { key: "a".into(), revision, ..Default::default() };
        op(Op::RequestRange(range))
    };
    let write = || op(Op::RequestPut(pb::PutRequest { key: "b".into(), ..Default::default() }));
    let nested = |inner: Vec<pb::RequestOp>| {
        op(Op::RequestTxn(pb::TxnRequest { success: inner, ..Default::default() }))
    };
    for (success, refusal) in [
        (vec![write(), range(2)], Some(Refusal::Compacted)),
        (vec![write(), range(99)], Some(Refusal::FutureRevision)),
        (vec![write(), nested(vec![range(2)])], Some(Refusal::Compacted)),
        (vec![write(), range(3)], None),
    ] {
        let mut lab = Lab::new(uncached());
        lab.apply(put("a", "1"));
        lab.apply(put("a", "2"));
        lab.apply(lab::compact(3));
        let txn = lab::txn(pb::TxnRequest { success: success.clone(), ..Default::default() });
        assert_eq!(lab.apply(txn).result.err(), refusal, "{success:?}");
    }
}

/// A member that ends in the middle of an entry begins it again.
#[test]
fn an_unfinished_entry_is_neither_seen_nor_stored() {
    let mut lab = Lab::new(Options { slice_keys: 2, ..uncached() });
    for key in ["a", "b", "c", "d"] {
        lab.apply(put(key, "1"));
    }
    let delete = pb::DeleteRangeRequest { key: "a".into(), range_end: "z".into(), prev_kv: false };
    let delete = encoded(lab::delete(delete));
    let begun = lab.machine.apply(at(5), &delete, &mut lab.machine.new_slice()).unwrap();
    assert!(begun == Progress::Unfinished && lab.machine.has_unfinished());
    let reader = lab.machine.reader();
    let all = pb::RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
    let (revision, seen) = reader.range(&all).unwrap();
    assert_eq!((revision, seen.count, lab.machine.applied().index), (5, 4, 4));
    let hash = reader.hash_kv(0).unwrap();
    lab.restart();
    assert!(!lab.machine.has_unfinished());
    assert_eq!(lab.machine.reader().hash_kv(0).unwrap(), hash);
    let applied = apply_whole(&mut lab.machine, at(5), &delete).unwrap();
    assert_eq!(applied.outcome.result, Ok(Reply::DeleteRange { deleted: 4, prev: vec![] }));
    assert_eq!(lab.machine.reader().range(&all).unwrap(), (6, crate::RangeReply::default()));
}

#[test]
fn a_snapshot_is_an_image_of_what_was_durable() {
    let mut lab = Lab::new(Options::default());
    lab.apply(put("a", "1"));
    lab.commit();
    let snapshot = lab.machine.reader().snapshot().unwrap();
    lab.apply(put("b", "2"));
    lab.commit();
    assert_eq!((snapshot.index(), snapshot.term()), (1, 1));
    let mut image = snapshot.image().unwrap();
    let mut file = Vec::new();
    let mut piece = Vec::new();
    while image.next_piece(&mut piece).unwrap() {
        file.extend_from_slice(&piece);
    }
    assert_eq!(file.len() as u64, image.image_len());
    let disk = Arc::new(MemDisk::new());
    let path = Path::new("image");
    disk.open(path, OpenMode::CreateNew).unwrap().write_all_at(0, &file).unwrap();
    let bolt = Bolt::open(&*disk, path).unwrap();
    for name in schema::BUCKETS {
        let bucket = bolt.bucket(name.as_bytes()).unwrap().unwrap();
        let stored: Vec<_> = bucket.pairs().map(Result::unwrap).collect();
        let expected: Vec<_> = snapshot.pairs(name).map(Result::unwrap).collect();
        assert_eq!(stored, expected, "{name}");
    }
    assert_eq!(snapshot.pairs("key").count(), 1);
}

#[test]
fn the_tail_grows_with_the_database_only_as_far_as_it_may() {
    let puts_until_full = |tail_growth_max, stored_bytes| {
        let mut lab =
            Lab::new(Options { tail_bytes_max: 4096, tail_growth_max, ..Options::default() });
        let put = |bytes| {
            lab::put(pb::PutRequest {
                key: "k".into(),
                value: vec![0; bytes].into(),
                ..Default::default()
            })
        };
        lab.apply(put(stored_bytes));
        lab.commit();
        (1..100).find(|_| {
            lab.apply(put(4096));
            lab.machine.tail_is_full()
        })
    };
    assert_eq!(puts_until_full(4, 0), Some(1));
    assert_eq!(puts_until_full(4, 12 << 20), Some(4));
    assert_eq!(puts_until_full(1, 12 << 20), Some(1));
}

#[test]
fn the_copies_of_a_growing_role_fill_the_tail() {
    let mut lab = Lab::new(Options { tail_bytes_max: 1 << 20, ..Options::default() });
    let auth_role_add = Some(pb::AuthRoleAddRequest { name: "role".into() });
    lab.apply(pb::InternalRaftRequest { auth_role_add, ..Default::default() });
    let is_full = (0..100).any(|number| {
        let key = vec![number; 10_000].into();
        let perm = Some(proto::authpb::Permission { key, ..Default::default() });
        let auth_role_grant_permission =
            Some(pb::AuthRoleGrantPermissionRequest { name: "role".into(), perm });
        lab.apply(pb::InternalRaftRequest { auth_role_grant_permission, ..Default::default() });
        lab.machine.tail_is_full()
    });
    lab.commit();
    assert!(is_full && !lab.machine.tail_is_full());
}
