//! Reads from the page cache of a real file.

use super::*;
use crate::OsDisk;

fn key(number: u32) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

/// Some values are compressed.
fn value(number: u32, version: u8) -> Bytes {
    format!("value {number} {version};").repeat(number as usize % 40 + 1).into()
}

fn write(backend: &Backend, version: u8) {
    let puts = (0..20_000).step_by(2).map(|it| (KEY, put(key(it), value(it, version))));
    commit(backend, puts.collect());
}

#[test]
fn a_resident_read_returns_the_value_of_its_view_or_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let backend = Backend::open(Arc::new(OsDisk), &path, TABLES, Options::default()).unwrap();
    let file = OsDisk.open(&path, OpenMode::ReadWrite).unwrap();
    let is_supported = file.read_resident(0, &mut [0]);
    write(&backend, 1);
    let old = backend.reader().unwrap();
    write(&backend, 2);
    commit(&backend, vec![(META, put("large", vec![0; 1 << 20]))]);
    let new = backend.reader().unwrap();
    for number in 0..20_010 {
        let exists = is_supported && number % 2 == 0 && number < 20_000;
        for (reader, version) in [(&old, 1), (&new, 2)] {
            let mut found = reader.get_resident(KEY, &key(number));
            if exists && found.is_none() {
                // The kernel may evict a page at any time.
                std::fs::read(&path).unwrap();
                found = reader.get_resident(KEY, &key(number));
            }
            assert_eq!(found, exists.then(|| value(number, version)));
        }
    }
    assert_eq!(new.get_resident(META, b"large"), None);

    let mut bytes = vec![0; crate::length(file.len().unwrap())];
    file.read_exact_at(0, &mut bytes).unwrap();
    let wanted = value(4000, 2);
    for (offset, _) in (0..).zip(bytes.windows(wanted.len())).filter(|(_, it)| *it == wanted) {
        file.write_all_at(offset, b"V").unwrap();
    }
    assert_eq!(new.get_resident(KEY, &key(4000)), None);
}
