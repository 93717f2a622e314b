//! The member's old data: whose it is, and where it goes.
//!
//! Files are only renamed, into a new folder of the directory that has them. That needs no space,
//! works if the directory is a mount point, and leaves its owner and mode as the service needs
//! them. The new folder of the data directory is itself a data directory, for the offline tools.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use node::{Identity, Inspection, Purpose};
use server::config::Config;
use storage::datadir::{self, DataDir};
use storage::{Disk, Fault, OpenMode, OsDisk};
use tracing::subscriber::{NoSubscriber, with_default};

const ASIDE: &str = "before-join";

/// A data directory that no member uses. Its lock, if it has one, is held.
#[derive(Debug)]
pub(super) struct Directory {
    /// Whose data it has, if that can be read.
    pub(super) identity: Option<Identity>,
    pub(super) content: Content,
    /// In order: the lock is in `member`, which therefore goes last.
    pub(super) moves: Vec<Move>,
    _locked: DataDir,
}

/// What a start would find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Empty,
    Intact,
    Unusable,
}

/// Entries of the directory `from` that go into its new folder `to`.
#[derive(Debug)]
pub(super) struct Move {
    from: PathBuf,
    names: Vec<String>,
    pub(super) to: PathBuf,
}

impl Directory {
    /// Reads and locks the directory, and changes nothing.
    pub(super) fn lock(config: &Config) -> Result<Self, String> {
        let (root, wal) = (&config.data_dir, config.wal_dir.as_deref());
        let disk: Arc<dyn Disk> = Arc::new(OsDisk);
        // Unlike the lock below, this also finds a running etcd.
        let inspect = || node::inspect(&disk, root, wal, Purpose::Check);
        let Inspection { findings, plan } = with_default(NoSubscriber::new(), inspect);
        let in_use = || format!("a process uses {}; stop the member first", root.display());
        if findings.is_in_use {
            return Err(in_use());
        }
        let content = match plan.map(|plan| plan.log.is_some()) {
            Ok(true) => Content::Intact,
            Ok(false) => Content::Empty,
            Err(_) if findings.needs_recovery => Content::Unusable,
            // etcd's data that a start would not convert.
            Err(fault) if fault.is_about_content() => Content::Intact,
            // After a denied read, for example, the data may well be intact.
            Err(fault) => return Err(fault.to_string()),
        };
        let mut locked = DataDir::locate(root, wal);
        locked.lock(&*disk, OpenMode::ReadWrite).map_err(|fault| match fault {
            Fault::Locked { .. } => in_use(),
            fault => fault.to_string(),
        })?;
        let label = findings.database.and_then(|database| database.label);
        let labelled = label.map(|it| Identity { member: it.member, cluster: it.cluster });
        let identity = findings.log.map(|log| log.identity).or(labelled);
        let moves = moves(root, &locked)
            .map_err(|error| format!("cannot list the files of {}: {error}", root.display()))?;
        Ok(Self { identity, content, moves, _locked: locked })
    }

    /// Moves the data, durably.
    pub(super) fn move_aside(&self) -> Result<(), String> {
        self.moves.iter().try_for_each(|step| {
            let failed = |error| format!("cannot move the data to {}: {error}", step.to.display());
            step.run().map_err(failed)
        })
    }
}

impl Move {
    fn run(&self) -> Result<(), Box<dyn std::error::Error>> {
        DirBuilder::new().mode(0o700).create(&self.to)?;
        if rustix::process::geteuid().is_root() {
            let owner = self.from.metadata()?;
            lchown(&self.to, Some(owner.uid()), Some(owner.gid()))?;
        }
        datadir::sync_parent(&OsDisk, &self.to)?;
        for name in &self.names {
            datadir::rename(&OsDisk, &self.from.join(name), &self.to.join(name))?;
        }
        Ok(OsDisk.sync_dir(&self.from)?)
    }
}

fn moves(root: &Path, data_dir: &DataDir) -> io::Result<Vec<Move>> {
    let (member, wal, snap) = (data_dir.member(), data_dir.wal(), data_dir.snap());
    // A link or a mount has to stay, or the new data would be on another disk than the old.
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    let stays = |path: &Path| path.is_symlink() || (path.exists() && device(path) != device(root));
    let is_wal_within = wal.starts_with(&member);
    let member_stays = stays(&member) || stays(snap) || (is_wal_within && stays(wal));
    let is_state = |name: &str| {
        ["repair", "standby", "member.damaged"].contains(&name)
            || name.starts_with("member.before-")
    };
    let is_of_log = |name: &str| is_state(name) || name.split('.').any(|part| part == "wal");
    let is_of_snap = |name: &str| name != "lost+found" && !name.starts_with(ASIDE);
    let is_of_root = |name: &str| is_state(name) || (name == "member" && !member_stays);

    let mut parts = Vec::new();
    if member_stays || !is_wal_within {
        parts.push((wal, names(wal, is_of_log)?));
    }
    if member_stays {
        parts.push((snap, names(snap, is_of_snap)?));
        parts.push((member.as_path(), names(&member, is_state)?));
    }
    parts.push((root, names(root, is_of_root)?));
    // The log may be in the data directory itself.
    if let [(first, of_log), .., (_, of_root)] = &mut parts[..]
        && *first == root
    {
        of_log.retain(|name| !is_state(name));
        of_root.splice(..0, of_log.drain(..));
    }

    // One name in all directories shows which folders belong together.
    let mut aside = ASIDE.to_owned();
    for number in 2.. {
        if parts.iter().all(|(from, _)| from.join(&aside).symlink_metadata().is_err()) {
            break;
        }
        aside = format!("{ASIDE}-{number}");
    }
    let parts = parts.into_iter().filter(|(_, names)| !names.is_empty());
    Ok(parts
        .map(|(from, names)| Move { from: from.into(), names, to: from.join(&aside) })
        .collect())
}

/// Lists the chosen entries of a directory that may not exist, with `member` last.
fn names(directory: &Path, is_chosen: impl Fn(&str) -> bool) -> io::Result<Vec<String>> {
    let mut names = if fs::exists(directory)? { OsDisk.list(directory)? } else { Vec::new() };
    names.retain(|name| is_chosen(name));
    names.sort_by_key(|name| name == "member");
    Ok(names)
}
