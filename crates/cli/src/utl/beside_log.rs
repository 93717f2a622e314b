//! Reads the source of a restore. A member's newest acknowledged writes are only in its log.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use machine::{Database, Machine, salvage};
use node::{Plan, Purpose, shell_word};
use proto::raftpb;
use storage::{Disk, wal};
use tempfile::TempDir;

use super::check::without_remedy;
use super::duplicate::{Directories, read_state};
use super::running::Pages;
use super::v2::Error;

/// A temporary directory, which a plain snapshot does not need.
#[derive(Debug, Default)]
pub(super) struct Scratch(Option<TempDir>);

impl Scratch {
    fn path(&mut self) -> std::io::Result<&Path> {
        let directory = self.0.take().map_or_else(tempfile::tempdir, Ok)?;
        Ok(self.0.insert(directory).path())
    }
}

/// The file to restore.
pub(super) struct Source<'a> {
    pub(super) disk: &'a Arc<dyn Disk>,
    pub(super) file: &'a Path,
    /// Whether the new cluster has one member. Several would each replay another log.
    pub(super) is_alone: bool,
}

impl Source<'_> {
    /// Returns the state to restore. `opened` is the file, unless a running member has locked it.
    pub(super) fn read(
        &self,
        opened: Option<Database>,
        scratch: &mut Scratch,
    ) -> Result<Database, Error> {
        let Some(member) = self.member_with_log() else {
            let mut copy = || Pages::copy(self.disk, self.file, scratch.path()?)?.into_backend();
            return opened.map_or_else(|| copy().map(Database::Ours), Ok);
        };
        let root = if member.ends_with("member") {
            member.with_file_name("")
        } else {
            // The directory was renamed, as before a restore in its place.
            std::os::unix::fs::symlink(&member, scratch.path()?.join("member"))?;
            scratch.path()?.to_owned()
        };
        if opened.is_none() {
            if !self.is_alone {
                let text = "the member is running, so members that restore its database would \
                    differ; use `quorate ctl snapshot save`, or stop it and run \
                    `quorate utl salvage`";
                return Err(text.into());
            }
            let from = Directories { data: &root, wal: None };
            return read_state(self.disk, from, scratch.path()?).map(Database::Ours);
        }
        let Plan { data_dir, database, log, .. } =
            node::inspect(self.disk, &root, None, Purpose::Read).plan.map_err(|fault| {
                let fault = fault.to_string();
                let what =
                    "the log beside the database may have later writes, but cannot be replayed";
                refusal(&member, &format!("{what}: {}", without_remedy(&fault)))
            })?;
        let ((database, path), log) = database.zip(log).ok_or("the member's files are changing")?;
        let (applied, last) = (database.applied()?.index, log.findings().last);
        let mut entries = wal::salvage(&**self.disk, data_dir.wal(), applied).entries;
        entries.retain(|entry| entry.index <= last);
        if !entries.iter().any(is_request) {
            return Ok(database);
        }
        if !self.is_alone {
            let what = "the log beside the database has later writes, and members that \
                restore their own copies would differ";
            return Err(refusal(&member, what));
        }
        let state = match database {
            Database::Ours(_) => Pages::copy(self.disk, &path, scratch.path()?)?.into_backend()?,
            Database::Etcd(image) => {
                super::salvage::import(self.disk, &image, &scratch.path()?.join("db"))?
            }
        };
        let mut machine = Machine::recover(state.clone(), machine::Options::default())?;
        salvage::replay(&mut machine, &entries)?;
        tracing::info!(entries = entries.len(), "replayed the log beside the database");
        Ok(Database::Ours(state))
    }

    /// Returns the directory that has the file as `snap/db`, and a log in `wal`.
    fn member_with_log(&self) -> Option<PathBuf> {
        // Either the file or one of its directories may be a link.
        let paths = [std::path::absolute(self.file), self.file.canonicalize()];
        let databases = paths.into_iter().flatten().filter(|path| path.ends_with("snap/db"));
        let mut members = databases.filter_map(|path| Some(path.parent()?.parent()?.to_owned()));
        // The inspection reports a log that cannot be listed.
        members.find(|member| wal::exists(&**self.disk, &member.join("wal")).unwrap_or(true))
    }
}

fn is_request(entry: &raftpb::Entry) -> bool {
    entry.r#type() == raftpb::EntryType::EntryNormal && !entry.data.is_empty()
}

fn refusal(member: &Path, what: &str) -> Error {
    let root = match member.parent().filter(|_| member.ends_with("member")) {
        Some(root) => shell_word(&root.to_string_lossy()),
        None => "DIRECTORY_WITH_MEMBER".to_owned(),
    };
    let salvage = format!("quorate utl salvage --data-dir {root} --output salvaged.db");
    format!("{what}; use `{salvage}`, and restore that file").into()
}
