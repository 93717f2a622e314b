//! Flipped bytes and stale blocks in all files of a single member, after a stop and after a crash. It either refuses, or
//! serves, sends and saves exactly the right values. `QUORATE_SWEEP_TRIALS` sets the number of trials.

use std::path::Path;

use bytes::Bytes;
use machine::{CopyImport, Reader, Snapshot, schema};
use proto::etcdserverpb::RangeRequest;
use storage::backend::{Backend, Options};
use storage::mem::MemDisk;

use super::*;

const BLOCK_BYTES: usize = 4096;

type Pairs = Vec<(Bytes, Bytes)>;
type Read<T> = Result<T, Box<dyn std::error::Error>>;

fn served(reader: &Reader) -> Read<Vec<Bytes>> {
    let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    Ok(reader.range(&all)?.1.kvs)
}

/// Returns what snapshots and backups get.
fn saved(snapshot: &Snapshot) -> Read<Pairs> {
    Ok(snapshot.pairs("key").chain(snapshot.pairs("lease")).collect::<Result<_, _>>()?)
}

/// Returns what another member gets.
fn replicated(snapshot: &Snapshot) -> Read<Pairs> {
    let path = Path::new("/db");
    let backend = Backend::create_beside(
        std::sync::Arc::new(MemDisk::new()),
        path,
        path,
        schema::TABLES,
        Options::default(),
    )?;
    let (mut copy, mut import) = (snapshot.copy(), CopyImport::new(backend));
    while let piece @ [_, ..] = &copy.read(1 << 20)?[..] {
        import.check(piece)?.store()?;
    }
    saved(&Snapshot::open(&import.finish()?.backend)?)
}

/// Starts the member on `files`, and returns its reader when all is durable; `None` if it refuses or stops.
fn start(drill: &mut Drill<'_>, files: &Files) -> Option<Reader> {
    let cluster = &mut drill.supervisor.cluster;
    cluster.end(0);
    harm::write(&mut cluster.members[0], files).unwrap();
    cluster.start(0).ok()?;
    (0..15).try_for_each(|_| cluster.tick()).ok()?;
    let node = &cluster.members[0].process.as_ref()?.node;
    assert_eq!(node.reader().durable_index(), node.status().applied_index());
    Some(node.reader())
}

/// Damages one of `files`, and returns what it has done, and whether the log has lost a write by that.
fn damage(files: &mut Files, older: &[Files], rng: &mut Rng) -> (String, bool) {
    let database = Path::new("member/snap/db");
    let paths: Vec<_> = files.keys().cloned().collect();
    let path = if rng.chance(50) { database } else { &paths[rng.index(paths.len())] };
    if rng.chance(50) {
        harm::flip(files.get_mut(path), rng);
        return (format!("a byte of {}", path.display()), false);
    }
    let (old, file) = (&older[rng.index(older.len())], files.get_mut(path).unwrap());
    let mut before = old.get(path).cloned().unwrap_or_default();
    before.resize(file.len(), 0);
    let blocks =
        (0..file.len()).step_by(BLOCK_BYTES).map(|at| at..file.len().min(at + BLOCK_BYTES));
    let changed: Vec<_> =
        blocks.filter(|block| before[block.clone()] != file[block.clone()]).collect();
    let block = changed.get(rng.index(changed.len().max(1))).cloned().unwrap_or_default();
    file[block.clone()].copy_from_slice(&before[block.clone()]);
    if path == database && rng.chance(50) {
        // Its checksum is lost too, and the head of that file is not.
        let path = Path::new("member/snap/db.sums");
        let sums = files.get_mut(path).unwrap();
        sums.iter_mut().zip(&old[path]).skip(512).for_each(|(byte, old)| *byte = *old);
    }
    (format!("the block {block:?} of {}", path.display()), path.starts_with("member/wal"))
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the number of trials changes no trial")]
fn no_wrong_value_is_served_replicated_or_saved() {
    let is_full = std::env::var("QUORATE_TEST_SIZE").is_ok_and(|size| size == "full");
    let usual = if is_full { 200 } else { 60 };
    let trials: usize =
        std::env::var("QUORATE_SWEEP_TRIALS").map_or(usual, |it| it.parse().unwrap());
    let mut trace = Trace::new(false);
    let mut cluster = cluster(1, 1, &mut trace);
    let config = &mut cluster.members[0].config;
    (config.repair.mode, config.backend.scrub_interval) = (AutoRepair::Off, None);
    (config.backend.options.verified_bytes_max, config.backend.options.training_bytes) =
        (0, 8 << 10);
    (config.wal.segment_bytes, config.snapshots.count) = (32 << 10, 40);
    (config.backend.commit_interval, config.machine.cache_bytes) = (Duration::from_millis(500), 0);
    let mut drill = Drill::new(cluster, Rng::new(1));
    let mut older = Vec::new();
    for _ in 0..8 {
        drill.work(47).unwrap();
        older.extend(drill.files().unwrap());
    }
    let crashed = older.pop().unwrap();
    drill.supervisor.cluster.members[0].exit();
    let states = [crashed, drill.files().unwrap().remove(0)].map(|files| {
        let reader = start(&mut drill, &files).unwrap();
        (served(&reader).unwrap(), saved(&reader.snapshot().unwrap()).unwrap(), files)
    });
    let (mut refused, mut right, mut shortened) = (0, 0, 0);
    for trial in 0..trials {
        let (values, pairs, mut files) = states[trial % 2].clone();
        let (what, is_write_lost) = damage(&mut files, &older, &mut drill.rng);
        let Some(reader) = start(&mut drill, &files) else {
            refused += 1;
            continue;
        };
        let snapshot = reader.snapshot();
        let copies = snapshot
            .iter()
            .flat_map(|it| [saved(it), replicated(it)])
            .flatten()
            .collect::<Vec<_>>();
        // A lost write at the end of the log looks like one that was never synced. Only a leader can tell.
        if is_write_lost && copies.first().is_some_and(|found| found.len() < pairs.len()) {
            assert!(copies.iter().all(|found| pairs.starts_with(found)), "{what}");
            shortened += 1;
            continue;
        }
        assert!(copies.iter().all(|found| *found == pairs), "{what}");
        assert!(served(&reader).ok().is_none_or(|found| found == values), "{what}");
        *if copies.len() == 2 { &mut right } else { &mut refused } += 1;
    }
    let counts =
        format!("{refused} refused, {right} right, {shortened} without the last writes of the log");
    assert!(refused > trials / 10 && right > trials / 10, "{counts}");
    std::io::Write::write_all(&mut std::io::stdout(), format!("{counts}\n").as_bytes()).unwrap();
}
