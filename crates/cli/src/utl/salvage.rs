//! `salvage`: writes a snapshot of all that can be read in a damaged data directory, and lists what is missing.

use std::error::Error;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use machine::salvage::{self, LostKey, Remains};
use machine::{Database, Machine, Snapshot, schema};
use sha2::{Digest as _, Sha256};
use storage::backend::{self, Backend, Gap, Salvage, TableId};
use storage::bolt::{self, Bolt};
use storage::datadir::{DataDir, open_locked};
use storage::{Disk, Fault, Lock, LogPosition, OpenMode, OrFault as _, OsDisk, wal};
use tools::command::{Command, Flag, Invocation};
use tools::exit::{ERROR, Failure};
use tools::progress::progress;
use tracing::subscriber::{NoSubscriber, with_default};

use super::check::{printable, without_remedy};
use super::restore::WAL_DIR;
use super::status::check_exists;

/// The exit code if the snapshot was written, but lacks something.
const INCOMPLETE: u8 = 7;

const DATA_DIR: Flag = Flag::text("data-dir", "Path to the data directory of a stopped member");
const OUTPUT: Flag = Flag::text("output", "Path of the snapshot file to write");

pub(super) const SALVAGE: Command = Command {
    usage: "salvage",
    short: "Writes a snapshot of all that can be read in a damaged data directory",
    long: Some(
        "Reads the intact records of the database and the entries of the log after them, and lists what is missing. Changes \
         no file of the member.\nThe exit code is 0 if nothing is missing, and 7 if the snapshot was written but lacks something.\n",
    ),
    flags: &[DATA_DIR, OUTPUT, WAL_DIR],
    required: &["data-dir", "output"],
    run: Some(|invocation| Box::pin(async move { run(&invocation) })),
    ..Command::NONE
};

/// The lines of the report.
#[derive(Debug, Default)]
struct Report {
    found: Vec<String>,
    missing: Vec<String>,
}

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let values = &invocation.values;
    let (root, output) =
        (PathBuf::from(values.text(&DATA_DIR)), PathBuf::from(values.text(&OUTPUT)));
    let wal_dir = Some(values.text(&WAL_DIR)).filter(|path| !path.is_empty()).map(PathBuf::from);
    check_exists("stat", &root.join("member"))?;
    let (scratch, partial) =
        (output.with_added_extension("tmp"), output.with_added_extension("part"));
    if let Some(taken) =
        [&output, &scratch, &partial].into_iter().find(|it| it.symlink_metadata().is_ok())
    {
        return Err(Failure::new(
            ERROR,
            format!("{} exists; remove it, or choose another --output", taken.display()),
        ));
    }
    let salvaged = salvage(DataDir::locate(&root, wal_dir.as_deref()), &scratch, &partial)
        .and_then(|report| {
            storage::datadir::rename(&OsDisk, &partial, &output)?;
            Ok(report)
        });
    for temporary in [scratch, partial] {
        // One of them is gone after a success, and after a failure that is the error to report.
        drop(std::fs::remove_file(temporary));
    }
    let Report { found, missing } = salvaged.map_err(|error| Failure::new(ERROR, error))?;
    let mut lines: Vec<String> =
        found.iter().map(|line| format!("found     {}", printable(line))).collect();
    lines.extend(missing.iter().map(|line| format!("missing   {}", printable(line))));
    if missing.is_empty() {
        lines.push("missing   nothing".to_owned());
    }
    let output = printable(&output.to_string_lossy());
    lines.push(format!(
        "\nSnapshot saved at {output}. `quorate utl snapshot restore` makes a new cluster of it.\n"
    ));
    tools::session::print(&lines.join("\n"))?;
    if missing.is_empty() { Ok(()) } else { Err(Failure::silent(INCOMPLETE)) }
}

/// Rebuilds the state in a backend at `scratch`, and writes its snapshot to `output`.
fn salvage(mut data_dir: DataDir, scratch: &Path, output: &Path) -> Result<Report, Box<dyn Error>> {
    let (disk, database): (Arc<dyn Disk>, _) = (Arc::new(OsDisk), data_dir.database());
    data_dir.lock(&*disk, OpenMode::Read)?;
    let mut report = Report::default();
    let (backend, remains, gaps) = if bolt::is_database(&*disk, &database).unwrap_or(false) {
        read_etcds(&disk, &database, scratch, &mut report)?
    } else {
        read_ours(&disk, &data_dir, scratch, &mut report)?
    };
    // The log lines of the machine would look like those of a running member.
    let machine = with_default(NoSubscriber::new(), || {
        let mut machine = Machine::recover(backend.clone(), machine::Options::default())?;
        replay(&mut machine, &*disk, data_dir.wal(), &remains, &mut report).map(|()| machine)
    })?;
    describe_gaps(&gaps, (&*disk, &database), &machine, &mut report);
    let snapshot = Snapshot::open(&backend)?;
    report.found.push(format!("a store at revision {}", snapshot.revision()?));
    write_snapshot(&snapshot, output)?;
    Ok(report)
}

/// A copy of the intact records, what they say of the member, and where records may be missing.
type Copied = (Backend, Remains, Vec<(TableId, Gap)>);

/// A database of etcd has no checksums that would show which parts are intact, so all of it has to be readable.
fn read_etcds(
    disk: &Arc<dyn Disk>,
    path: &Path,
    scratch: &Path,
    report: &mut Report,
) -> Result<Copied, Box<dyn Error>> {
    let image = Bolt::from_file(open_locked(&**disk, path, OpenMode::Read, Lock::Flock)?, path)?;
    let backend = import(disk, &image, scratch)?;
    report.found.push(revisions_in(&backend, path));
    let applied = Some(Database::Etcd(image).applied()?);
    Ok((backend, Remains { applied, ..Remains::default() }, Vec::new()))
}

/// Copies a database of etcd to a backend at `scratch`.
pub(super) fn import(
    disk: &Arc<dyn Disk>,
    image: &Bolt,
    scratch: &Path,
) -> Result<Backend, machine::Fault> {
    let options = backend::Options::default();
    let import = || machine::import(disk, image, scratch, scratch, options, machine::sequential);
    Ok(with_default(NoSubscriber::new(), import)?.backend)
}

fn revisions_in(backend: &Backend, database: &Path) -> String {
    format!("{} revisions in {}", backend.usage(schema::KEY).records, database.display())
}

fn read_ours(
    disk: &Arc<dyn Disk>,
    data_dir: &DataDir,
    scratch: &Path,
    report: &mut Report,
) -> Result<Copied, Box<dyn Error>> {
    let options = backend::Options::default();
    let backend =
        Backend::create_beside(Arc::clone(disk), scratch, scratch, schema::TABLES, options)?;
    let (disk, database, mut gaps) = (&**disk, data_dir.database(), Vec::new());
    let mut opened = match Salvage::open(disk, &database) {
        Err(fault @ (Fault::Locked { .. } | Fault::Denied { .. })) => return Err(fault.into()),
        opened => opened,
    };
    let mut remains =
        opened.as_mut().ok().and_then(|file| Remains::read(file).ok()).unwrap_or_default();
    let begins = begins_with_first_entry(disk, data_dir.wal());
    match opened {
        Ok(mut file)
            if !begins || !has_all_of(&wal::salvage(disk, data_dir.wal(), 0), &remains) =>
        {
            let (total, mut done, mut show) =
                (std::fs::metadata(&database)?.len(), 0, progress("reading"));
            gaps = salvage::copy(&mut file, &backend, &mut |bytes| {
                done += bytes;
                show(done, total.max(done));
            })?;
            report.found.push(revisions_in(&backend, &database));
        }
        Err(fault) if !begins => {
            return Err(format!(
                "nothing can be salvaged: the log lacks the first entries, and {}",
                without_remedy(&fault.to_string())
            )
            .into());
        }
        _ => remains.applied = Some(LogPosition::default()),
    }
    Ok((backend, remains, gaps))
}

/// Returns whether the database adds nothing to a `log` that was read from its first entry.
fn has_all_of(log: &wal::Salvaged, remains: &Remains) -> bool {
    let has_entry = |at: LogPosition| {
        at.index == 0
            || log.entries.iter().any(|entry| (entry.index, entry.term) == (at.index, at.term))
    };
    !is_foreign(log, remains) && remains.applied.is_none_or(has_entry)
}

pub(super) fn is_foreign(log: &wal::Salvaged, remains: &Remains) -> bool {
    log.owner.zip(remains.label).is_some_and(|(owner, label)| {
        (owner.node_id, owner.cluster_id) != (label.member, label.cluster)
    })
}

/// Returns whether the log is intact, and no snapshot has replaced its first entries.
fn begins_with_first_entry(disk: &dyn Disk, dir: &Path) -> bool {
    let newest = wal::newest_snapshot_record(disk, dir);
    newest.is_ok_and(|record| record.is_some_and(|record| record.index == 0))
}

/// Applies the entries of the log that the database lacks.
fn replay(
    machine: &mut Machine,
    disk: &dyn Disk,
    dir: &Path,
    remains: &Remains,
    report: &mut Report,
) -> Result<(), machine::Fault> {
    let Some(applied) = remains.applied.map(|applied| applied.index) else {
        report.missing.push(
            "the newest changes: the database does not say where the log continues it".to_owned(),
        );
        return Ok(());
    };
    let log = wal::salvage(disk, dir, applied);
    if is_foreign(&log, remains) {
        report
            .missing
            .push(format!("changes after entry {applied}: the log belongs to another member"));
        return Ok(());
    }
    let wal::Salvaged { entries, end, commit, damage, .. } = log;
    salvage::replay(machine, &entries)?;
    let last = machine.applied().index;
    if last > applied {
        report.found.push(format!("entries {} to {last} in {}", applied + 1, dir.display()));
    }
    if last > commit.max(applied) {
        report
            .found
            .push(format!("{} of them may not have been committed", last - commit.max(applied)));
    }
    if let Some(fault) = &damage {
        report.missing.push(format!(
            "any changes after entry {last}: {}",
            without_remedy(&fault.to_string())
        ));
    }
    if remains.label.is_some_and(|label| label.has_lost_entries) {
        report.missing.push(format!(
            "changes after entry {last}: a leader has found that the log lacks entries"
        ));
    }
    // A log of which nothing could be read has no end to name.
    if end < applied.max(commit) && (end > 0 || damage.is_none()) {
        report
            .missing
            .push(format!("any changes after entry {last}: the log ends with entry {end}"));
    }
    Ok(())
}

fn describe_gaps(
    gaps: &[(TableId, Gap)],
    database: (&dyn Disk, &Path),
    machine: &Machine,
    report: &mut Report,
) {
    let (of_keys, others): (Vec<_>, Vec<_>) =
        gaps.iter().cloned().partition(|(table, _)| *table == schema::KEY);
    let mut tables: Vec<&str> = others.iter().map(|(table, _)| schema::name(*table)).collect();
    tables.dedup();
    report.missing.extend(
        tables.iter().map(|name| format!("records of the bucket {name}, or their newest versions")),
    );
    let gaps: Vec<Gap> = of_keys.into_iter().map(|(_, gap)| gap).collect();
    if gaps.is_empty() {
        return;
    }
    let (lost, known_up_to) = salvage::lost_keys(database, &gaps, machine).unwrap_or_default();
    let current = machine.reader().revision();
    for gap in &gaps {
        let first = gap.after.as_deref().map_or(1, main_revision);
        let last = gap.through.as_deref().map_or(current, main_revision);
        let is_known = gap.through.is_some() && last <= known_up_to;
        let keys = if is_known || known_up_to >= current {
            ""
        } else {
            "; not all of their keys are known"
        };
        let end = if gap.through.is_some() { format!("to {last}") } else { "and later".to_owned() };
        report.missing.push(format!("some changes of the revisions {first} {end}{keys}"));
    }
    for LostKey { key, revision } in lost {
        report.missing.push(format!(
            "the last change of the key \"{}\", at revision {revision}",
            key.escape_ascii()
        ));
    }
}

/// Returns the main revision of a key of the key bucket. That of a branch may be cut short.
fn main_revision(key: &[u8]) -> i64 {
    i64::from_be_bytes(std::array::from_fn(|at| key.get(at).copied().unwrap_or(0)))
}

/// Writes the file as `snapshot save` does, with its SHA-256 at the end.
fn write_snapshot(snapshot: &Snapshot, path: &Path) -> Result<(), Box<dyn Error>> {
    let mut image = snapshot.image()?;
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .or_fault("create", path)?;
    let (mut hash, mut piece, mut done, mut show) =
        (Sha256::new(), Vec::new(), 0, progress("writing"));
    while image.next_piece(&mut piece)? {
        hash.update(&piece);
        file.write_all(&piece).or_fault("write", path)?;
        done += piece.len() as u64;
        show(done, image.image_len());
    }
    Ok(file.write_all(&hash.finalize()).and_then(|()| file.sync_all()).or_fault("write", path)?)
}
