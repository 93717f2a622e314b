//! Whole members over disks in memory, driven by the scripts in `testdata/member/` and `testdata/cluster/`.
//!
//! The runner takes the place of drivers and network: it carries out WAL and backend jobs, immediately or when a
//! script says so, reports their results, and delivers messages and snapshots. A command is for the member that its
//! prefix names, or `m1`. `hold wal` and `hold backend` delay jobs; `crash` loses jobs that were not carried out; `cut`
//! loses messages; `fail` makes the disk fail.

mod directories;
mod failing;
mod random;
mod script;
mod slices;
mod snapshots;
pub(crate) mod world;

use self::world::World;

fn run_scripts(topic: &str) {
    let directory = format!("{}/testdata/{topic}", env!("CARGO_MANIFEST_DIR"));
    for entry in std::fs::read_dir(directory).expect("the scripts are there") {
        let path = entry.expect("readable").path();
        goldenscript::run(&mut World::default(), &path)
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
}

#[test]
fn scripts_of_single_members() {
    run_scripts("member");
}

#[test]
fn scripts_of_clusters() {
    run_scripts("cluster");
}
