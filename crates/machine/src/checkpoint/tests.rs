//! When a checkpoint is used, and how far it reaches. `tests/property.rs` compares what it gives with a model.

use proto::etcdserverpb as pb;

use super::*;
use crate::Options;
use crate::tests::lab::{self, Lab};

const GOLDEN: &[u8] = include_bytes!("../../testdata/checkpoint/db.index");

fn put(lab: &mut Lab, key: &str) {
    let (key, value) = (key.to_owned().into(), "value".into());
    lab.apply(lab::put(pb::PutRequest { key, value, ..Default::default() }));
}

fn write_base(lab: &mut Lab) {
    lab.checkpoint();
    lab.checkpoint();
}

/// A base at revision 5 with three keys, and one change in the journal.
fn lab() -> Lab {
    let mut lab = Lab::new(Options::default());
    for key in ["a", "ab", "b", "a"] {
        put(&mut lab, key);
    }
    lab.commit();
    write_base(&mut lab);
    put(&mut lab, "c");
    lab.commit();
    lab
}

/// Returns the keys in the base, and the revision that the journal reaches.
fn loaded(lab: &Lab) -> Option<(usize, i64)> {
    let loaded = load(&lab.backend, &lab.backend.reader().unwrap()).unwrap()?;
    Some((loaded.base.keys(), loaded.revision))
}

fn file(lab: &Lab) -> Box<dyn File> {
    let (disk, path) = lab.backend.place();
    disk.open(&path_for(path), OpenMode::Create).unwrap()
}

fn replace(lab: &Lab, content: &[u8]) {
    file(lab).set_len(0).unwrap();
    file(lab).write_all_at(0, content).unwrap();
}

#[test]
fn a_checkpoint_has_the_bytes_that_are_documented() {
    let lab = lab();
    let mut bytes = vec![0; usize::try_from(file(&lab).len().unwrap()).unwrap()];
    file(&lab).read_exact_at(0, &mut bytes).unwrap();
    assert_eq!(bytes, GOLDEN);
    assert_eq!(loaded(&lab), Some((3, 6)));
}

#[test]
fn one_without_the_lengths_of_records_is_not_used() {
    let lab = lab();
    replace(&lab, include_bytes!("../../testdata/checkpoint/version-2.index"));
    assert_eq!(loaded(&lab), None);
}

#[test]
fn it_stays_usable_during_and_after_a_compaction_and_across_crashes() {
    let mut lab = lab();
    lab.crash();
    put(&mut lab, "c");
    lab.apply(lab::compact(7));
    lab.commit();
    while lab.compact_step() {
        assert_eq!(loaded(&lab), Some((3, 7)));
    }
    assert_eq!(lab.machine.finished_compaction(), 7);
}

#[test]
fn it_is_not_used_if_it_ends_before_a_compaction() {
    let mut lab = lab();
    put(&mut lab, "d");
    lab.commit();
    replace(&lab, GOLDEN);
    assert_eq!(loaded(&lab), Some((3, 6)));
    lab.apply(lab::compact(7));
    lab.commit();
    assert_eq!(loaded(&lab), None);
}

#[test]
fn it_is_not_used_for_another_database() {
    let mut other = Lab::new(Options::default());
    (0..6).for_each(|_| put(&mut other, "x"));
    other.commit();
    replace(&other, GOLDEN);
    assert_eq!(loaded(&other), None);
}

#[test]
fn the_former_file_stays_until_all_of_the_new_base_is_durable() {
    let mut lab = lab();
    put(&mut lab, "d");
    write_base(&mut lab);
    assert_eq!(loaded(&lab), Some((3, 6)));
    lab.commit();
    assert_eq!(loaded(&lab), Some((5, 7)));
}

#[test]
fn damage_ends_the_journal_or_makes_the_base_unusable() {
    let lab = lab();
    let journal = Header::read(&*file(&lab)).unwrap().unwrap().end;
    for at in 0..GOLDEN.len() {
        let mut flipped = GOLDEN.to_vec();
        flipped[at] ^= 0x10;
        for content in [&flipped, &GOLDEN[..at]] {
            replace(&lab, content);
            assert_eq!(loaded(&lab), (at as u64 >= journal).then_some((3, 5)), "byte {at}");
        }
    }
}

#[test]
fn a_long_journal_or_none_makes_a_base_due() {
    let mut lab = Lab::new(Options { journal_changes_min: 10, ..Options::default() });
    put(&mut lab, "a");
    lab.commit();
    assert!(lab.machine.take_checkpoint(false).is_none());
    lab.crash();
    lab.machine.take_checkpoint(false).expect("the start has read records").run();
    (0..11).for_each(|_| put(&mut lab, "a"));
    assert!(lab.machine.take_checkpoint(false).is_none());
    lab.commit();
    assert!(lab.machine.take_checkpoint(false).is_some());
}
