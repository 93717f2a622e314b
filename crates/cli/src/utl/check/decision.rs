//! The decision of a start, as far as it goes without settings and peers.

use identity::{AutoRepair, Decision, Facts, Files, decide};
use node::startup::Directory;
use storage::datadir::DataDir;
use storage::{Disk, Fault, wal};

/// Reads a directory as a start does. `inspected` says whether an inspection has found data, or why it has refused them.
pub(super) fn read(
    disk: &dyn Disk,
    data_dir: DataDir,
    inspected: Result<bool, &machine::Fault>,
) -> Result<Directory, Fault> {
    let mut directory = Directory::read(disk, data_dir, wal::SEGMENT_BYTES)?;
    match (directory.files, inspected) {
        (Files::Unchecked, Ok(false)) => directory.record_no_data(disk)?,
        (Files::Unchecked | Files::Restored, Err(fault)) => directory.record_fault(disk, fault)?,
        _ => {}
    }
    Ok(directory)
}

/// Returns the names of the modes of `--auto-repair`, each with that of its decision.
pub(super) fn by_mode(files: Files) -> [(&'static str, &'static str); 3] {
    [("off", AutoRepair::Off), ("data", AutoRepair::Data), ("full", AutoRepair::Full)]
        .map(|(name, mode)| (name, name_of(decide(Facts { mode, files, ..Facts::default() }))))
}

pub(super) fn text(files: Files) -> String {
    let decisions = by_mode(files);
    if decisions.iter().all(|(_, decision)| *decision == decisions[0].1) {
        return decisions[0].1.to_owned();
    }
    decisions.map(|(mode, decision)| format!("{decision} (--auto-repair={mode})")).join(", ")
}

fn name_of(decision: Decision) -> &'static str {
    match decision {
        Decision::Resume | Decision::CatchUp(_) => "resume",
        Decision::Force => "force",
        Decision::Bootstrap => "found",
        Decision::Restore => "restore",
        Decision::Join | Decision::LookUp => "join",
        Decision::Refill => "refill",
        Decision::Rejoin => "rejoin",
        Decision::Promote => "promote",
        Decision::Ask | Decision::Wait(_) => "ask the peers",
        Decision::Refuse(_) => "refuse",
        Decision::Exit => "exit",
    }
}
