//! What happens to the files of a stopped member.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use storage::{Disk, OpenMode};

use crate::cluster::Member;
use crate::disk::SimDisk;
use crate::rng::Rng;

/// The content of a member's files, by their paths within its directory.
pub(crate) type Files = BTreeMap<PathBuf, Vec<u8>>;

/// A kind of damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Harm {
    DatabaseFlipped,
    DatabaseCut,
    DatabaseDeleted,
    /// It is put back to an earlier copy.
    DatabaseOld,
    /// It is that of another member.
    DatabaseForeign,
    /// A byte of `db.sums`, `db.index` or a snapshot file changes.
    OtherFileFlipped,
    LogFlipped,
    LogCut,
    /// They include an entry that the database has applied. Without that, no file shows the loss (decision 20).
    LastSegmentsDeleted,
    LogDeleted,
    /// The log is cut, and a page of the database is damaged.
    BothDamaged,
    DiskWiped,
}

impl Harm {
    pub(super) const ALL: [Self; 15] = [
        Self::DatabaseFlipped,
        Self::DatabaseFlipped,
        Self::DatabaseFlipped,
        Self::DatabaseCut,
        Self::DatabaseDeleted,
        Self::DatabaseOld,
        Self::DatabaseForeign,
        Self::OtherFileFlipped,
        Self::LogFlipped,
        Self::LogCut,
        Self::LastSegmentsDeleted,
        Self::LogDeleted,
        Self::BothDamaged,
        Self::DiskWiped,
        Self::DiskWiped,
    ];

    /// Damages `files`. `old` are earlier ones of the same member, and `foreign` those of another. The database has the
    /// entry `applied`.
    pub(crate) fn strike(
        self,
        files: &mut Files,
        [old, foreign]: [&Files; 2],
        applied: u64,
        rng: &mut Rng,
    ) {
        let database = PathBuf::from("member/snap/db");
        let is_segment = |path: &Path| {
            path.extension().is_some_and(|it| it == "wal") && path.starts_with("member/wal")
        };
        let last_segment = files.keys().rfind(|path| is_segment(path)).cloned().unwrap_or_default();
        match self {
            Self::DatabaseFlipped => (0..3).for_each(|_| flip(files.get_mut(&database), rng)),
            Self::DatabaseCut => cut(files.get_mut(&database), rng),
            Self::DatabaseDeleted => drop(files.remove(&database)),
            Self::DatabaseOld => {
                files.extend(old.get(&database).map(|bytes| (database.clone(), bytes.clone())))
            }
            Self::DatabaseForeign => {
                files.extend(foreign.get(&database).map(|bytes| (database.clone(), bytes.clone())))
            }
            Self::OtherFileFlipped => {
                let others =
                    files.iter_mut().filter(|(path, _)| **path != database && !is_segment(path));
                others.for_each(|(_, bytes)| flip(Some(bytes), rng));
            }
            Self::LogFlipped => flip(files.get_mut(&last_segment), rng),
            Self::LogCut => cut(files.get_mut(&last_segment), rng),
            Self::LastSegmentsDeleted => {
                let mut segments = files.keys().filter(|path| is_segment(path));
                let first = segments
                    .rfind(|path| first_index(path) <= applied)
                    .cloned()
                    .unwrap_or_default();
                files.retain(|path, _| !is_segment(path) || *path < first);
            }
            Self::LogDeleted => files.retain(|path, _| !is_segment(path)),
            Self::BothDamaged => {
                Self::LogCut.strike(files, [old, foreign], applied, rng);
                Self::DatabaseFlipped.strike(files, [old, foreign], applied, rng);
            }
            Self::DiskWiped => files.clear(),
        }
    }
}

fn first_index(segment: &Path) -> u64 {
    let index = segment.file_stem().and_then(|stem| stem.to_str()?.split_once('-'));
    index.and_then(|(_, index)| u64::from_str_radix(index, 16).ok()).unwrap_or_default()
}

/// Changes a byte that is in use.
pub(super) fn flip(file: Option<&mut Vec<u8>>, rng: &mut Rng) {
    let Some(file) = file.filter(|file| !file.is_empty()) else { return };
    let used = file.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    let from = rng.index(used + 1);
    let at = file[from..].iter().position(|byte| *byte != 0).map_or(from, |skipped| from + skipped);
    file[at] ^= rng.pick(&[1, 0x10, 0x80, 0x55]);
}

/// Leaves less than the smallest segment has, so that a cut is no state that a crash could leave.
fn cut(file: Option<&mut Vec<u8>>, rng: &mut Rng) {
    if let Some(file) = file {
        file.truncate(rng.index(1 << 10));
    }
}

const DIRECTORIES: [&str; 8] = [
    "",
    "member",
    "member/member.damaged/snap",
    "member/member.damaged/wal",
    "member/snap",
    "member/wal",
    "member.damaged/snap",
    "member.damaged/wal",
];

/// Reads all files of a member.
pub(crate) fn read(member: &Member) -> io::Result<Files> {
    let (disk, root) = (member.disk.mount(), &member.config.data_dir);
    let mut files = Files::new();
    for dir in DIRECTORIES.map(Path::new) {
        for name in disk
            .list(&root.join(dir))
            .unwrap_or_default()
            .into_iter()
            .filter(|name| !name.starts_with("member") && name != "snap" && name != "wal")
        {
            let file = disk.open(&root.join(dir).join(&name), OpenMode::Read)?;
            let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
            file.read_exact_at(0, &mut bytes)?;
            files.insert(dir.join(name), bytes);
        }
    }
    Ok(files)
}

/// Gives a member a new disk with `files`.
pub(crate) fn write(member: &mut Member, files: &Files) -> io::Result<()> {
    member.disk = SimDisk::default();
    let disk: &dyn Disk = &*member.disk.mount();
    for (path, bytes) in files {
        let path = member.config.data_dir.join(path);
        let dir = path.parent().unwrap_or(&path);
        disk.create_dir_all(dir)?;
        let file = disk.open(&path, OpenMode::CreateNew)?;
        file.write_all_at(0, bytes)?;
        file.sync_data()?;
        dir.ancestors().try_for_each(|dir| disk.sync_dir(dir))?;
    }
    Ok(())
}
