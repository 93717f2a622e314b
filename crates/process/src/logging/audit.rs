//! The output of the audit log. Unlike the process's log, it is written in batches, and it counts
//! failed writes too.
//!
//! Callers append to a bounded buffer and never wait for the output. Each line gets the next
//! sequence number of this process, also a line that is then dropped. So a reader sees every loss,
//! even one that the member cannot see, as in a journal that discards what it has accepted.

use std::fmt::Write as _;
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use parking_lot::{Condvar, Mutex};

use super::sink::Sink;
use super::{FLUSH_MAX, Level, Output, Rotation, io_text};

/// Lets lines collect, so that a busy member makes few writes.
const BATCH_PAUSE: Duration = Duration::from_millis(10);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A pipe takes this much in one piece, so lines of the process's log cannot get in between.
const PIPE_BYTES: usize = 4096;

/// The buffer, and the thread that empties it for as long as the process runs.
#[derive(Debug)]
pub struct AuditOutput {
    state: Mutex<State>,
    changed: Condvar,
    bytes_max: usize,
    /// The text before a line's sequence number, with the random ID of this process.
    numbering: String,
}

#[derive(Debug, Default)]
struct State {
    lines: String,
    /// The last sequence number.
    sequence: u64,
    /// When the oldest of `lines` came, and that of the batch which is being written.
    waiting_since: Option<Instant>,
    writing_since: Option<Instant>,
    gap: Option<Gap>,
    lost: u64,
}

/// Lost lines that the log does not mention yet.
#[derive(Debug, Clone, Copy)]
struct Gap {
    lines: u64,
    since: Timestamp,
}

impl State {
    fn add_gap(&mut self, more: Gap) {
        let gap = self.gap.get_or_insert(Gap { lines: 0, ..more });
        (gap.lines, gap.since) = (gap.lines + more.lines, gap.since.min(more.since));
    }
}

impl AuditOutput {
    /// Starts the output of `member`, with a buffer of `bytes_max`. Fails for a mistake in the setting, but not for an output that
    /// is full or hangs.
    pub fn start(output: Output, member: String, bytes_max: usize) -> Result<Arc<Self>, String> {
        if let Output::Rotated(_, Rotation { backups_max: None, age_max: None, .. }) = output {
            tracing::warn!(
                "the audit log keeps all old files, and can fill its disk; \
                 set maxbackups or maxage in --audit-log-rotation-config-json"
            );
        }
        let run_id = RandomState::new().hash_one(&member);
        let numbering = format!(r#","run":"{run_id:016x}","sequence":"#);
        let shared = Arc::new(Self {
            state: Mutex::default(),
            changed: Condvar::new(),
            bytes_max,
            numbering,
        });
        let (own, (report, opened)) = (Arc::clone(&shared), sync_channel(1));
        let run = move || {
            let mut writer = Writer::new(output);
            let _too_late = report.send(writer.write(""));
            own.run(&mut writer, &member);
        };
        std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(run)
            .map_err(|error| io_text(&error))?;
        let may_pass = |kind| matches!(kind, ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        match opened.recv_timeout(FLUSH_MAX) {
            Ok(Err(error)) if !may_pass(error.kind()) => Err(io_text(&error)),
            _ => Ok(shared),
        }
    }

    /// Adds a line, or counts it as lost. Only one that `is_important` may use the second half of the buffer.
    pub fn push(&self, line: &str, is_important: bool) {
        let bytes_max = if is_important { self.bytes_max } else { self.bytes_max / 2 };
        let mut state = self.state.lock();
        state.sequence += 1;
        let sequence = state.sequence;
        if state.lines.len() + line.len() <= bytes_max {
            self.append(&mut state.lines, line, sequence);
        } else {
            state.lost += 1;
            state.add_gap(Gap { lines: 1, since: Timestamp::now() });
        }
        if state.waiting_since.is_none() {
            state.waiting_since = Some(Instant::now());
            self.changed.notify_all();
        }
    }

    fn append(&self, lines: &mut String, line: &str, sequence: u64) {
        lines.push_str(line.strip_suffix("}\n").expect("a line is a JSON object"));
        lines.push_str(&self.numbering);
        writeln!(lines, "{sequence}}}").expect("a string takes all text");
    }

    /// Returns the number of lines that were lost since the start.
    pub fn lost(&self) -> u64 {
        self.state.lock().lost
    }

    /// Returns for how long the oldest line that is not written has waited.
    pub fn delay(&self) -> Duration {
        let state = self.state.lock();
        state.writing_since.or(state.waiting_since).map_or_default(|since| since.elapsed())
    }

    /// Waits, for a limited time, until all lines are written.
    pub fn flush(&self) {
        let is_busy = |state: &mut State| state.writing_since.or(state.waiting_since).is_some();
        if self.changed.wait_while_for(&mut self.state.lock(), is_busy, FLUSH_MAX).timed_out() {
            tracing::warn!("the last lines of the audit log were not written");
        }
    }

    fn run(&self, writer: &mut Writer, member: &str) {
        let (mut batch, mut is_failing) = (String::new(), false);
        loop {
            let mut state = self.state.lock();
            self.changed.wait_while(&mut state, |state| {
                state.waiting_since.is_none() && state.gap.is_none()
            });
            std::mem::swap(&mut batch, &mut state.lines);
            let since = state.waiting_since.take().unwrap_or_else(Instant::now);
            // After a failure, the delay goes on until the gap is marked.
            state.writing_since.get_or_insert(since);
            let gap = state.gap.take();
            if let Some(gap) = gap {
                state.sequence += 1;
                self.append(&mut batch, &gap.line(member), state.sequence);
            }
            drop(state);

            let result = writer.write(&batch);
            if let (Err(error), false) = (&result, is_failing) {
                tracing::error!(
                    error = io_text(error),
                    "cannot write the audit log; calls go on, and their lines are lost"
                );
            }
            is_failing = result.is_err();
            if is_failing {
                let lines = batch.lines().count() as u64 - u64::from(gap.is_some());
                let mut state = self.state.lock();
                state.lost += lines;
                state.add_gap(Gap { lines, since: Timestamp::now() - since.elapsed() });
                gap.inspect(|earlier| state.add_gap(*earlier));
            } else {
                self.state.lock().writing_since = None;
                self.changed.notify_all();
            }
            batch.clear();
            std::thread::sleep(if is_failing { RETRY_PAUSE } else { BATCH_PAUSE });
        }
    }
}

impl Gap {
    fn line(self, member: &str) -> String {
        let [time, since] = [Timestamp::now(), self.since].map(|time| format!("{time:.6}"));
        let line = serde_json::json!({ "time": time, "member": member, "automatic": true, "method": "Gap", "lostLines": self.lines, "since": since });
        format!("{line}\n")
    }
}

struct Writer {
    output: Output,
    sink: Option<Sink>,
    /// Whether a crash or a failed write may have left half a line.
    may_be_torn: bool,
}

impl Writer {
    fn new(output: Output) -> Self {
        let output = match output {
            // A rotation would rename a link such as `/dev/stdout`, or a pipe.
            Output::Rotated(path, _)
                if path.symlink_metadata().is_ok_and(|found| !found.is_file()) =>
            {
                Output::File(path)
            }
            other => other,
        };
        Self { output, sink: None, may_be_torn: true }
    }

    fn write(&mut self, mut lines: &str) -> io::Result<()> {
        if let (Output::File(path), Some(Sink::File(file))) = (&self.output, &self.sink)
            && is_replaced(file, path)?
        {
            self.sink = None;
        }
        let sink = match &mut self.sink {
            Some(sink) => sink,
            closed => closed.insert(
                Sink::open(&self.output)
                    .map_err(|text| io::Error::new(ErrorKind::InvalidInput, text))?,
            ),
        };
        if let Sink::Rotated(file) = sink {
            file.follow_path()?;
        }
        if std::mem::replace(&mut self.may_be_torn, true)
            && let Output::Rotated(path, _) | Output::File(path) = &self.output
        {
            sink.write(Level::Info, if ends_within_line(path) { "\n" } else { "" })?;
        }
        let piece_bytes = match sink {
            Sink::Rotated(_) => usize::MAX,
            Sink::Journal { .. } => 0,
            _ => PIPE_BYTES,
        };
        while !lines.is_empty() {
            let last = lines[..lines.floor_char_boundary(piece_bytes)]
                .rfind('\n')
                .or_else(|| lines.find('\n'));
            let (piece, rest) = lines.split_at(last.map_or(lines.len(), |at| at + 1));
            sink.write(Level::Info, piece)?;
            lines = rest;
        }
        self.may_be_torn = false;
        Ok(())
    }
}

/// Returns whether `path` has to be opened again. A file must not be created where a pipe is about to come back.
fn is_replaced(file: &File, path: &Path) -> io::Result<bool> {
    let open = file.metadata()?;
    Ok(match path.metadata() {
        Ok(named) => (named.dev(), named.ino()) != (open.dev(), open.ino()),
        Err(_missing) => open.is_file(),
    })
}

fn ends_within_line(path: &Path) -> bool {
    let Some(offset) = path
        .metadata()
        .ok()
        .filter(|found| found.is_file())
        .and_then(|found| found.len().checked_sub(1))
    else {
        return false;
    };
    let mut last = [0];
    File::open(path).and_then(|file| file.read_exact_at(&mut last, offset)).is_ok()
        && last != *b"\n"
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn start(path: &Path) -> Result<Arc<AuditOutput>, String> {
        AuditOutput::start(
            Output::parse(path.to_str().unwrap(), "{}").unwrap(),
            "m".to_owned(),
            1000,
        )
    }

    fn wait_for(is_so: impl Fn() -> bool) {
        let began = Instant::now();
        while !is_so() {
            assert!(began.elapsed() < Duration::from_mins(1));
            std::thread::sleep(BATCH_PAUSE);
        }
    }

    #[test]
    fn a_torn_line_is_ended_and_failed_writes_leave_a_gap() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        fs::write(&path, "torn").unwrap();
        let output = start(&path).unwrap();
        output.push("{first}\n", true);
        let expected = format!("torn\n{{first{}1}}\n", output.numbering);
        wait_for(|| fs::read_to_string(&path).unwrap() == expected);

        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink("/dev/full", &path).unwrap();
        for lost in 1..=2 {
            output.push("{lost}\n", true);
            wait_for(|| output.lost() == lost);
        }
        assert!(!output.delay().is_zero());
        fs::remove_file(&path).unwrap();
        wait_for(|| output.delay().is_zero());
        let gap: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        assert_eq!(gap["lostLines"], 2);
    }

    #[test]
    fn lines_follow_a_link_whose_target_was_moved_away() {
        let directory = tempfile::tempdir().unwrap();
        let [link, target, old] = ["link", "target", "old"].map(|it| directory.path().join(it));
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let output = start(&link).unwrap();
        for sequence in 1..=2 {
            output.push("{line}\n", true);
            let line = format!("{{line{}{sequence}}}\n", output.numbering);
            wait_for(|| fs::read_to_string(&target).is_ok_and(|text| text == line));
            fs::rename(&target, &old).unwrap();
        }
    }

    #[test]
    fn a_mistaken_path_stops_the_start_and_a_full_output_does_not() {
        assert!(start(Path::new("/dev")).unwrap_err().contains("is a directory"));
        assert!(start(Path::new("/dev/full")).is_ok());
    }
}
