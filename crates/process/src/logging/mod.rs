//! The process's log: etcd's lines from `tracing` events.
//!
//! A line is JSON, `{"level":"info","ts":"…","caller":"…","msg":"…",…fields}`, or a
//! tab-separated form of it. How events become lines:
//!
//! * `warn!(local_member_id = %id, error = %e, "failed …")` has the fields `local-member-id` and
//!   `error`: underscores in field names become dashes, as etcd writes them. Other names are string
//!   literals: `"a.b" = 1`.
//! * Durations are logged as text: `took = %GoDuration::from(elapsed)`. Lists: `urls =
//!   ?logging::List(&urls)`.
//! * `target: logging::FATAL` and `target: logging::PANIC` make an error the level of that name;
//!   `target: logging::RAFT` puts the logger's name into the line.
//! * Events of other crates are logged from the warning level on.
//!
//! A line is written with one write, in the order of events of one thread. Logging never blocks: lines go through a
//! queue that is bounded in lines and bytes. When it is full, because an output does not accept data, lines are dropped
//! and counted. After 100 equal messages in a second, only every 100th is logged. [`Logger::flush`] waits, for a
//! limited time, until the queue is written.

mod access;
mod audit;
mod event;
mod line;
mod options;
mod queue;
pub mod rate_limit;
mod rotation;
mod sampling;
mod sink;

#[cfg(test)]
mod tests;

use std::fmt;
use std::io::Write as _;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

pub use audit::AuditOutput;
pub use line::{List, Notice};
pub use options::{Format, Options, OptionsError, Output, RawOptions, Rotation, json_type};

use line::{Encoder, Source};
use queue::Queue;
use sampling::Sampler;

/// Target of errors that end the process.
pub const FATAL: &str = "fatal";
/// Target of errors that are bugs.
pub const PANIC: &str = "panic";
/// Target of lines that scripts look for, and that people at a terminal do not need.
pub const DETAIL: &str = "detail";
/// Target of events that say how far a long operation is: a terminal shows them as one line that changes, a log gets
/// one of them every ten seconds.
pub const PROGRESS: &str = "progress";
/// Target of raft's own lines.
pub const RAFT: &str = "raft";

/// The timeout of [`Logger::flush`].
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// Time between two lines about progress at a terminal.
const PROGRESS_SHOWN: Duration = Duration::from_millis(100);
/// The same in a log.
const PROGRESS_LOGGED: Duration = Duration::from_secs(10);

/// How grave a line is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Details for developers.
    Debug,
    /// Normal operation.
    Info,
    /// Needs attention.
    Warn,
    /// An operation failed.
    Error,
    /// A bug after which the process continues.
    DPanic,
    /// A bug.
    Panic,
    /// The process ends.
    Fatal,
}

impl Level {
    /// Returns its name in a line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
            Self::DPanic => "dpanic",
            Self::Panic => "panic",
            Self::Fatal => "fatal",
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let all = [
            Self::Debug,
            Self::Info,
            Self::Warn,
            Self::Error,
            Self::DPanic,
            Self::Panic,
            Self::Fatal,
        ];
        match text.to_ascii_lowercase().as_str() {
            "" => Some(Self::Info),
            "warning" => Some(Self::Warn),
            name => all.into_iter().find(|level| level.name() == name),
        }
    }
}

/// The running logger; clones share it.
#[derive(Clone)]
pub struct Logger {
    shared: Arc<Shared>,
}

struct Shared {
    level: Level,
    encoder: Encoder,
    sampler: Sampler,
    queue: Queue,
    /// When progress was logged last.
    progress: Mutex<Instant>,
}

impl fmt::Debug for Logger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Logger").field("level", &self.shared.level).finish_non_exhaustive()
    }
}

/// An output that cannot be opened, or a log thread that cannot be started. The text is etcd's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct StartError {
    text: String,
}

impl Logger {
    /// Opens the outputs and starts the thread that writes to them.
    pub fn start(options: &Options) -> Result<Self, StartError> {
        let sinks = options
            .outputs
            .iter()
            .map(sink::Sink::open)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|text| StartError { text })?;
        let encoder = Encoder::new(options.format);
        let queue = Queue::start(sinks, encoder.clone())
            .map_err(|error| StartError { text: io_text(&error) })?;
        let (sampler, progress) = (Sampler::default(), Mutex::new(Instant::now()));
        let shared = Shared { level: options.level, encoder, sampler, queue, progress };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Installs this logger for the events and panics of all threads. A panic ends the process with exit code 2, unless
    /// `is_contained` returns true on its thread: then only that thread stops.
    ///
    /// Fails if another logger is installed already.
    pub fn install(&self, is_contained: fn() -> bool) {
        if tracing::subscriber::set_global_default(self.subscriber()).is_err() {
            return;
        }
        let logger = self.clone();
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if is_contained() {
                park_after_panic(panic);
            }
            print(panic);
            let caller = panic.location().map(|at| (at.file().to_owned().into(), at.line()));
            logger.notice(&Notice::at(Level::Panic, panic.to_string(), caller));
            logger.flush();
            end_after_panic();
        }));
    }

    /// Returns a subscriber that logs to this logger.
    pub fn subscriber(&self) -> impl tracing::Subscriber + Send + Sync + 'static {
        let logger = self.clone();
        let write = move |level, source: Source<'_>, event: &tracing::Event<'_>| {
            logger.event(level, &source, &|visitor| event.record(visitor));
        };
        event::EventLog { level: self.shared.level, write }
    }

    /// Logs one notice.
    pub fn notice(&self, notice: &Notice) {
        let is_shown = !(notice.is_detail && self.shared.encoder.is_for_people());
        if is_shown && notice.level >= self.shared.level {
            let line = self.shared.encoder.notice(notice);
            self.shared.queue.push(notice.level, line);
        }
    }

    /// Logs notices in order.
    pub fn notices(&self, notices: &[Notice]) {
        for notice in notices {
            self.notice(notice);
        }
    }

    /// Waits until all previous lines are written, or until the timeout.
    pub fn flush(&self) {
        self.shared.queue.flush(FLUSH_MAX);
    }

    fn is_progress_due(&self) -> bool {
        let is_terminal = self.shared.encoder.is_for_people();
        let interval = if is_terminal { PROGRESS_SHOWN } else { PROGRESS_LOGGED };
        let mut last = self.shared.progress.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last.elapsed() >= interval;
        if is_due {
            *last = Instant::now();
        }
        is_due
    }

    /// Encodes and queues one event's line unless there were too many of it.
    fn event(
        &self,
        level: Level,
        source: &Source<'_>,
        record: &dyn Fn(&mut dyn tracing::field::Visit),
    ) {
        if self.shared.encoder.is_for_people() && source.is_detail && level < Level::Warn {
            return;
        }
        if source.is_progress && !self.is_progress_due() {
            return;
        }
        let mut message = line::MessageVisitor::default();
        record(&mut message);
        if self.shared.sampler.admits(level, &message.text) {
            let line = self.shared.encoder.event(level, source, &message.text, record);
            self.shared.queue.push(level, line);
        }
    }
}

/// `object_store` panics on some answers of a store, and no answer may stop the member. A release build cannot unwind, so
/// the thread stays here, and its call times out. The panic's text may contain a credential.
fn park_after_panic(panic: &std::panic::PanicHookInfo<'_>) -> ! {
    let place = panic.location().map(ToString::to_string);
    tracing::error!(
        place,
        "the backup store's client has failed on an answer or a setting; the member keeps serving"
    );
    loop {
        std::thread::park();
    }
}

/// After a panic the state may be inconsistent, so the process ends before another thread can use it. The exit code is
/// Go's.
#[expect(clippy::exit, reason = "a bug was met; nothing is left to unwind to")]
fn end_after_panic() {
    std::process::exit(2);
}

/// Writes notices to standard error without a logger, from the default level on.
pub fn write_directly(format: Format, notices: &[Notice]) {
    let encoder = Encoder::new(format);
    for notice in notices.iter().filter(|notice| notice.level >= Level::Info) {
        // If standard error is closed, the line is lost.
        let _closed = std::io::stderr().lock().write_all(encoder.notice(notice).as_bytes());
    }
}

/// Writes the events of a command to standard error at once, so that they keep their order with its
/// output. `is_wanted` sees the message. Only the first call has an effect.
pub fn install_for_command(format: Format, level: Level, is_wanted: fn(&str) -> bool) {
    let encoder = Encoder::new(format);
    let write = move |level, source: Source<'_>, event: &tracing::Event<'_>| {
        let mut message = line::MessageVisitor::default();
        event.record(&mut message);
        if !source.is_progress && is_wanted(&message.text) {
            let line = encoder.event(level, &source, &message.text, &|it| event.record(it));
            let _closed = std::io::stderr().lock().write_all(line.as_bytes());
        }
    };
    drop(tracing::subscriber::set_global_default(event::EventLog { level, write }));
}

/// Returns an I/O error in the words of the operating system: `no such file or directory`.
pub fn io_text(error: &std::io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    match letters.next() {
        Some(first) => first.to_lowercase().chain(letters).collect(),
        None => String::new(),
    }
}
