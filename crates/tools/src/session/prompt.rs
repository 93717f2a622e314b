//! Reads a password.

use std::io::{self, BufRead as _, Write as _};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use super::input;
use crate::exit::Failure;

/// Reads the first word of a line of standard input.
pub fn word() -> Result<String, Failure> {
    Ok(line()?.split_whitespace().next().unwrap_or_default().to_owned())
}

/// Reads a password from the terminal without echo, or a line if standard input is not a terminal.
pub fn password(question: &str) -> Result<String, Failure> {
    let mut err = io::stderr().lock();
    err.write_all(question.as_bytes())?;
    err.flush()?;
    // Libraries for this edit the line themselves, and drop a tab without a word.
    let stdin = io::stdin();
    let shown = tcgetattr(&stdin).ok();
    if let Some(shown) = &shown {
        let mut hidden = shown.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        tcsetattr(&stdin, OptionalActions::Flush, &hidden).map_err(io::Error::from)?;
    }
    let read = line();
    if let Some(shown) = &shown {
        tcsetattr(&stdin, OptionalActions::Flush, shown).map_err(io::Error::from)?;
        err.write_all(b"\n")?;
    }
    Ok(read?.trim_end_matches(['\n', '\r']).to_owned())
}

fn line() -> io::Result<String> {
    let mut line = Vec::new();
    input::stdin().read_until(b'\n', &mut line)?;
    text::file::decode(&line).ok_or_else(|| io::Error::other("the password is not UTF-8"))
}
