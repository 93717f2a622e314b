//! Compactions that read only recent records, against those that read all.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proto::etcdserverpb as pb;
use storage::backend::{Op, WriteBatch};

use super::lab::{self, Lab};
use crate::mvcc::record::KeyValue;
use crate::{Options, Revision, schema};

fn new_lab(full_compaction_bytes_max: u64) -> Lab {
    Lab::new(Options { full_compaction_bytes_max, compaction_batch: 16, ..Options::default() })
}

fn key(number: u32) -> Bytes {
    format!("{number:06}").into()
}

fn put(lab: &mut Lab, number: u32) {
    lab.apply(lab::put(pb::PutRequest {
        key: key(number),
        value: "v".into(),
        ..Default::default()
    }));
}

fn delete(lab: &mut Lab, numbers: std::ops::Range<u32>) {
    let (key, range_end) = (key(numbers.start), key(numbers.end));
    lab.apply(lab::delete(pb::DeleteRangeRequest { key, range_end, prev_kv: false }));
}

/// Compacts all but `kept` revisions, and returns the number of steps.
fn compact(lab: &mut Lab, kept: i64, steps_max: usize) -> usize {
    lab.apply(lab::compact((lab.machine.reader().revision() - kept).max(1)));
    lab.commit();
    (0..steps_max).take_while(|_| lab.compact_step()).count()
}

fn records(lab: &Lab) -> Vec<(Bytes, Bytes)> {
    lab.backend.reader().unwrap().range(schema::KEY, ..).map(Result::unwrap).collect()
}

#[test]
fn the_steps_do_not_depend_on_the_number_of_keys() {
    let [small, large] = [400, 40_000].map(|keys| {
        let mut lab = new_lab(0);
        (0..keys).for_each(|number| put(&mut lab, number));
        compact(&mut lab, 0, usize::MAX);
        (0..20).for_each(|number| put(&mut lab, number * keys / 20));
        let steps = compact(&mut lab, 0, usize::MAX);
        assert_eq!(records(&lab).len(), keys as usize);
        steps
    });
    assert_eq!(small, large);
}

#[test]
fn a_stop_after_the_index_has_lost_its_history_leaves_no_record_behind() {
    let mut lab = new_lab(0);
    (0..200).for_each(|number| put(&mut lab, number % 50));
    compact(&mut lab, 0, 2);
    lab.restart();
    lab.settle();
    assert_eq!(records(&lab).len(), 50);
}

#[test]
fn a_tombstone_that_the_index_lacks_is_removed() {
    let mut lab = new_lab(0);
    put(&mut lab, 1);
    delete(&mut lab, 1..2);
    put(&mut lab, 2);
    lab.commit();
    let tombstone = KeyValue { key: &key(1), ..KeyValue::default() }.encode();
    let op = Op::Put(schema::record_key(Revision::new(3, 1), true), tombstone);
    lab.backend.commit(&WriteBatch::new(vec![(schema::KEY, op)])).unwrap();
    lab.crash();
    compact(&mut lab, 0, usize::MAX);
    assert_eq!(records(&lab).len(), 1);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn records_and_hashes_are_those_of_a_full_compaction(
        rounds in vec((vec((0_u32..400, 0_u32..90), 1..12), 0_i64..3, any::<bool>()), 1..8),
    ) {
        let mut labs = [0, u64::MAX].map(new_lab);
        for (changes, kept, restarts) in rounds {
            let [partial, full] = labs.each_mut().map(|lab| {
                put(lab, 1000);
                for &(first, count) in &changes {
                    (first..first + count).for_each(|number| put(lab, number));
                    delete(lab, first / 2..first / 2 + count % 2 * count);
                }
                compact(lab, kept * kept * kept, usize::MAX);
                let reader = lab.machine.reader();
                let hash = (reader.compact_revision() > 1).then(|| reader.hash_kv(reader.compact_revision()).unwrap());
                let state = (hash, reader.live_bytes(), records(lab));
                if restarts {
                    lab.restart();
                }
                state
            });
            prop_assert_eq!(partial, full);
        }
    }
}
