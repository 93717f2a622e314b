//! Log lines on standard error in the format of etcdutl: time, level, place, message and fields, separated by tabs.

use std::io::Write as _;

use serde_json::{Map, Value};
use tools::program;
use tools::session::log::{Lines, set_up, write_for_people};
use tracing::Level;

pub(crate) fn start() {
    set_up(Lines { max: Level::INFO, write });
}

fn write(mut line: Map<String, Value>) {
    if program::is_for_people() {
        return write_for_people(&line);
    }
    let mut take = |name| match line.shift_remove(name) {
        Some(Value::String(text)) => text,
        _ => String::new(),
    };
    let (level, time, place, message) = (take("level"), take("ts"), take("caller"), take("msg"));
    take("logger");
    let fields = if line.is_empty() { String::new() } else { format!("\t{}", Value::Object(line)) };
    let text = format!("{time}\t{level}\t{place}\t{message}{fields}\n");
    // Errors of standard error cannot be reported.
    drop(std::io::stderr().lock().write_all(text.as_bytes()));
}
