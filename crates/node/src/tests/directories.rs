//! Starts on directories that a disk or a tool has changed.

use std::path::Path;
use std::sync::Arc;

use machine::{Database, Rewrite, schema};
use storage::{Disk, OpenMode, remedy};

use super::world::{World, member};
use crate::open::restore::{Restore, restore};
use crate::{Event, StartError};

/// Returns a world whose only member has run and stopped.
fn stopped() -> World {
    let mut world = World::default();
    world.chosen = "m1".to_owned();
    world.member().config.snapshots.count = 2;
    world.start().unwrap();
    world.give(Event::Stop).unwrap();
    world.member().process = None;
    world
}

#[test]
fn an_unreadable_block_is_harmless_or_damage_of_its_file() {
    let mut world = stopped();
    let (disk, dirs) = (world.member().disk.disk.clone(), world.member().config.directories());
    for (dir, remedies) in
        [(dirs.wal(), &[remedy::LOG][..]), (dirs.snap(), &[remedy::DATABASE, remedy::FILE])]
    {
        let mut refusals = 0;
        for path in disk.list(dir).unwrap().iter().map(|name| dir.join(name)) {
            let len = disk.contents(&path).unwrap().len() as u64;
            for offset in (0..len).step_by(4096).take(24) {
                let mut world = stopped();
                world.member().disk.disk.set_unreadable(&path, offset..offset + 4096);
                let Err(error) = world.start() else { continue };
                let text = error.downcast::<StartError>().unwrap().to_string();
                assert!(remedies.iter().any(|remedy| text.contains(remedy)), "{offset}: {text}");
                refusals += 1;
            }
        }
        assert!(refusals > 1, "{}", dir.display());
    }
}

#[test]
fn a_restore_that_has_only_reset_the_applied_index_serves_with_the_members_of_its_log() {
    let mut world = stopped();
    let (memory, config) = (world.member().disk.disk.clone(), &mut world.member().config);
    let (disk, path): (Arc<dyn Disk>, _) =
        (Arc::new(memory.clone()), config.directories().database());
    let snapshot =
        Database::open(&disk, (&path, &path), OpenMode::Read, config.backend.options).unwrap();
    (config.data_dir, config.bootstrap.members) = ("/restored".into(), vec![member(2)]);
    let (data_dir, cluster) = (&config.data_dir, &config.bootstrap);
    let request = Restore {
        snapshot: &snapshot,
        data_dir,
        wal_dir: None,
        name: "m2",
        cluster,
        revision_bump: 0,
    };
    restore(&disk, &request, &mut |_, _| {}).unwrap();

    // The database as etcdctl 3.4 leaves it.
    let (mut rewrite, image) = (Rewrite::new(snapshot), Path::new("./image"));
    let mut meta = rewrite.pairs(schema::META).unwrap();
    let applied = meta.iter_mut().find(|(key, _)| key == schema::CONSISTENT_INDEX).unwrap();
    applied.1 = 1_u64.to_be_bytes().to_vec().into();
    rewrite.replace(schema::META, meta);
    rewrite.write(&memory, image, &mut |_, _| {}).unwrap();
    disk.rename(image, &config.directories().database()).unwrap();

    for _start in 0..2 {
        world.start().unwrap();
        let node = world.member().process.take().unwrap().node;
        let urls: Vec<_> = node.machine().membership().members().map(|it| &it.peer_urls).collect();
        assert!(node.status().is_announced() && urls == [&member(2).peer_urls], "{urls:?}");
    }
}
