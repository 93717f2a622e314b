//! Data directories in memory, and the commands that tests run on them.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use lab::testing::server::binary;

/// A file without the zeros at its end, of which a log has many.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) bytes: Vec<u8>,
    pub(super) len: u64,
}

/// The files of a data directory, by their paths in it.
#[derive(Debug, Clone, Default)]
pub(super) struct Directory(pub(super) BTreeMap<PathBuf, Content>);

impl Directory {
    /// Reads all files but the spare segment.
    pub(super) fn read(root: &Path) -> Self {
        let files = paths(root).into_iter().filter(|path| path.is_file());
        let files =
            files.filter(|path| path.extension().is_none_or(|extension| extension != "tmp"));
        let read = |path: PathBuf| {
            let mut bytes = fs::read(&path).expect("readable");
            let len = bytes.len() as u64;
            let pages = bytes.chunks(4096).rposition(|page| *page != [0; 4096][..page.len()]);
            bytes.truncate(pages.map_or(0, |last| (last + 1) * 4096));
            bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
            (path.strip_prefix(root).expect("it is below").to_owned(), Content { bytes, len })
        };
        Self(files.map(read).collect())
    }

    /// Replaces what is at `root` by these files. They get a time long past, so that [`stamp`] shows any write.
    pub(super) fn write(&self, root: &Path) {
        if root.exists() {
            fs::remove_dir_all(root).expect("ours");
        }
        for dir in ["member/snap", "member/wal"] {
            fs::create_dir_all(root.join(dir)).expect("new");
        }
        for (path, Content { bytes, len }) in &self.0 {
            let mut file = fs::File::create(root.join(path)).expect("new");
            file.write_all(bytes).and_then(|()| file.set_len(*len)).expect("room");
            file.set_modified(SystemTime::UNIX_EPOCH).expect("ours");
        }
    }

    /// Returns it with the log of `other`.
    pub(super) fn with_log_of(&self, other: &Self) -> Self {
        let is_log = |path: &PathBuf| path.starts_with("member/wal");
        let own = self.0.clone().into_iter().filter(|(path, _)| !is_log(path));
        Self(own.chain(other.0.clone().into_iter().filter(|(path, _)| is_log(path))).collect())
    }
}

fn paths(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("readable").map(|entry| entry.expect("readable").path());
    let with_children = |path: PathBuf| {
        if path.is_dir() { [paths(&path), vec![path]].concat() } else { vec![path] }
    };
    entries.flat_map(with_children).collect()
}

/// Returns what differs after any write, even of the same bytes, to a directory that [`Directory::write`] has made.
pub(super) fn stamp(root: &Path) -> BTreeMap<PathBuf, (u64, Option<(u64, i64)>)> {
    let stamp = |path: PathBuf| {
        let found = fs::metadata(&path).expect("there");
        (path, (found.ino(), found.is_file().then(|| (found.len(), found.mtime()))))
    };
    paths(root).into_iter().map(stamp).collect()
}

/// Runs `quorate utl`. Returns its standard output, or all output if it fails.
pub(super) fn utl(arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(binary())
        .arg("utl")
        .args(arguments)
        .env_clear()
        .envs(lab::testing::server::portable())
        .output()
        .expect("it runs");
    let [out, error] =
        [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
    assert!(
        matches!(output.status.code(), Some(0 | 1)),
        "{arguments:?}: {}\n{out}{error}",
        output.status
    );
    if output.status.success() { Ok(out) } else { Err(out + &error) }
}

/// Returns the report of `utl check`.
pub(super) fn check(root: &Path) -> serde_json::Value {
    let output = utl(&["check", "--data-dir", text(root), "-w", "json"]);
    let report = output.as_ref().unwrap_or_else(|output| output).lines().next().expect("a line");
    let report: serde_json::Value = serde_json::from_str(report).expect("JSON");
    assert_eq!(output.is_err(), report["start"] == "refused", "{report}");
    report
}

pub(super) fn text(path: &Path) -> &str {
    path.to_str().expect("text")
}
