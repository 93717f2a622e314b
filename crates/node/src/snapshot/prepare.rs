//! Converts the database of a leader's snapshot to a state that the node can install.

use std::path::Path;
use std::sync::Arc;

use machine::membership::Membership;
use machine::schema::ConfState;
use machine::{Database, History, Imported, Label};
use proto::raftpb;
use storage::bolt::Bolt;
use storage::{Disk, Fault, LogPosition, OrFault as _, backend, snap};

use super::v2_store::decode_membership;
use crate::PreparedState;

const REMEDY: &str = "update the leader to the newest patch release and remove the members that do not exist, or \
                      move the leadership to another member";

/// Imports the file that was received with `message` into a backend beside `database`, and recovers the machine of
/// the member with the label `own` from it. Removes the received file.
pub fn prepare_snapshot(
    disk: &Arc<dyn Disk>,
    database: &Path,
    own: Label,
    message: &raftpb::Message,
    options: (backend::Options, machine::Options),
) -> Result<PreparedState, machine::Fault> {
    let snapshot = message.snapshot.clone().unwrap_or_default();
    let (dir, index) = (database.parent().unwrap_or(database), snapshot.metadata.index);
    let (received, beside) = (snap::database_path(dir, index), snap::import_path(dir, index));
    let label = label(own, message);
    let prepared = import(disk, [&received, &beside, database], (&snapshot, label), options);
    let removed = disk.remove_file(&received).or_fault("remove", &received);
    // The next start removes what was imported so far, if this fails.
    prepared
        .and_then(|prepared| Ok(removed.map(|()| prepared)?))
        .inspect_err(|_fault| drop(disk.remove_file(&beside)))
}

/// Like [`prepare_snapshot`], for a backend at `path` that was received as a copy.
pub(super) fn prepare_copy(
    imported: Imported,
    path: &Path,
    own: Label,
    message: &raftpb::Message,
    options: machine::Options,
) -> Result<PreparedState, machine::Fault> {
    let snapshot = message.snapshot.clone().unwrap_or_default();
    check_members(&Database::Ours(imported.backend.clone()).membership()?, &snapshot, path)?;
    recover(imported, label(own, message), options)
}

/// After a crash, a start may install the file with this label. So it keeps what is not replicated.
fn label(own: Label, message: &raftpb::Message) -> Label {
    let history = History::from_wire(message.history).or(own.history);
    Label { history, awaits_first_request: false, last_request: None, ..own }
}

fn import(
    disk: &Arc<dyn Disk>,
    [received, beside, database]: [&Path; 3],
    (snapshot, label): (&raftpb::Snapshot, Label),
    (backend_options, machine_options): (backend::Options, machine::Options),
) -> Result<PreparedState, machine::Fault> {
    let image = Bolt::open(&**disk, received)?;
    let source = Database::Etcd(image.clone());
    // Before 3.6, etcd trusts the v2 store in the message, and not its bucket.
    let trusted =
        if source.storage_version()?.is_none() { decode_membership(&snapshot.data) } else { None };
    let membership = trusted.map_or_else(|| source.membership(), Ok)?;
    check_members(&membership, snapshot, received)?;
    let LogPosition { index, term } = source.applied()?;
    let applied =
        LogPosition { index, term: if term == 0 { snapshot.metadata.term } else { term } };
    let pipeline = machine_options.import_pipeline;
    let imported = machine::import(disk, &image, beside, database, backend_options, pipeline)?;
    machine::set_members(&imported.backend, &membership, applied)?;
    recover(imported, label, machine_options)
}

fn check_members(
    membership: &Membership,
    snapshot: &raftpb::Snapshot,
    path: &Path,
) -> Result<(), Fault> {
    let (found, expected) =
        (ConfState::of(membership), ConfState::from(&snapshot.metadata.conf_state));
    if found == expected {
        return Ok(());
    }
    let what = format!("it has {found}, but the leader's log has {expected}");
    Err(Fault::unusable(path, what, REMEDY))
}

fn recover(
    imported: Imported,
    label: Label,
    options: machine::Options,
) -> Result<PreparedState, machine::Fault> {
    let backend = imported.backend.clone();
    let mut machine = imported.recover(options)?;
    machine.set_label(label);
    machine.commit()?;
    backend.make_durable()?;
    Ok(PreparedState { machine, backend })
}
