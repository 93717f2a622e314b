//! What the backend relies on and redb does not promise (`docs/decisions/0002-redb-as-engine.md`). If one of these fails
//! after an upgrade of redb, the backend has to change, and not the test.

use std::collections::BTreeSet;

use ::redb::backends::InMemoryBackend;
use ::redb::{BackendError, Database, ReadableDatabase as _, ReadableTable as _, StorageBackend};

use super::super::engine::definition;
use super::super::header::Header;
use super::*;

#[derive(Debug, Clone)]
enum Call {
    Read(u64, usize),
    Write(u64, Vec<u8>),
    SetLen(u64),
    Sync,
}

/// A file that records what redb does with it.
#[derive(Debug, Default, Clone)]
struct Recorder(Arc<(InMemoryBackend, Mutex<Vec<Call>>)>);

impl StorageBackend for Recorder {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.1.lock().push(Call::Read(offset, out.len()));
        self.0.0.read(offset, out)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.1.lock().push(Call::Write(offset, data.to_vec()));
        self.0.0.write(offset, data)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.1.lock().push(Call::SetLen(len));
        self.0.0.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.1.lock().push(Call::Sync);
        Ok(())
    }
}

impl Recorder {
    fn with(bytes: &[u8]) -> Self {
        let file = Self::default();
        file.0.0.set_len(bytes.len() as u64).unwrap();
        file.0.0.write(0, bytes).unwrap();
        file
    }

    fn bytes(&self) -> Vec<u8> {
        let mut bytes = vec![0; crate::length(self.len().unwrap())];
        self.0.0.read(0, &mut bytes).unwrap();
        bytes
    }

    fn take_calls(&self) -> Vec<Call> {
        std::mem::take(&mut self.0.1.lock())
    }

    fn open(&self) -> Database {
        let mut builder = Database::builder();
        builder.set_cache_size(0).set_check_integrity_on_open(false);
        builder.create_with_backend(self.clone()).unwrap()
    }
}

/// Commits as the backend does: adds 200 records of growing size, and removes half of the previous ones.
fn work(database: &Database, round: u32) {
    let mut transaction = database.begin_write().unwrap();
    transaction.set_quick_repair(true);
    let (mut table, mut stored) = (transaction.open_table(definition("key")).unwrap(), Vec::new());
    for number in 200 * round..200 * (round + 1) {
        let key = number.to_be_bytes();
        record::encode(&key, &vec![7; (number % 200 * 40) as usize], &mut stored);
        table.insert(&key[..], &stored[..]).unwrap();
        if number >= 200 && number % 2 == 0 {
            table.remove(&(number - 200).to_be_bytes()[..]).unwrap();
        }
    }
    drop(table);
    transaction.commit().unwrap();
}

/// Returns a file in use, after `rounds` commits.
fn worked(rounds: u32) -> (Recorder, Database) {
    let file = Recorder::default();
    let database = file.open();
    (0..rounds).for_each(|round| work(&database, round));
    (file, database)
}

fn header(bytes: &[u8]) -> Header {
    let disk = MemDisk::new();
    disk.insert(path(), bytes.to_vec());
    Header::read_checked(&*disk.open(path(), OpenMode::Read).unwrap(), path()).unwrap()
}

fn current(bytes: &[u8]) -> u128 {
    header(bytes).slots()[0].checksum()
}

fn blocks(offset: u64, len: usize) -> std::ops::Range<u64> {
    offset / 4096..(offset + len as u64) / 4096
}

/// Returns the blocks that opening and reading all of a file need.
fn needed_blocks(bytes: &[u8]) -> BTreeSet<u64> {
    let file = Recorder::with(bytes);
    let database = file.open();
    let table = database.begin_read().unwrap().open_table(definition("key")).unwrap();
    assert!(table.range(..).unwrap().all(|pair| pair.is_ok()));
    let (mut needed, mut written) = (BTreeSet::new(), BTreeSet::new());
    for call in file.take_calls() {
        match call {
            Call::Read(at, len) => {
                needed.extend(blocks(at, len).filter(|it| !written.contains(it)))
            }
            Call::Write(at, data) => written.extend(blocks(at, data.len())),
            Call::SetLen(_) | Call::Sync => {}
        }
    }
    needed
}

#[test]
fn the_header_has_its_fields_where_they_are_read() {
    let (file, database) = worked(3);
    let in_use = file.bytes();
    let found = header(&in_use);
    assert!(in_use.starts_with(&header::MAGIC) && found.has_two_phases());
    assert_eq!(found.file_bytes(), in_use.len() as u64);
    assert!(found.slots().iter().all(|slot| slot.root().is_some()), "their checksums match");
    assert_eq!(in_use[9] & !7, 0, "no other flag is set");
    assert_ne!(found.into_closed()[9], in_use[9]);
    drop(database);
    let closed = file.bytes();
    assert!(closed.starts_with(&header(&closed).into_closed()));
}

#[test]
fn a_sync_separates_the_pages_and_the_slot_of_a_commit_from_the_switch_to_it() {
    let (file, database) = worked(1);
    for round in 1..6 {
        let mut synced = file.bytes();
        let (before, mut written, mut has_unsynced_pages) =
            (current(&synced), synced.clone(), false);
        file.take_calls();
        work(&database, round);
        for call in file.take_calls() {
            match call {
                Call::Write(0, data) => {
                    if current(&data) != current(&synced) {
                        assert_eq!(current(&data), header(&synced).slots()[1].checksum());
                        assert!(!has_unsynced_pages);
                    }
                    written = data;
                }
                Call::Write(..) => has_unsynced_pages = true,
                Call::Sync => (synced, has_unsynced_pages) = (written.clone(), false),
                Call::Read(..) | Call::SetLen(_) => {}
            }
        }
        assert_ne!(current(&synced), before);
    }
}

#[test]
fn all_input_and_output_beyond_the_header_is_in_whole_blocks() {
    let (file, database) = worked(5);
    drop(database);
    drop(file.open());
    for call in file.take_calls() {
        let (offset, len) = match call {
            Call::Read(offset, len) => (offset, len as u64),
            Call::Write(offset, data) => (offset, data.len() as u64),
            Call::SetLen(len) => (0, len),
            Call::Sync => continue,
        };
        assert!(offset + len <= 4096 || (offset % 4096, len % 4096) == (0, 0), "{len} at {offset}");
    }
}

#[test]
fn a_commit_overwrites_no_block_of_the_current_one() {
    let (file, database) = worked(2);
    for round in 2..6 {
        let (needed, before) = (needed_blocks(&file.bytes()), current(&file.bytes()));
        file.take_calls();
        work(&database, round);
        let mut has_switched = false;
        for call in file.take_calls() {
            match call {
                Call::Write(0, data) => has_switched = current(&data) != before,
                Call::Write(at, data) => {
                    assert!(
                        !blocks(at, data.len()).any(|block| needed.contains(&block)),
                        "at {at}"
                    );
                }
                // From here on, the blocks of the old commit are free.
                Call::Sync if has_switched => break,
                Call::Sync | Call::Read(..) | Call::SetLen(_) => {}
            }
        }
        assert!(has_switched);
    }
}

#[test]
fn a_free_block_is_written_before_it_is_read() {
    let (file, _in_use) = worked(5);
    let crashed = file.bytes();
    let mut known = needed_blocks(&crashed);
    // The engine's own tables list the pages that earlier commits have freed. The first commit reads them.
    let file = Recorder::with(&crashed);
    let checked =
        Database::builder().set_check_integrity_on_open(true).create_with_backend(file.clone());
    for call in file.take_calls() {
        if let Call::Read(at, len) = call {
            known.extend(blocks(at, len));
        }
    }
    assert!(checked.is_ok() && known.len() + 100 < crashed.len() / 4096, "many blocks are free");
    let file = Recorder::with(&crashed);
    let database = file.open();
    (5..9).for_each(|round| work(&database, round));
    for call in file.take_calls() {
        match call {
            Call::Read(at, len) => {
                assert!(blocks(at, len).all(|it| known.contains(&it)), "at {at}")
            }
            Call::Write(at, data) => known.extend(blocks(at, data.len())),
            Call::SetLen(_) | Call::Sync => {}
        }
    }
}

#[test]
fn pages_have_the_layout_that_a_salvage_reads() {
    let (file, _in_use) = worked(5);
    let (found, gaps) = salvage::salvage(file.bytes());
    assert_eq!((found.len(), gaps), (600, Vec::new()));
}
