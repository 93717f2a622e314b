//! Searches and scans of a deep tree, whose leaves lie partly in their order and partly anywhere.

use super::*;

const KEYS: u32 = 6000;

/// Long keys make few children per branch.
fn key(number: u32) -> Bytes {
    [&[b'k'; 150][..], &number.to_be_bytes()].concat().into()
}

/// Returns a backend with some of the even keys, and its content.
fn aged(disk: &MemDisk) -> (Backend, BTreeMap<Bytes, Bytes>) {
    let (backend, mut model) = (open(disk.clone()).unwrap(), Model::new());
    let record = |number: u32| {
        let len = if number.is_multiple_of(998) { 300_000 } else { number as usize % 700 };
        let value = (0..len).map(|at| (at * at + number as usize).to_le_bytes()[at % 2]);
        (KEY, put(key(number), value.collect::<Vec<u8>>()))
    };
    let holes = (0..KEYS / 2).filter(|number| number % 100 < 40);
    let batches = [
        (0..KEYS / 2).step_by(2).map(record).collect(),
        holes.map(|number| (KEY, Op::Delete(key(number)))).collect(),
        vec![(META, put("frees", "pages"))],
        (KEYS / 2..KEYS).step_by(2).map(record).collect(),
    ];
    for batch in batches.map(WriteBatch::new) {
        backend.commit(&batch).unwrap();
        apply(&mut model, &batch);
    }
    let keys = model.into_iter().filter(|((table, _), _)| *table == KEY);
    (backend, keys.map(|((_, key), value)| (key, value)).collect())
}

#[test]
fn a_finder_finds_keys_in_any_order() {
    let (backend, model) = aged(&MemDisk::new());
    let mut finder = backend.reader().unwrap().finder(KEY).unwrap();
    for step in [1, 7, KEYS - 1, 2713] {
        for count in 0..KEYS {
            let key = key(count * step % (KEYS + 3));
            assert_eq!(finder.get(&key).unwrap().as_ref(), model.get(&key));
        }
    }
}

#[test]
fn a_range_begins_and_ends_at_any_key() {
    let (backend, model) = aged(&MemDisk::new());
    let reader = backend.reader().unwrap();
    for first in (0..KEYS + 2).step_by(3) {
        let (start, end) = (key(first), key(first + 45));
        for bounds in [
            (Bound::Included(&start[..]), Bound::Excluded(&end[..])),
            (Bound::Excluded(&start[..]), Bound::Included(&end[..])),
        ] {
            let expected = model.range::<[u8], _>(bounds).map(|(key, _)| key);
            assert!(keys(reader.range(KEY, bounds)).iter().eq(expected), "from {first}");
        }
    }
    assert_eq!(reader.last(KEY).unwrap().map(|(key, _)| key).as_ref(), model.keys().last());
    assert!(reader.range(KEY, ..).map(Result::unwrap).eq(model));
}

#[test]
fn a_scan_sees_changes_that_are_still_in_memory() {
    let disk = MemDisk::new();
    let mut model = aged(&disk).1;
    let places = (path(), path());
    let inspected =
        Backend::inspect(Arc::new(disk), places, OpenMode::Read, TABLES, Options::default());
    let inspected = inspected.unwrap();
    for round in 0..3 {
        let changed: Vec<Bytes> = (round..KEYS).step_by(41).map(key).collect();
        commit(&inspected, changed.iter().map(|key| (KEY, put(key.clone(), "new"))).collect());
        model.extend(changed.into_iter().map(|key| (key, "new".into())));
    }
    assert!(inspected.reader().unwrap().range(KEY, ..).map(Result::unwrap).eq(model));
}
