//! A log file that is rotated when it is full: `etcd.log` becomes `etcd-2026-01-02T15-04-05.000.log`.
//!
//! Old files are deleted and compressed by a separate thread, because compressing a large file takes seconds.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};

use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use super::options::Rotation;
use super::{access, io_text};

const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// The file, which is opened by the first write.
#[derive(Debug)]
pub(super) struct RotatedFile {
    path: PathBuf,
    rotation: Rotation,
    open: Option<File>,
    /// The length of the open file.
    size: u64,
    /// Whether the last rotation has failed, which was logged.
    is_stuck: bool,
    keeper: Option<SyncSender<()>>,
}

impl RotatedFile {
    pub(super) fn new(path: PathBuf, rotation: Rotation) -> Self {
        Self { path, rotation, open: None, size: 0, is_stuck: false, keeper: None }
    }

    /// Appends `bytes`. Rotates the file first if it would become too large. A file that cannot be
    /// rotated, such as a mount point or one that is append-only, grows instead.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = bytes.len() as u64;
        if self.open.is_none() {
            self.reopen()?;
        }
        if self.size > 0 && self.size.saturating_add(length) > self.rotation.file_bytes_max {
            let rotated = self.rotate();
            if let (Err(error), false) = (&rotated, self.is_stuck) {
                tracing::warn!(
                    path = %self.path.display(),
                    error = io_text(error),
                    "cannot rotate a log file, which keeps growing; let the member rename the file"
                );
            }
            self.is_stuck = rotated.is_err();
        }
        self.size = self.size.saturating_add(length);
        self.open.as_ref().expect("it was opened above").write_all(bytes)
    }

    /// Notices that another program has moved, deleted or truncated the file.
    pub(super) fn follow_path(&mut self) -> io::Result<()> {
        if let (Some(file), Ok(named)) = (&self.open, self.path.metadata()) {
            let open = file.metadata()?;
            if (named.dev(), named.ino()) == (open.dev(), open.ino()) {
                self.size = named.len();
                return Ok(());
            }
        }
        self.reopen()
    }

    fn rotate(&mut self) -> io::Result<()> {
        match fs::rename(&self.path, self.backup_path(Timestamp::now())) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => self.reopen(),
        }
    }

    fn reopen(&mut self) -> io::Result<()> {
        if let Some(directory) = self.path.parent().filter(|path| !path.as_os_str().is_empty()) {
            fs::create_dir_all(directory)?;
        }
        // Whoever has put another file there has chosen its access.
        let former = self.open.as_ref().filter(|_| !self.path.exists());
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(&self.path)?;
        if let Some(former) = former {
            access::keep(former, &file, &self.path);
        }
        self.size = file.metadata()?.len();
        self.open = Some(file);
        self.tidy();
        Ok(())
    }

    fn backup_path(&self, now: Timestamp) -> PathBuf {
        let zone = if self.rotation.local_time { TimeZone::system() } else { TimeZone::UTC };
        let time = now.to_zoned_datetime(zone).strftime(TIME_FORMAT).to_string();
        let (stem, extension) = split_name(&self.path);
        self.path.with_file_name(format!("{stem}-{time}{extension}"))
    }

    /// Has old files deleted and compressed. If that fails, the next rotation tries again.
    fn tidy(&mut self) {
        if self.keeper.is_none() {
            self.keeper = start_keeper(self.path.clone(), self.rotation).ok();
        }
        if let Some(keeper) = &self.keeper {
            let _already_ordered = keeper.try_send(());
        }
    }
}

/// Starts the thread that deletes and compresses old files once for each order.
fn start_keeper(path: PathBuf, rotation: Rotation) -> io::Result<SyncSender<()>> {
    let (keeper, orders) = sync_channel(1);
    std::thread::Builder::new().name("log-keeper".to_owned()).spawn(move || {
        while orders.recv().is_ok() {
            let _again = tidy_backups(&path, rotation, Timestamp::now());
        }
    })?;
    Ok(keeper)
}

/// Splits `etcd.log` into `etcd` and `.log`.
fn split_name(path: &Path) -> (String, String) {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let extension = path.extension().map(|text| format!(".{}", text.to_string_lossy()));
    (stem, extension.unwrap_or_default())
}

fn tidy_backups(path: &Path, rotation: Rotation, now: Timestamp) -> io::Result<()> {
    let zone = if rotation.local_time { TimeZone::system() } else { TimeZone::UTC };
    let directory = match path.parent() {
        Some(directory) if !directory.as_os_str().is_empty() => directory,
        _ => Path::new("."),
    };
    let (stem, extension) = split_name(path);
    let mut backups = Vec::new();
    for entry in fs::read_dir(directory)? {
        let backup = entry?.path();
        let name = backup.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let time = name
            .strip_prefix(&format!("{stem}-"))
            .map(|rest| rest.strip_suffix(".gz").unwrap_or(rest))
            .and_then(|rest| rest.strip_suffix(extension.as_str()))
            .and_then(|time| DateTime::strptime(TIME_FORMAT, time).ok())
            .and_then(|time| time.to_zoned_datetime(zone.clone()).ok());
        if let Some(time) = time {
            backups.push((time.timestamp(), backup));
        }
    }
    backups.sort_by(|one, other| other.cmp(one));
    for (at, (time, backup)) in backups.into_iter().enumerate() {
        let too_many = rotation.backups_max.is_some_and(|max| at >= max);
        let age = u64::try_from(now.duration_since(time).as_secs()).unwrap_or(0);
        let too_old = rotation.age_max.is_some_and(|max| age > max.as_secs());
        if too_many || too_old {
            fs::remove_file(&backup)?;
        } else if rotation.compress && backup.extension().is_none_or(|text| text != "gz") {
            compress(&backup)?;
        }
    }
    Ok(())
}

/// Replaces a file by its compressed form. An incomplete one, from before a crash, is overwritten.
fn compress(path: &Path) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(".gz");
    let target = PathBuf::from(name);
    let output =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&target)?;
    let mut input = File::open(path)?;
    access::keep(&input, &output, &target);
    let mut encoder = GzEncoder::new(output, Compression::default());
    io::copy(&mut input, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    fn rotation(backups_max: Option<usize>, compress: bool) -> Rotation {
        Rotation { file_bytes_max: 10, age_max: None, backups_max, local_time: false, compress }
    }

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn a_full_file_is_moved_away_and_compressed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("sub/etcd.log");
        let mut file = RotatedFile::new(path.clone(), rotation(None, true));
        file.write(b"12345678\n").unwrap();
        file.write(b"abc\n").unwrap();
        // The channel takes the third order once the first one is carried out.
        for _ in 0..3 {
            file.keeper.as_ref().unwrap().send(()).unwrap();
        }
        assert_eq!(fs::read(&path).unwrap(), b"abc\n");
        let names = names(path.parent().unwrap());
        assert_eq!(names.len(), 2, "{names:?}");
        let backup = names.iter().find(|name| name.ends_with(".log.gz")).unwrap();
        let mut text = String::new();
        let compressed = File::open(path.parent().unwrap().join(backup)).unwrap();
        flate2::read::GzDecoder::new(compressed).read_to_string(&mut text).unwrap();
        assert_eq!(text, "12345678\n");
    }

    #[test]
    fn only_so_many_and_so_young_files_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("etcd.log");
        for name in [
            "etcd-2026-01-01T00-00-00.000.log",
            "etcd-2026-01-02T00-00-00.000.log.gz",
            "etcd-2026-01-03T00-00-00.000.log",
            "etcd-other.log",
        ] {
            fs::write(directory.path().join(name), "x").unwrap();
        }
        let now: Timestamp = "2026-01-03T01:00:00Z".parse().unwrap();
        tidy_backups(&path, rotation(Some(2), false), now).unwrap();
        assert_eq!(
            names(directory.path()),
            [
                "etcd-2026-01-02T00-00-00.000.log.gz",
                "etcd-2026-01-03T00-00-00.000.log",
                "etcd-other.log"
            ]
        );
        let age_max = Some(std::time::Duration::from_hours(2));
        tidy_backups(&path, Rotation { age_max, ..rotation(None, false) }, now).unwrap();
        assert_eq!(names(directory.path()), ["etcd-2026-01-03T00-00-00.000.log", "etcd-other.log"]);
    }
}
