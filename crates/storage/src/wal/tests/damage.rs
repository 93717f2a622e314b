//! Torn writes at every sector, damage at every byte, random records.

use std::fs;
use std::path::{Path, PathBuf};

use proptest::prelude::*;
use proto::{raftpb, walpb};

use super::super::reader::{Next, Reader};
use super::super::record::{Encoder, FrameLength, Kind, Record};
use super::super::segment::{Name, Segment};
use super::super::{AppliedEntries, LogPosition, Options, Wal, exists, read_entries};
use super::{IDENTITY, SMALL, disk, entry};
use crate::fault::Fault;
use crate::length;
use crate::os::OsDisk;

const SECTOR: usize = 512;

fn first_segment(dir: &Path) -> PathBuf {
    dir.join(Name { sequence: 0, index: 0 }.to_string())
}

/// A log with ten synced entries, then a batch of eight more; returns where each of the eight begins, and the end.
fn log_with_unsynced_batch(dir: &Path) -> Vec<usize> {
    let mut wal = Wal::create(disk(), dir, IDENTITY, SMALL).unwrap();
    for index in 1..=10 {
        wal.append(&[entry(index, 1, vec![b'a'; 50 + length(index)])], None).unwrap();
    }
    wal.sync().unwrap();
    let mut boundaries = vec![length(wal.stats().segment_used_bytes)];
    for index in 11..=18 {
        wal.append(&[entry(index, 1, vec![b'b'; 700])], None).unwrap();
        boundaries.push(length(wal.stats().segment_used_bytes));
    }
    wal.flush().unwrap();
    boundaries
}

#[test]
fn a_batch_torn_at_any_sector_keeps_all_that_was_synced() {
    let dir = tempfile::tempdir().unwrap();
    let boundaries = log_with_unsynced_batch(dir.path());
    let (begin, end) = (boundaries[0], boundaries[8]);
    let path = first_segment(dir.path());
    let whole = fs::read(&path).unwrap();
    for lost in begin / SECTOR..=(end - 1) / SECTOR {
        let mut torn = whole.clone();
        let lost_from = (lost * SECTOR).max(begin);
        torn[lost_from..(lost + 1) * SECTOR].fill(0);
        fs::write(&path, &torn).unwrap();
        let (mut wal, recovered) =
            Wal::recover(disk(), dir.path(), LogPosition::default(), SMALL).unwrap();
        let kept = recovered.entries.len();
        assert!((10..18).contains(&kept), "sector {lost}: {kept} entries");
        // Nothing before the lost sector is given up.
        assert!(boundaries[kept - 9] > lost_from, "sector {lost}: only {kept} entries");
        wal.append(&[entry(kept as u64 + 1, 2, "new")], None).unwrap();
        wal.sync().unwrap();
        drop(wal);
        let (_, again) = Wal::recover(disk(), dir.path(), LogPosition::default(), SMALL).unwrap();
        assert_eq!(again.entries.len(), kept + 1);
        assert_eq!(again.entries[..kept], recovered.entries);
        assert_eq!(again.repaired, None);
    }
}

#[test]
fn a_log_cut_short_anywhere_gives_a_prefix() {
    let dir = tempfile::tempdir().unwrap();
    let boundaries = log_with_unsynced_batch(dir.path());
    let path = first_segment(dir.path());
    let whole = fs::read(&path).unwrap();
    let around = boundaries[..8].iter().flat_map(|boundary| [boundary + 1, boundary + 7]);
    for len in (boundaries[0]..boundaries[8]).step_by(24).chain(around) {
        fs::write(&path, &whole[..len]).unwrap();
        let (_, recovered) =
            Wal::recover(disk(), dir.path(), LogPosition::default(), SMALL).unwrap();
        let kept = recovered.entries.len();
        let whole_records = boundaries[kept - 10]..boundaries[kept - 9];
        assert!(whole_records.contains(&len), "{len} bytes, {kept} entries");
        assert_eq!(recovered.repaired.is_some(), len != whole_records.start);
    }
}

#[test]
fn a_write_that_ends_inside_a_sector_is_torn_unless_records_follow() {
    let dir = tempfile::tempdir().unwrap();
    let boundaries = log_with_unsynced_batch(dir.path());
    let path = first_segment(dir.path());
    let whole = fs::read(&path).unwrap();
    let recover_with_zeros = |zeros: std::ops::Range<usize>| {
        let mut torn = whole.clone();
        torn[zeros].fill(0);
        fs::write(&path, torn).unwrap();
        Wal::recover(disk(), dir.path(), LogPosition::default(), SMALL).map(|(_, found)| found)
    };
    for end in (boundaries[0] + 8..boundaries[1] - 8).step_by(13) {
        assert_eq!(recover_with_zeros(end..whole.len()).unwrap().entries.len(), 10, "at {end}");
    }
    recover_with_zeros(boundaries[1] - 16..boundaries[1]).unwrap_err();
}

#[test]
fn the_sole_voter_cuts_a_last_record_only_if_it_has_a_zero_sector() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = Wal::create(disk(), dir.path(), IDENTITY, SMALL).unwrap();
    wal.append(&[entry(1, 1, vec![b'a'; SECTOR])], None).unwrap();
    wal.sync().unwrap();
    let path = first_segment(dir.path());
    let whole = fs::read(&path).unwrap();
    for (zeros_from, is_cut) in [(SECTOR, true), (SECTOR + 1, false)] {
        let mut zeroed = whole.clone();
        zeroed[zeros_from..].fill(0);
        fs::write(&path, zeroed).unwrap();
        let (start, applied) = (LogPosition::default(), AppliedEntries::default());
        let (log, found) =
            super::super::inspect(&OsDisk, dir.path(), start, applied, crate::OpenMode::Read)
                .unwrap();
        assert!(found.entries.is_empty() && found.repaired.is_some());
        assert_eq!(log.check_no_hole(7).is_ok(), is_cut, "from {zeros_from}");
    }
}

#[test]
fn a_zero_sector_is_a_hole_only_if_the_sole_voter_has_committed_its_entry() {
    const SYNCED: u64 = 6;
    let dir = tempfile::tempdir().unwrap();
    let mut wal = Wal::create(disk(), dir.path(), IDENTITY, SMALL).unwrap();
    for index in 1..=2 * SYNCED {
        let state = raftpb::HardState { term: 1, vote: 7, commit: SYNCED.min(index - 1) };
        wal.append(&[entry(index, 1, vec![b'a'; 700])], Some(&state)).unwrap();
    }
    wal.flush().unwrap();
    let path = first_segment(dir.path());
    let whole = fs::read(&path).unwrap();
    for lost in (SECTOR..length(wal.stats().segment_used_bytes)).step_by(SECTOR) {
        let mut torn = whole.clone();
        torn[lost..lost + SECTOR].fill(0);
        fs::write(&path, torn).unwrap();
        let (log, found) = super::super::inspect(
            &OsDisk,
            dir.path(),
            LogPosition::default(),
            AppliedEntries::default(),
            crate::OpenMode::Read,
        )
        .unwrap();
        let has_all_synced = found.entries.len() as u64 >= SYNCED;
        assert_eq!(log.check_no_hole(7).is_ok(), has_all_synced, "at {lost}");
        log.check_no_hole(8).expect("another member has led");
    }
}

#[test]
fn no_flipped_bit_loses_or_changes_an_entry() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = Wal::create(disk(), dir.path(), IDENTITY, SMALL).unwrap();
    let entries: Vec<_> = (1..=4).map(|index| entry(index, 1, vec![b'a'; 20])).collect();
    let state = raftpb::HardState { term: 1, vote: 1, commit: 4 };
    wal.append(&entries, Some(&state)).unwrap();
    wal.sync().unwrap();
    let end = length(wal.stats().segment_used_bytes);
    drop(wal);
    let path = first_segment(dir.path());
    let good = fs::read(&path).unwrap();
    for bit in 0..end * 8 {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, &bad).unwrap();
        match Wal::recover(disk(), dir.path(), LogPosition::default(), SMALL) {
            // Padding and unused bits of a checksum may change without harm.
            Ok((_, recovered)) => {
                assert_eq!(recovered.entries, entries, "bit {bit}");
                assert_eq!(recovered.repaired, None, "bit {bit}");
            }
            Err(Fault::Damaged { .. }) => assert_eq!(fs::read(&path).unwrap(), bad, "bit {bit}"),
            Err(other) => panic!("bit {bit}: {other}"),
        }
    }
}

#[test]
fn a_log_has_one_writer() {
    let dir = tempfile::tempdir().unwrap();
    assert!(!exists(&OsDisk, &dir.path().join("none")).unwrap());
    let wal = Wal::create(disk(), dir.path(), IDENTITY, SMALL).unwrap();
    assert!(exists(&OsDisk, dir.path()).unwrap());
    let second = Wal::recover(disk(), dir.path(), LogPosition::default(), SMALL).unwrap_err();
    assert!(matches!(second, Fault::Locked { .. }), "{second}");
    assert!(Wal::create(disk(), dir.path(), IDENTITY, SMALL).is_err());
    assert_eq!(read_entries(&OsDisk, dir.path(), 1..2, 1).unwrap(), []);
    drop(wal);
    let (_, recovered) = Wal::recover(disk(), dir.path(), LogPosition::default(), SMALL).unwrap();
    assert_eq!((recovered.node_id, recovered.cluster_id), (0x11, 0x22));
}

/// The length of a segment is measured when its first record is read.
#[test]
fn a_segment_that_is_cut_while_it_is_read_gives_all_its_entries() {
    let dir = tempfile::tempdir().unwrap();
    let long = Options { segment_bytes: 64 << 10, ..SMALL };
    let mut wal = Wal::create(disk(), dir.path(), IDENTITY, long).unwrap();
    let entries: Vec<_> = (1..=20).map(|index| entry(index, 1, vec![b'a'; 1000])).collect();
    wal.append(&entries, None).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let (mut wal, _) = Wal::recover(disk(), dir.path(), LogPosition::default(), SMALL).unwrap();
    let segments = [Segment::open(&OsDisk, dir.path(), Name { sequence: 0, index: 0 }).unwrap()];
    let mut reader = Reader::new(&segments).unwrap();
    let before = segments[0].len().unwrap();
    wal.append(&[entry(21, 1, "last")], None).unwrap();
    assert!(segments[0].len().unwrap() < before, "it is shorter now");
    let mut indexes = Vec::new();
    while let Next::Record(record) = reader.next().unwrap() {
        if let Record::Entry(entry) = record {
            indexes.push(entry.index);
        }
    }
    assert_eq!(indexes, (1..=21).collect::<Vec<_>>());
}

/// The reader has a piece of the file in memory in which the write has stopped at any byte.
#[test]
fn a_write_that_finishes_while_its_segment_is_read_is_no_damage() {
    let dir = tempfile::tempdir().unwrap();
    let long = Options { segment_bytes: 4 << 10, ..SMALL };
    let mut wal = Wal::create(disk(), dir.path(), IDENTITY, long).unwrap();
    let path = first_segment(dir.path());
    let before = fs::read(&path).unwrap();
    wal.append(&[entry(1, 1, vec![b'a'; 600]), entry(2, 1, "last")], None).unwrap();
    wal.sync().unwrap();
    let after = fs::read(&path).unwrap();
    let start = before.iter().zip(&after).position(|(old, new)| old != new).unwrap();
    let end = after.iter().rposition(|byte| *byte != 0).unwrap();
    for written in start..=end {
        let mut partial = after.clone();
        partial[written..].fill(0);
        fs::write(&path, partial).unwrap();
        let name = Name { sequence: 0, index: 0 };
        let segments = [Segment::open(&OsDisk, dir.path(), name).unwrap()];
        let mut reader = Reader::new(&segments).unwrap();
        assert!(matches!(reader.next(), Ok(Next::Record(_))));
        fs::write(&path, &after).unwrap();
        let mut indexes = Vec::new();
        while let Next::Record(record) = reader.next().expect("no damage") {
            if let Record::Entry(entry) = record {
                indexes.push(entry.index);
            }
        }
        assert!([1, 2].starts_with(&indexes), "{written}: {indexes:?}");
    }
}

#[test]
fn an_append_is_one_write_and_a_sync_without_news_is_none() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = Wal::create(disk(), dir.path(), IDENTITY, Options::default()).unwrap();
    let batch: Vec<_> = (1..=256).map(|index| entry(index, 1, vec![0; 300])).collect();
    wal.append(&batch, None).unwrap();
    wal.append(&batch, None).unwrap();
    assert_eq!(wal.stats().writes, 0);
    wal.sync().unwrap();
    wal.sync().unwrap();
    assert_eq!((wal.stats().writes, wal.stats().syncs), (1, 1));
    assert_eq!(fs::metadata(first_segment(dir.path())).unwrap().len(), 64_000_000);
}

#[test]
fn a_new_log_reserves_its_space_as_it_is_used() {
    let dir = tempfile::tempdir().unwrap();
    let megabytes = || {
        let files = fs::read_dir(dir.path()).unwrap().map(|it| it.unwrap().metadata().unwrap());
        files.map(|file| std::os::unix::fs::MetadataExt::blocks(&file)).sum::<u64>() * 512
            / 1_000_000
    };
    let mut wal = Wal::create(disk(), dir.path(), IDENTITY, Options::default()).unwrap();
    for (index, added, expected) in [(1, 5, 16), (2, 5, 24), (3, 20, 40), (4, 20, 128)] {
        wal.append(&[entry(index, 1, vec![1; added * 1_000_000])], None).unwrap();
        wal.sync().unwrap();
        assert_eq!(megabytes(), expected);
        drop(wal);
        wal =
            Wal::recover(disk(), dir.path(), LogPosition::default(), Options::default()).unwrap().0;
        assert_eq!(megabytes(), expected);
        assert_eq!(fs::metadata(first_segment(dir.path())).unwrap().len(), 64_000_000);
    }
}

proptest! {
    #[test]
    fn length_words_are_read_as_written(body in 0_u64..1 << 56) {
        let length = FrameLength::of(body);
        prop_assert_eq!(length.rest() % 8, 0);
        prop_assert_eq!(FrameLength::decode(length.encode()), Some(length));
    }

    #[test]
    fn records_are_read_as_written(
        lengths in prop::collection::vec((0_usize..3000, any::<u8>(), 0_u64..1 << 40), 1..40),
        chain: u32,
    ) {
        let mut encoder = Encoder::new(chain);
        encoder.checksum();
        let mut written = vec![Record::Checksum(chain)];
        for (length, byte, number) in lengths {
            match byte % 4 {
                0 => {
                    let state = raftpb::HardState { term: number, vote: 0, commit: number / 2 };
                    encoder.message(Kind::State, &state);
                    written.push(Record::State(state));
                }
                1 => {
                    let mark = walpb::Snapshot { index: number, term: 1, conf_state: None };
                    encoder.message(Kind::Snapshot, &mark);
                    written.push(Record::Snapshot(mark));
                }
                2 => {
                    encoder.metadata(&vec![byte; length]);
                    written.push(Record::Metadata(vec![byte; length].into()));
                }
                _ => {
                    let entry = entry(number, 3, vec![byte; length]);
                    encoder.message(Kind::Entry, &entry);
                    written.push(Record::Entry(entry));
                }
            }
        }
        let dir = tempfile::tempdir().unwrap();
        fs::write(first_segment(dir.path()), encoder.pending()).unwrap();
        let segments = [Segment::open(&OsDisk, dir.path(), Name { sequence: 0, index: 0 }).unwrap()];
        let mut reader = Reader::new(&segments).unwrap();
        let mut read = Vec::new();
        while let Next::Record(record) = reader.next().unwrap() {
            read.push(record);
        }
        prop_assert_eq!(read, written);
        prop_assert_eq!(reader.record_offset(), encoder.pending().len() as u64);
    }

    #[test]
    fn random_bytes_are_refused_without_harm(
        bytes in prop::collection::vec(any::<u8>(), 0..2000),
        keep in 0_usize..120,
    ) {
        let dir = tempfile::tempdir().unwrap();
        let options = Options { segment_bytes: 1024, segments_max: 0 };
        drop(Wal::create(disk(), dir.path(), IDENTITY, options).unwrap());
        let path = first_segment(dir.path());
        let mut mixed = fs::read(&path).unwrap();
        mixed.truncate(keep);
        mixed.extend_from_slice(&bytes);
        fs::write(&path, mixed).unwrap();
        // Whatever the outcome is: no panic, and what recovers once recovers again.
        if let Ok((wal, first)) = Wal::recover(disk(), dir.path(), LogPosition::default(), options) {
            drop(wal);
            let again = Wal::recover(disk(), dir.path(), LogPosition::default(), options);
            prop_assert_eq!(again.unwrap().1.entries, first.entries);
        }
    }
}

/// A leader has replaced 4 to 9 by a 4 and a 5 of its own, and this member's own mark is at 5: nothing of the others comes back.
#[test]
fn what_was_replaced_before_the_mark_does_not_come_back_behind_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = Wal::create(disk(), dir.path(), IDENTITY, SMALL).unwrap();
    let log = |indexes: std::ops::RangeInclusive<u64>, term| -> Vec<_> {
        indexes.map(|index| entry(index, term, vec![b'e'; 40])).collect()
    };
    wal.append(&log(1..=9, 1), None).unwrap();
    wal.append(&log(4..=5, 2), Some(&raftpb::HardState { term: 2, vote: 0, commit: 5 })).unwrap();
    let conf_state = Some(raftpb::ConfState::default());
    wal.append_snapshot_record(&walpb::Snapshot { index: 5, term: 2, conf_state }).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let start = LogPosition { index: 5, term: 2 };
    let (mut wal, recovered) = Wal::recover(disk(), dir.path(), start, SMALL).unwrap();
    assert_eq!(recovered.entries, []);
    wal.append(&log(6..=6, 2), None).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let (_, recovered) = Wal::recover(disk(), dir.path(), start, SMALL).unwrap();
    assert_eq!(recovered.entries, log(6..=6, 2));
}

/// A leader's snapshot at 8 replaces a log that had gone another way from 5 on: what that had behind 8 is no part of it.
#[test]
fn a_snapshot_of_another_history_cuts_what_was_behind_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = Wal::create(disk(), dir.path(), IDENTITY, SMALL).unwrap();
    let log = |indexes: std::ops::RangeInclusive<u64>, term| -> Vec<_> {
        indexes.map(|index| entry(index, term, vec![b'e'; 40])).collect()
    };
    wal.append(&log(1..=12, 2), None).unwrap();
    let mark =
        walpb::Snapshot { index: 8, term: 3, conf_state: Some(raftpb::ConfState::default()) };
    let state = raftpb::HardState { term: 3, vote: 0, commit: 8 };
    wal.append(&[], Some(&state)).unwrap();
    wal.append_snapshot_record(&mark).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let start = LogPosition { index: 8, term: 3 };
    let (mut wal, recovered) = Wal::recover(disk(), dir.path(), start, SMALL).unwrap();
    assert_eq!(recovered.entries, []);
    wal.append(&log(9..=10, 3), Some(&state)).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let (_, recovered) = Wal::recover(disk(), dir.path(), start, SMALL).unwrap();
    assert_eq!(recovered.entries, log(9..=10, 3));

    // A mark of its own cuts nothing.
    let dir = tempfile::tempdir().unwrap();
    let mut wal = Wal::create(disk(), dir.path(), IDENTITY, SMALL).unwrap();
    wal.append(&log(1..=12, 3), Some(&state)).unwrap();
    wal.append_snapshot_record(&mark).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let (_, recovered) = Wal::recover(disk(), dir.path(), start, SMALL).unwrap();
    assert_eq!(recovered.entries, log(9..=12, 3));
}

#[test]
fn data_of_applied_entries_is_left_out_where_it_is_much() {
    let dir = tempfile::tempdir().unwrap();
    let mut wal = Wal::create(disk(), dir.path(), IDENTITY, SMALL).unwrap();
    let log: Vec<_> = (1..=20).map(|index| entry(index, 1, vec![b'e'; 100])).collect();
    wal.append(&log, None).unwrap();
    // The last two are replaced.
    wal.append(&[entry(19, 2, vec![b'n'; 100])], None).unwrap();
    wal.sync().unwrap();
    drop(wal);
    for (index, bytes_max, emptied) in [(0, 0, 0), (12, 0, 12), (12, 1000, 10), (12, 5000, 0)] {
        let applied = AppliedEntries { index, bytes_max };
        let (_, recovered) = super::super::inspect(
            &*disk(),
            dir.path(),
            LogPosition::default(),
            applied,
            crate::OpenMode::Read,
        )
        .unwrap();
        let lengths: Vec<_> = recovered.entries.iter().map(|entry| entry.data.len()).collect();
        assert_eq!(lengths, [vec![0; emptied], vec![100; 19 - emptied]].concat(), "{applied:?}");
        assert_eq!(recovered.emptied, emptied);
        assert_eq!(recovered.entries.last().map(|entry| (entry.index, entry.term)), Some((19, 2)));
    }
}
