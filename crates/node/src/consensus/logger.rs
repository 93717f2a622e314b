//! Forwards raft's log records to `tracing`.

use std::fmt::{self, Write as _};

use slog::{Drain, KV, Key, Level, Logger, OwnedKVList, Record, Serializer};

/// Returns a logger for raft.
pub(super) fn logger() -> Logger {
    Logger::root(ToTracing, slog::o!())
}

#[derive(Debug)]
struct ToTracing;

impl Drain for ToTracing {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Self::Err> {
        if !self.is_enabled(record.level()) {
            return Ok(());
        }
        let mut text = Text(record.msg().to_string());
        // Writing to a string cannot fail; a value that cannot be formatted is omitted.
        let shown = record
            .kv()
            .serialize(record, &mut text)
            .and_then(|()| values.serialize(record, &mut text));
        let text = text.0;
        match record.level() {
            Level::Critical | Level::Error => {
                tracing::error!(target: "raft", complete = shown.is_ok(), "{text}")
            }
            Level::Warning => tracing::warn!(target: "raft", "{text}"),
            // Raft has a line for each vote and each dropped proposal. The node logs the outcomes.
            Level::Info => tracing::debug!(target: "raft", "{text}"),
            Level::Debug | Level::Trace => tracing::trace!(target: "raft", "{text}"),
        }
        Ok(())
    }

    fn is_enabled(&self, level: Level) -> bool {
        match level {
            Level::Critical | Level::Error | Level::Warning => true,
            Level::Info => tracing::enabled!(target: "raft", tracing::Level::DEBUG),
            Level::Debug | Level::Trace => tracing::enabled!(target: "raft", tracing::Level::TRACE),
        }
    }
}

struct Text(String);

impl Serializer for Text {
    fn emit_arguments(&mut self, key: Key, val: &fmt::Arguments<'_>) -> slog::Result {
        write!(self.0, "; {key}: {val}")?;
        Ok(())
    }
}
