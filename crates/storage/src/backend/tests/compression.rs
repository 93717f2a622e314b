//! Compressed values, their dictionaries, and copies that keep them compressed.

use std::collections::BTreeSet;

use sha2::{Digest as _, Sha256};

use super::*;

const OPTIONS: Options = Options {
    cache_bytes: 1 << 20,
    verified_bytes_max: 0,
    training_bytes: 100_000,
    step_bytes: 50_000,
};

fn open(disk: &MemDisk, options: Options) -> Backend {
    Backend::open(Arc::new(disk.clone()), path(), TABLES, options).unwrap()
}

/// Returns letters that repeat nothing, so that only a dictionary makes them shorter.
fn letters(seed: &str, len: usize) -> Vec<u8> {
    let bytes = (0..len).flat_map(|part| Sha256::digest(format!("{seed} {part}")));
    bytes.map(|byte| b'a' + byte % 26).take(len).collect()
}

/// Commits similar values of 1,000 bytes, ten at a time. Returns what compression saves of the last ten.
fn fill(backend: &Backend, model: &mut Model, kind: &str, commits: usize) -> u64 {
    let (shared, mut before) = (letters(kind, 950), 0);
    for commit in 0..commits {
        let keys = (0..10).map(|number| format!("{kind} {commit:04} {number}"));
        let ops =
            keys.map(|key| (KEY, put(key.clone(), [&shared[..], &letters(&key, 50)].concat())));
        let batch = WriteBatch::new(ops.collect());
        before = backend.usage(KEY).saved();
        backend.commit(&batch).unwrap();
        apply(model, &batch);
    }
    backend.usage(KEY).saved() - before
}

fn has_part_of(disk: &MemDisk, text: &[u8]) -> bool {
    let parts: BTreeSet<_> = text.as_chunks::<20>().0.iter().collect();
    disk.contents(path()).unwrap().array_windows().any(|part| parts.contains(part))
}

#[test]
fn dictionaries_follow_the_data_and_readers_get_the_original_bytes() {
    let (disk, mut model) = (MemDisk::new(), Model::new());
    let backend = open(&disk, OPTIONS);
    assert_eq!(fill(&backend, &mut model, "pod", 1), 0, "without a dictionary");
    assert!(fill(&backend, &mut model, "pod", 20) > 8500);
    assert!(fill(&backend, &mut model, "node", 60) > 8500);
    drop(backend);
    let backend = open(&disk, Options { training_bytes: 0, ..OPTIONS });
    assert_eq!(fill(&backend, &mut model, "plain", 1), 0);
    assert_eq!(contents(&backend).unwrap(), model);
    let bytes: usize = model.iter().map(|((_, key), value)| key.len() + value.len()).sum();
    assert_eq!(backend.usage(KEY).bytes, bytes as u64);
    assert!(backend.size().uncompressed > backend.size().in_use);
    commit(&backend, model.into_keys().map(|(table, key)| (table, Op::Delete(key))).collect());
    let left = backend.usage(KEY);
    assert_eq!((left.footprint(), left.stored_with(0), left.dictionaries().count()), (0, 0, 0));
}

#[test]
fn a_defragmentation_compresses_old_values_and_keeps_nothing_of_deleted_ones() {
    let (disk, mut kept, mut deleted) = (MemDisk::new(), Model::new(), Model::new());
    fill(&open(&disk, Options { training_bytes: 0, ..OPTIONS }), &mut kept, "pod", 50);
    let backend = open(&disk, OPTIONS);
    fill(&backend, &mut deleted, "secret", 20);
    commit(&backend, deleted.into_keys().map(|(table, key)| (table, Op::Delete(key))).collect());
    let secret = &letters("secret", 950);
    assert!(has_part_of(&disk, secret), "in a free page");
    backend.defragment().unwrap();
    assert!(!has_part_of(&disk, secret));
    assert!(backend.usage(KEY).saved() > backend.usage(KEY).bytes / 2);
    assert_eq!(contents(&backend).unwrap(), kept);
}

fn stream(backend: &Backend) -> Vec<u8> {
    let mut copy = backend.reader().unwrap().copy();
    std::iter::repeat_with(|| copy.read(1000).unwrap())
        .take_while(|it| !it.is_empty())
        .flatten()
        .collect()
}

fn copy_writer() -> CopyWriter {
    let (disk, options) = (Arc::new(MemDisk::new()), Options { step_bytes: 5000, ..OPTIONS });
    CopyWriter::new(
        Backend::create_beside(disk, Path::new("/new"), path(), TABLES, options).unwrap(),
    )
}

fn receive(stream: &[u8]) -> Result<Backend, Fault> {
    let mut writer = copy_writer();
    for piece in stream.chunks(777) {
        writer.check(piece, &mut |_, _, _| ())?.store()?;
    }
    writer.finish(&mut |_, _, _| ())
}

#[test]
fn one_thread_stores_a_copy_while_another_checks_it() {
    let (backend, mut model) = (open(&MemDisk::new(), OPTIONS), Model::new());
    fill(&backend, &mut model, "pod", 20);
    let (mut writer, (checked, unstored)) = (copy_writer(), std::sync::mpsc::channel());
    std::thread::scope(|scope| {
        scope.spawn(|| unstored.into_iter().try_for_each(CheckedRecords::store).unwrap());
        for piece in stream(&backend).chunks(777) {
            checked.send(writer.check(piece, &mut |_, _, _| ()).unwrap()).unwrap();
        }
        drop(checked);
    });
    let copy = writer.finish(&mut |_, _, _| ()).unwrap();
    assert_eq!((copy.usage(KEY), contents(&copy).unwrap()), (backend.usage(KEY), model));
}

#[test]
fn a_copy_is_refused_unless_all_checked_records_are_stored() {
    let backend = open(&MemDisk::new(), OPTIONS);
    fill(&backend, &mut Model::new(), "pod", 20);
    let mut writer = copy_writer();
    drop(writer.check(&stream(&backend), &mut |_, _, _| ()).unwrap());
    let refused = writer.finish(&mut |_, _, _| ()).unwrap_err();
    assert!(refused.to_string().contains("is incomplete"), "{refused}");
}

#[test]
fn a_copy_has_the_same_values_and_continues_with_their_dictionary() {
    let (backend, mut model) = (open(&MemDisk::new(), OPTIONS), Model::new());
    fill(&backend, &mut model, "pod", 20);
    let copy = receive(&stream(&backend)).unwrap();
    assert_eq!(copy.usage(KEY), backend.usage(KEY));
    assert!(fill(&copy, &mut model, "pod", 1) > 4000, "they had no dictionary before");
    assert_eq!(contents(&copy).unwrap(), model);
}

#[test]
fn a_dictionary_leaves_with_its_last_record() {
    let (disk, mut secrets, mut kept) = (MemDisk::new(), Model::new(), Model::new());
    let has_secret = |backend: &Backend| {
        let copy = MemDisk::new();
        copy.insert(path(), stream(backend));
        has_part_of(&copy, &letters("secret", 950))
    };
    let mut backend = open(&disk, OPTIONS);
    fill(&backend, &mut secrets, "secret", 20);
    let (last, _) = secrets.pop_last().unwrap();
    commit(&backend, secrets.into_keys().map(|(table, key)| (table, Op::Delete(key))).collect());
    drop(backend);
    backend = open(&disk, OPTIONS);
    assert!(has_secret(&backend) && backend.reader().unwrap().get(KEY, &last.1).is_ok());
    commit(&backend, vec![(KEY, Op::Delete(last.1))]);
    assert!(!has_secret(&backend));
    assert!(fill(&backend, &mut kept, "pod", 20) > 8500, "another one is trained");
    assert!(!has_secret(&backend));
    drop(backend);
    assert_eq!(contents(&open(&disk, OPTIONS)).unwrap(), kept);
}

#[test]
fn a_copy_has_the_documented_bytes_and_is_refused_after_any_change() {
    let backend = open(&MemDisk::new(), OPTIONS);
    commit(&backend, vec![(META, put("1234", "56789"))]);
    let (whole, head) = (stream(&backend), b"\x02\x04\0\0\0\x09\0\0\0");
    let end = u64::from(crc32c::crc32c(head)).to_le_bytes();
    assert_eq!(whole, [&head[..], b"1234\x83\x92\x06\xe356789\xff", &end].concat());
    receive(&whole).unwrap();
    assert!(receive(&[&whole[..], b"x"].concat()).is_err());
    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        assert!(receive(&flipped).is_err() && receive(&whole[..at]).is_err(), "byte {at}");
    }
}
