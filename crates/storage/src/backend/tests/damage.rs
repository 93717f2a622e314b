//! Damaged files: a fault or the right answer, never a panic and never a wrong answer.

use super::*;

pub(super) fn filled(disk: &MemDisk) -> (Backend, Model) {
    let backend = open_as_large(disk).unwrap();
    let mut model = Model::new();
    for step in 0_u32..6 {
        let key = |i: u32| Bytes::copy_from_slice(&(step * 1000 + i).to_be_bytes());
        let mut ops: Vec<_> = (0..300).map(|i| (KEY, put(key(i), vec![9; 120]))).collect();
        ops.extend((0..50).map(|i| (KEY, Op::Delete(key(i * 3)))));
        ops.push((META, put("step", key(0))));
        let batch = WriteBatch::new(ops);
        backend.commit(&batch).unwrap();
        apply(&mut model, &batch);
    }
    (backend, model)
}

fn assert_right_or_fault(result: Result<Model, Fault>, model: &Model, what: &str) -> bool {
    match result {
        Ok(found) => {
            assert!(found == *model, "{what}");
            false
        }
        Err(Fault::Damaged { .. } | Fault::Unusable { .. } | Fault::Io { .. }) => true,
        Err(other) => panic!("{what}: {other}"),
    }
}

#[test]
fn damage_done_while_the_member_was_down_is_found_by_opening() {
    let disk = MemDisk::new();
    let (backend, model) = filled(&disk);
    drop(backend);
    let whole = disk.contents(path()).unwrap();
    let mut found = 0;
    let mut random = 7_u64;
    for round in 0..600 {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(round);
        let at = crate::length((random >> 20) % whole.len() as u64);
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (random >> 60 & 7);
        let damaged = MemDisk::new();
        damaged.insert(path(), bytes);
        let result = open(damaged).and_then(|backend| contents(&backend));
        found += u32::from(assert_right_or_fault(result, &model, &format!("byte {at}")));
    }
    assert!(found > 100, "only {found} of 600 flips were found");
}

#[test]
fn damage_done_while_the_member_runs_is_found_by_reading() {
    let whole_file_was_read = |_: &Backend| {};
    assert_damage_is_found(whole_file_was_read);
}

#[test]
fn damage_done_after_a_defragmentation_is_found_by_reading() {
    assert_damage_is_found(|backend| backend.defragment().unwrap());
}

/// Damages one block after the other of a backend that has been made ready.
fn assert_damage_is_found(make_ready: impl Fn(&Backend)) {
    let mut found = 0;
    for block in 1..40 {
        let disk = MemDisk::new();
        let (backend, model) = filled(&disk);
        drop(backend);
        // Nothing is cached, so that every read goes to the disk.
        let options = Options { cache_bytes: 0, ..Options::default() };
        let backend = Backend::open(Arc::new(disk.clone()), path(), TABLES, options).unwrap();
        make_ready(&backend);
        let file = disk.open(path(), OpenMode::ReadWrite).unwrap();
        let offset = block * 4096 + 77;
        if offset >= file.len().unwrap() {
            break;
        }
        let mut byte = [0];
        file.read_exact_at(offset, &mut byte).unwrap();
        file.write_all_at(offset, &[byte[0] ^ 0x40]).unwrap();
        let result = contents(&backend);
        if let Err(Fault::Damaged { offset: at, .. }) = &result {
            assert_eq!(*at, block * 4096);
        }
        found += u32::from(assert_right_or_fault(result, &model, &format!("block {block}")));
    }
    assert!(found > 10, "only {found}");
}

/// Returns the database and its checksums as a killed process leaves them, and their content.
fn killed() -> ([Vec<u8>; 2], Model) {
    let disk = MemDisk::new();
    let (_running, model) = filled(&disk);
    ([path(), &saved_sums::path_for(path())].map(|path| disk.contents(path).unwrap()), model)
}

fn disk_with(database: &[u8], sums: &[u8]) -> MemDisk {
    let disk = MemDisk::new();
    disk.insert(path(), database.to_vec());
    disk.insert(&saved_sums::path_for(path()), sums.to_vec());
    disk
}

fn open_as_large(disk: &MemDisk) -> Result<Backend, Fault> {
    let options = Options { verified_bytes_max: 0, step_bytes: 50_000, ..Options::default() };
    Backend::open(Arc::new(disk.clone()), path(), TABLES, options)
}

fn scrub(backend: &Backend) -> Result<(), Fault> {
    while !backend.scrub_step()? {}
    Ok(())
}

/// Damages a value of the third commit, which opening does not need.
fn with_damaged_value(mut database: Vec<u8>) -> Vec<u8> {
    let mut stored = Vec::new();
    record::encode(&2200_u32.to_be_bytes(), &[9; 120], &mut stored);
    while let Some(at) = database.windows(stored.len()).position(|part| part == stored) {
        database[at + 50] ^= 1;
    }
    database
}

#[test]
fn after_a_crash_a_damaged_block_is_found_by_the_scrub_if_a_read_would_find_it() {
    let ([database, sums], model) = killed();
    let mut found = 0;
    for at in (4096 + 2..database.len()).step_by(4096) {
        let mut bytes = database.clone();
        bytes[at] ^= 0x40;
        let Ok(backend) = open_as_large(&disk_with(&bytes, &sums)) else { continue };
        let is_found = scrub(&backend).is_err();
        assert_eq!(
            is_found,
            assert_right_or_fault(contents(&backend), &model, "read"),
            "byte {at}"
        );
        found += u32::from(is_found);
    }
    assert!(found > 50, "only {found} blocks were left to the scrub");
}

#[test]
fn after_the_scrub_has_found_damage_commits_work_and_opening_fails() {
    let ([database, sums], _) = killed();
    let disk = disk_with(&with_damaged_value(database), &sums);
    // Opening, closing and stopping keep the checksums usable.
    drop(open_as_large(&disk).unwrap());
    open_as_large(&disk).unwrap().finish();
    let backend = open_as_large(&disk).unwrap();
    assert!(matches!(scrub(&backend), Err(Fault::Damaged { .. })));
    assert!(backend.damage().is_none());
    commit(&backend, vec![(META, put("alarm", "raised"))]);
    drop(backend);
    assert!(matches!(open_as_large(&disk), Err(Fault::Damaged { .. })));
}

#[test]
fn without_usable_checksums_opening_checks_everything() {
    let ([database, sums], model) = killed();
    let damaged = with_damaged_value(database.clone());
    let later = disk_with(&database, &sums);
    // The checksums also describe the commit before theirs.
    (0..2).for_each(|_| drop(open_as_large(&later).unwrap()));
    let of_later_commit = later.contents(&saved_sums::path_for(path())).unwrap();
    let mut unusable = vec![of_later_commit, Vec::new(), sums[..512].to_vec()];
    unusable.extend((0..1024).step_by(73).map(|at| {
        let mut flipped = sums.clone();
        // A sector has two places.
        flipped[at] ^= 1;
        flipped[at + 4096] ^= 1;
        flipped
    }));
    for sums in unusable {
        assert!(open_as_large(&disk_with(&damaged, &sums)).is_err());
        assert_eq!(contents(&open_as_large(&disk_with(&database, &sums)).unwrap()).unwrap(), model);
    }
}

/// Returns the files after each of some commits that change the same page.
fn states() -> Vec<([Vec<u8>; 2], Model)> {
    let disk = MemDisk::new();
    let (running, mut model) = filled(&disk);
    let files = || [path(), &saved_sums::path_for(path())].map(|it| disk.contents(it).unwrap());
    let state = |step: u8| {
        let batch = WriteBatch::new(vec![(META, put(vec![step], "lease"))]);
        running.commit(&batch).unwrap();
        apply(&mut model, &batch);
        (files(), model.clone())
    };
    (0..8).map(state).collect()
}

#[test]
fn a_stale_block_is_found_although_its_checksum_is_stale_too() {
    let mut states = states();
    let ([database, sums], model) = states.pop().unwrap();
    let mut found = 0;
    for ([old_database, old_sums], _) in &states {
        let blocks = (4096..database.len().min(old_database.len())).step_by(4096);
        for block in blocks.map(|at| at..at + 4096) {
            if database[block.clone()] == old_database[block.clone()] {
                continue;
            }
            let mut stale = database.clone();
            stale[block.clone()].copy_from_slice(&old_database[block.clone()]);
            // All but the head, which names the commit.
            let stale_sums = [&sums[..512], &old_sums[512..]].concat();
            let result =
                open_as_large(&disk_with(&stale, &stale_sums)).and_then(|it| contents(&it));
            found += u32::from(assert_right_or_fault(result, &model, &format!("{block:?}")));
        }
    }
    assert!(found > 7, "only {found}");
}

#[test]
fn a_stale_checksum_beside_an_intact_block_is_no_damage() {
    let mut states = states();
    let ([database, sums], model) = states.pop().unwrap();
    for ([_, old_sums], _) in &states {
        for sector in (0..old_sums.len().min(sums.len())).step_by(512).map(|at| at..at + 512) {
            if sums[sector.clone()] != old_sums[sector.clone()] {
                let mut stale = sums.clone();
                stale[sector.clone()].copy_from_slice(&old_sums[sector]);
                let backend = open_as_large(&disk_with(&database, &stale)).unwrap();
                scrub(&backend).unwrap();
                assert_eq!(contents(&backend).unwrap(), model);
            }
        }
    }
}

#[test]
fn a_small_file_without_its_map_of_free_pages_opens_as_a_large_one() {
    let (disk, mut model) = (MemDisk::new(), Model::new());
    let running = open(disk.clone()).unwrap();
    let batch = WriteBatch::new(vec![(KEY, put("key", "value"))]);
    running.commit(&batch).unwrap();
    apply(&mut model, &batch);
    let [database, sums] =
        [path(), &saved_sums::path_for(path())].map(|it| disk.contents(it).unwrap());
    let backend = open_as_large(&disk_with(&database, &sums)).unwrap();
    scrub(&backend).unwrap();
    assert_eq!(contents(&backend).unwrap(), model);
}

#[test]
fn a_crash_during_an_update_of_the_checksums_leaves_them_usable() {
    for pair in states().windows(2) {
        let [([database, before], _), ([_, after], _)] = pair else { unreachable!() };
        let damaged = with_damaged_value(database.clone());
        for (head, sectors) in [(before, after), (after, before)] {
            let disk = disk_with(&damaged, &[&head[..512], &sectors[512..]].concat());
            // A check of the whole file would find the damage.
            commit(&open_as_large(&disk).unwrap(), vec![(META, put("later", "commit"))]);
            open_as_large(&disk).unwrap();
        }
    }
}

#[test]
fn a_file_that_was_cut_is_checked_despite_its_checksums() {
    let ([database, sums], model) = killed();
    for len in (4096..database.len()).step_by(4096) {
        let opened = open_as_large(&disk_with(&database[..len], &sums));
        assert_right_or_fault(opened.map(|backend| contents(&backend).unwrap()), &model, "cut");
    }
}

#[test]
fn the_reason_for_checksums_that_were_cut_says_so() {
    let ([database, sums], _) = killed();
    for len in [0, 100, 512, sums.len() - 1] {
        let disk = disk_with(&database, &sums[..len]);
        let header = header::Header::read(&*disk.open(path(), OpenMode::Read).unwrap()).unwrap();
        let loaded = saved_sums::SavedSums::load(&disk, path(), OpenMode::Read, &header);
        assert_eq!(loaded.unwrap_err().to_string(), "it is incomplete", "{len} bytes");
    }
}

#[test]
fn after_a_crash_a_received_copy_opens_without_being_read() {
    let (source, model) = filled(&MemDisk::new());
    let disk = MemDisk::new();
    let options = Options { step_bytes: 5000, verified_bytes_max: 0, ..Options::default() };
    let beside =
        Backend::create_beside(Arc::new(disk.clone()), Path::new("/new"), path(), TABLES, options);
    let mut writer = CopyWriter::new(beside.unwrap());
    let stream = source.reader().unwrap().copy().read(1 << 20).unwrap();
    writer.check(&stream, &mut |_, _, _| ()).unwrap().store().unwrap();
    let running = writer.finish(&mut |_, _, _| ()).unwrap();
    running.install_file().unwrap();

    let [database, sums] =
        [path(), &saved_sums::path_for(path())].map(|it| disk.contents(it).unwrap());
    assert_eq!(contents(&open_as_large(&disk_with(&database, &sums)).unwrap()).unwrap(), model);
    let damaged = open_as_large(&disk_with(&with_damaged_value(database), &sums)).unwrap();
    assert!(scrub(&damaged).is_err());
}

#[test]
fn checksums_follow_a_defragmentation() {
    let disk = MemDisk::new();
    filled(&disk).0.defragment().unwrap();
    disk.insert(path(), with_damaged_value(disk.contents(path()).unwrap()));
    assert!(scrub(&open_as_large(&disk).unwrap()).is_err());
}

#[test]
fn a_value_that_was_damaged_before_it_was_written_is_found_by_its_own_checksum() {
    let backend = open(MemDisk::new()).unwrap();
    let engine = backend.engine();
    let mut write = engine.begin(path()).unwrap();
    write.table(0).unwrap().0.insert(&b"key"[..], &b"sum?value"[..]).unwrap();
    write.commit().unwrap();
    commit(&backend, vec![(META, put("new", "view"))]);
    let reader = backend.reader().unwrap();
    let fault = reader.get(KEY, b"key").unwrap_err().to_string();
    assert!(fault.contains("checksum mismatch in table key, key 6b6579"), "{fault}");
    assert!(reader.range(KEY, ..).next().unwrap().is_err());
    assert!(reader.last(KEY).is_err());
    assert!(reader.scan(KEY, .., |_, _| ControlFlow::Continue(())).is_err());
    assert!(backend.defragment().is_err() && scrub(&backend).is_err());
    // The file of before stays in use.
    commit(&backend, vec![(META, put("still", "here"))]);
}

#[test]
fn a_finished_backend_is_read_but_not_changed() {
    let disk = MemDisk::new();
    let model = filled(&disk).1;
    // Without a cache, the engine reads back what it writes on closing.
    let options = Options { cache_bytes: 0, ..Options::default() };
    let backend = Backend::open(Arc::new(disk.clone()), path(), TABLES, options).unwrap();
    let files = || [path(), &saved_sums::path_for(path())].map(|path| disk.contents(path));
    let before = files();
    backend.finish();
    assert!(backend.commit(&WriteBatch::new(vec![(META, put("more", "x"))])).is_err());
    assert_eq!(contents(&backend).unwrap(), model);
    drop(backend);
    assert!(files() == before, "the files have changed");
}

#[test]
fn pages_that_would_lie_elsewhere_are_refused_before_the_engine_looks() {
    let disk = MemDisk::new();
    let (backend, _) = filled(&disk);
    drop(backend);
    let whole = disk.contents(path()).unwrap();
    for at in 12..24 {
        for bit in 0..8 {
            let mut bytes = whole.clone();
            bytes[at] ^= 1 << bit;
            disk.insert(path(), bytes);
            let fault = open(disk.clone()).unwrap_err();
            assert!(matches!(fault, Fault::Damaged { offset: 12, .. }), "byte {at}: {fault}");
        }
    }
    disk.insert(path(), whole);
    open(disk).unwrap();
}

#[test]
fn a_file_that_is_no_database_is_refused() {
    for bytes in [b"x".to_vec(), vec![0; 100_000], vec![0xff; 8192], b"redb".repeat(2000)] {
        let disk = MemDisk::new();
        disk.insert(path(), bytes.clone());
        let fault = open(disk.clone()).unwrap_err();
        assert!(
            matches!(fault, Fault::Damaged { .. } | Fault::Unusable { .. } | Fault::Io { .. }),
            "{fault}"
        );
        assert_eq!(disk.contents(path()).unwrap(), bytes, "it is left as it was");
    }
}

#[test]
fn a_database_of_etcd_is_named_in_the_message() {
    let image = include_bytes!("../../../testdata/bolt/etcd-3.7.1.snapshot.db");
    let disk = MemDisk::new();
    disk.insert(path(), image.to_vec());
    let error = open(disk.clone()).unwrap_err();
    assert!(matches!(error, Fault::Unusable { .. }), "{error:?}");
    assert!(error.to_string().contains("it is a database of etcd (bbolt)"), "{error}");
    assert_eq!(disk.contents(path()).unwrap(), image, "it is as it was");
}

#[test]
fn a_commit_after_a_damaged_read_names_the_damage() {
    let disk = MemDisk::new();
    drop(filled(&disk));
    let options = Options { cache_bytes: 0, ..Options::default() };
    let backend = Backend::open(Arc::new(disk.clone()), path(), TABLES, options).unwrap();
    let file = disk.open(path(), OpenMode::ReadWrite).unwrap();
    file.write_all_at(4096, &vec![1; crate::length(file.len().unwrap()) - 4096]).unwrap();
    let first = contents(&backend).unwrap_err().to_string();
    let next = backend.commit(&WriteBatch::new(vec![(META, put("more", "x"))])).unwrap_err();
    assert!(first.contains("is not what was written there"), "{first}");
    assert_eq!(next.to_string(), first);
    assert_eq!(backend.damage().unwrap().to_string(), first);
}

#[test]
fn a_commit_that_fails_after_its_first_transactions_leaves_nothing_of_them() {
    let disk = MemDisk::new();
    let model = filled(&disk).1;
    let options = Options { cache_bytes: 0, step_bytes: 1000, ..Options::default() };
    let backend = Backend::open(Arc::new(disk.clone()), path(), TABLES, options).unwrap();
    let file = disk.open(path(), OpenMode::ReadWrite).unwrap();
    let whole = disk.contents(path()).unwrap();
    let damaged = with_damaged_value(whole.clone());
    let changed: Vec<usize> = (0..whole.len()).filter(|at| whole[*at] != damaged[*at]).collect();
    let mut ops: Vec<_> = (0..20_u8).map(|key| (META, put(vec![key], vec![key; 500]))).collect();
    ops.push((KEY, Op::Delete(2200_u32.to_be_bytes().to_vec().into())));
    file.write_all_at(0, &damaged).unwrap();
    assert!(matches!(backend.commit(&WriteBatch::new(ops)), Err(Fault::Damaged { .. })));
    assert!(backend.commit(&WriteBatch::new(vec![(META, put("more", "x"))])).is_err());
    drop(backend);
    let left = disk.contents(path()).unwrap();
    for at in changed.into_iter().filter(|at| left[*at] == damaged[*at]) {
        file.write_all_at(at as u64, &whole[at..=at]).unwrap();
    }
    assert_eq!(contents(&open(disk).unwrap()).unwrap(), model);
}

#[test]
fn inspecting_writes_nothing_and_respects_the_lock() {
    let disk = MemDisk::new();
    let (running, model) = filled(&disk);
    let inspect = |disk: &MemDisk| {
        let disk = Arc::new(disk.clone());
        Backend::inspect(disk, (path(), path()), OpenMode::Read, TABLES, Options::default())
    };
    assert!(matches!(inspect(&disk), Err(Fault::Locked { .. })));
    // As a crash leaves it, so that the engine has to repair it.
    let (crashed, bytes) = (MemDisk::new(), disk.contents(path()).unwrap());
    crashed.insert(path(), bytes.clone());
    drop(running);
    assert_eq!(contents(&inspect(&crashed).unwrap()).unwrap(), model);
    assert!(crashed.contents(path()).unwrap() == bytes);
}
