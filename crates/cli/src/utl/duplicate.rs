//! Copies the data of a member, which may be running, into the directory of a new cluster of one.
//!
//! As with `etcdctl backup`, the copy has new IDs and the default peer URL, so it cannot disturb
//! the old cluster. The copy includes the whole log: the commit index is written late, so entries
//! beyond it may have been acknowledged.

use std::path::Path;
use std::sync::Arc;

use machine::salvage::{self, Remains};
use machine::{Database, Machine};
use node::{Bootstrap, InitialMember, Purpose, Restore};
use storage::backend::{self, Backend};
use storage::datadir::{DataDir, create_dir_all};
use storage::{Disk, Fault, OrFault as _, OsDisk, wal};
use tempfile::TempDir;

use super::check::without_remedy;
use super::new_directory::NewDirectory;
use super::owner::Owner;
use super::restore::{ADVERTISED, NAME, safe_bump};
use super::running::{Pages, REMEDY};
use super::salvage::is_foreign;
use super::v2::{self, Error, Source};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Directories<'a> {
    pub(crate) data: &'a Path,
    pub(crate) wal: Option<&'a Path>,
}

impl Directories<'_> {
    fn locate(self) -> DataDir {
        DataDir::locate(self.data, self.wal)
    }
}

/// Whose files a directory has. An installer replaces `etcdctl` while the old etcd still runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    Quorate,
    StoppedEtcd,
    /// Its database has no checksums that would show a torn copy, and so is left out.
    RunningEtcd,
}

pub(crate) fn content(directories: Directories<'_>) -> Result<Content, Error> {
    let data_dir = directories.locate();
    if !wal::exists(&OsDisk, data_dir.wal())? {
        let path = data_dir.wal().display();
        return Err(format!("{path} holds no log; check --data-dir and --wal-dir").into());
    }
    let database = data_dir.database();
    if !backend::is_missing(&OsDisk, &database)? && backend::is_database(&OsDisk, &database)? {
        return Ok(Content::Quorate);
    }
    match v2::lock(&OsDisk, data_dir.wal()) {
        Ok(_locks) => Ok(Content::StoppedEtcd),
        Err(error) if matches!(error.downcast_ref(), Some(Fault::Locked { .. })) => {
            Ok(Content::RunningEtcd)
        }
        Err(error) => Err(error),
    }
}

/// Makes the copy. The target may have other files, but no member. A failure removes the new files.
pub(crate) fn duplicate(
    from: Directories<'_>,
    content: Content,
    to: Directories<'_>,
) -> Result<(), Error> {
    let target = to.locate();
    let member = target.member();
    let written = [member.as_path(), target.wal()];
    for path in written {
        if std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(format!("{} is not empty; name a new directory", path.display()).into());
        }
    }
    let new: Vec<_> = written.into_iter().filter_map(NewDirectory::at).collect();
    let _owner = Owner::of(to.data, &written);
    write(from, content, to).inspect_err(|_error| {
        for directory in &new {
            directory.remove();
        }
    })
}

fn write(from: Directories<'_>, content: Content, to: Directories<'_>) -> Result<(), Error> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let name = NAME.default;
    let member = InitialMember { name: name.into(), peer_urls: vec![ADVERTISED.default.into()] };
    let cluster_token = format!("backup-{}", jiff::Timestamp::now().as_nanosecond());
    let cluster = Bootstrap { members: vec![member], cluster_token, joins: None };
    let source = match content {
        Content::StoppedEtcd => Source::open(&disk, from.data, from.wal)?,
        Content::RunningEtcd => Source::open_running(&disk, &from.locate())?,
        Content::Quorate => {
            create_dir_all(&*disk, to.data)?;
            let scratch = TempDir::with_prefix_in("tmp", to.data).or_fault("write to", to.data)?;
            let snapshot = &Database::Ours(read_state(&disk, from, scratch.path())?);
            let request = Restore {
                snapshot,
                data_dir: to.data,
                wal_dir: to.wal,
                name,
                cluster: &cluster,
                revision_bump: safe_bump(snapshot, &cluster)?,
            };
            return Ok(node::restore(&disk, &request, &mut |_, _| {})?);
        }
    };
    v2::write(&disk, source, to.data, to.wal, (name, &cluster))
}

/// Rebuilds the state at the end of the log, in the directory `scratch`.
pub(super) fn read_state(
    disk: &Arc<dyn Disk>,
    from: Directories<'_>,
    scratch: &Path,
) -> Result<Backend, Error> {
    let database = from.locate().database();
    let mut pages = Pages::copy(disk, &database, scratch)?;
    let remains = Remains::read(&mut pages.file)?;
    // Before the slow steps, because a running member removes old entries.
    let log = read_log(disk, from, remains.applied.ok_or_else(|| pages.damage())?.index)?;
    if is_foreign(&log, &remains) {
        return Err("the log belongs to another member than the database; check --wal-dir".into());
    }
    let state = pages.into_backend()?;
    let mut machine = Machine::recover(state.clone(), machine::Options::default())?;
    salvage::replay(&mut machine, &log.entries)?;
    if machine.applied().index == 0 {
        return Err("the member has no data yet; use another member".into());
    }
    Ok(state)
}

/// Reads all entries after `applied` that the log had when the call began.
///
/// The last record may be incomplete without any damage. If the member is writing that record, a
/// second read gets further. If the member was killed, a start would drop the record.
fn read_log(
    disk: &Arc<dyn Disk>,
    from: Directories<'_>,
    applied: u64,
) -> Result<wal::Salvaged, Error> {
    let read = || wal::salvage(&**disk, from.locate().wal(), applied);
    let first = read();
    if first.damage.is_none() {
        return Ok(first);
    }
    let second = read();
    if let Some(fault) = second.damage.as_ref().filter(|_| second.end <= first.end) {
        let start = node::inspect(disk, from.data, from.wal, Purpose::Read);
        let last = applied + second.entries.len() as u64;
        if start.plan.is_err() || start.findings.log.is_none_or(|log| log.last > last) {
            return Err(format!("{}; {REMEDY}", without_remedy(&fault.to_string())).into());
        }
    }
    Ok(second)
}
