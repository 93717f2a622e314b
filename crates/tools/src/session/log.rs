//! The log lines of commands, on standard error: in the format of etcd's tools, or for people.

use process::logging::{self, Format, Level, Notice};

use crate::program::is_for_people;

/// Prints the client library's events: warnings, or all with `is_debug`.
pub fn start(is_debug: bool) {
    if is_debug {
        return logging::install_for_command(format(Format::Json), Level::Debug, |_| true);
    }
    // The command's own error says the same, if the call fails in the end.
    let is_wanted = |message: &str| !(is_for_people() && message.starts_with("retrying of unary"));
    logging::install_for_command(format(Format::Json), Level::Warn, is_wanted);
}

/// Prints only errors. A later [`start`] has no effect.
pub fn start_quietly() {
    logging::install_for_command(format(Format::Json), Level::Error, |_| true);
}

/// Prints what happens to files, as etcdutl does.
pub fn start_for_files() {
    logging::install_for_command(format(Format::Console), Level::Info, |_| true);
}

/// For scripts. People see in the answer what went well.
#[track_caller]
pub fn info(message: &'static str, fields: &[(&'static str, String)]) {
    if !is_for_people() {
        write(Notice::new(Level::Info, message), fields);
    }
}

/// Needs attention.
#[track_caller]
pub fn warn(message: &'static str, fields: &[(&'static str, String)]) {
    write(Notice::new(Level::Warn, message), fields);
}

/// The command fails.
#[track_caller]
pub fn fatal(message: &'static str, fields: &[(&'static str, String)]) {
    write(Notice::new(Level::Fatal, message), fields);
}

fn write(mut notice: Notice, fields: &[(&'static str, String)]) {
    for (name, value) in fields {
        notice = notice.with(name, value.as_str());
    }
    logging::write_directly(format(Format::Json), &[notice]);
}

fn format(of_etcd: Format) -> Format {
    if is_for_people() { Format::Terminal } else { of_etcd }
}
