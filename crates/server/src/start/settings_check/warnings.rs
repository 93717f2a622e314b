//! Collects the warnings that a start logs, so that they follow the long list of settings.

use std::fmt::Debug;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// Returns the result of `work`, and a line for each distinct warning of this thread.
pub(super) fn collect<T>(work: impl FnOnce() -> T) -> (T, String) {
    let warnings = Arc::new(Warnings::default());
    let result = tracing::subscriber::with_default(Arc::clone(&warnings), work);
    let text = warnings.lines.lock().concat();
    (result, text)
}

#[derive(Default)]
struct Warnings {
    lines: Mutex<Vec<String>>,
}

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        matches!(*metadata.level(), Level::WARN | Level::ERROR)
    }

    fn event(&self, event: &Event<'_>) {
        let mut parts = Vec::new();
        event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
            "message" => parts.insert(0, format!("{value:?}")),
            name => parts.push(format!("{}={value:?}", name.replace('_', "-"))),
        });
        let line = format!("warning: {}\n", parts.join(" "));
        let mut lines = self.lines.lock();
        if !lines.contains(&line) {
            lines.push(line);
        }
    }

    fn new_span(&self, _attributes: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _span: &Id, _values: &Record<'_>) {}

    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}

    fn enter(&self, _span: &Id) {}

    fn exit(&self, _span: &Id) {}
}
