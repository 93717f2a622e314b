//! Starts on directories that a disk or a tool has changed.

use storage::{Disk as _, remedy};

use super::world::World;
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
