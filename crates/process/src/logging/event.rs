//! The `tracing` subscriber: selects events and their levels.

use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};

use super::line::Source;
use super::{DETAIL, FATAL, Level, PANIC, PROGRESS, RAFT};

/// The target of the client library, which is the name of the logger of etcd's client.
const CLIENT: &str = "etcd-client";

/// Crates whose events are logged at every level.
const OURS: &[&str] = &[
    "backup", "cli", "client", "machine", "node", "port", "process", "proxy", "quorate", "rpc",
    "server", "service", "storage", "tools", FATAL, PANIC, PROGRESS, RAFT, DETAIL, CLIENT,
];

/// Spans are ignored: each line is self-contained.
const NO_SPAN: u64 = 1;

/// Gives `write` the events from `level` on.
pub(super) struct EventLog<W> {
    pub(super) level: Level,
    pub(super) write: W,
}

/// Returns the level of an event's line, or `None` if it is not logged.
fn level_of(metadata: &Metadata<'_>) -> Option<Level> {
    let level = match (*metadata.level(), metadata.target()) {
        (tracing::Level::ERROR, FATAL) => Level::Fatal,
        (tracing::Level::ERROR, PANIC) => Level::Panic,
        (tracing::Level::ERROR, _) => Level::Error,
        (tracing::Level::WARN, _) => Level::Warn,
        (tracing::Level::INFO, _) => Level::Info,
        (tracing::Level::DEBUG, _) => Level::Debug,
        _ => return None,
    };
    let root = metadata.target().split("::").next().unwrap_or_default();
    (level >= Level::Warn || OURS.contains(&root)).then_some(level)
}

impl<W: Fn(Level, Source<'_>, &Event<'_>) + 'static> Subscriber for EventLog<W> {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.enabled(metadata) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // What `tracing::enabled!` asks about is neither an event nor a span.
        !metadata.is_span() && level_of(metadata) >= Some(self.level)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(match self.level {
            Level::Debug => LevelFilter::DEBUG,
            Level::Info => LevelFilter::INFO,
            Level::Warn => LevelFilter::WARN,
            Level::Error | Level::DPanic | Level::Panic | Level::Fatal => LevelFilter::ERROR,
        })
    }

    fn new_span(&self, _attributes: &Attributes<'_>) -> Id {
        Id::from_u64(NO_SPAN)
    }

    fn record(&self, _span: &Id, _values: &Record<'_>) {}

    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        let Some(level) = level_of(metadata) else { return };
        let source = Source {
            logger: Some(metadata.target()).filter(|it| [RAFT, CLIENT].contains(it)),
            caller: metadata.file().zip(metadata.line()),
            // What raft does normally is for those who know it.
            is_detail: matches!(metadata.target(), DETAIL | RAFT),
            is_progress: metadata.target() == PROGRESS,
        };
        (self.write)(level, source, event);
    }

    fn enter(&self, _span: &Id) {}

    fn exit(&self, _span: &Id) {}
}
