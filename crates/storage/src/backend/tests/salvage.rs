//! A salvage returns every record, or says that it may be missing.

use super::damage::filled;
use super::*;

pub(super) fn salvage(database: Vec<u8>) -> (Model, Vec<(TableId, Gap)>) {
    let disk = MemDisk::new();
    disk.insert(path(), database);
    let (mut file, mut found, mut gaps) =
        (Salvage::open(&disk, path()).unwrap(), Model::new(), Vec::new());
    for (table, name) in [KEY, META].into_iter().zip(TABLES) {
        let read = file.read(name, &mut |key, value| {
            found.insert((table, Bytes::copy_from_slice(key)), Bytes::copy_from_slice(value));
            Ok(())
        });
        gaps.extend(read.unwrap().into_iter().map(|gap| (table, gap)));
    }
    (found, gaps)
}

#[test]
fn a_flipped_bit_is_mended() {
    let disk = MemDisk::new();
    let (_running, model) = filled(&disk);
    let whole = disk.contents(path()).unwrap();
    for (number, block) in (4096..whole.len()).step_by(3 * 4096).enumerate() {
        let mut flipped = whole.clone();
        flipped[block + number % 40] ^= 1 << (number % 8);
        assert!(salvage(flipped) == (model.clone(), Vec::new()), "block {block}");
    }
}

#[test]
fn whatever_differs_is_within_a_gap() {
    let disk = MemDisk::new();
    let (_running, model) = filled(&disk);
    let (whole, mut small_losses) = (disk.contents(path()).unwrap(), 0);
    for (number, block) in (4096..whole.len()).step_by(4096).enumerate() {
        let mut damaged = whole.clone();
        match number % 3 {
            0 => damaged[block..block + 4096].fill(0),
            1 => damaged[block + 1000..block + 1010].fill(0x55),
            _ => damaged.copy_within(block - 4096..block, block),
        }
        let (found, gaps) = salvage(damaged);
        for key in model.keys().chain(found.keys()).filter(|key| model.get(key) != found.get(key)) {
            let is_named = gaps.iter().any(|(table, gap)| *table == key.0 && gap.contains(&key.1));
            assert!(is_named, "block {block}: {key:?} is not in {gaps:?}");
        }
        small_losses += usize::from((1..=2).contains(&model.len().saturating_sub(found.len())));
    }
    assert!(small_losses > 5, "the other records of a damaged page are kept: {small_losses}");
}
