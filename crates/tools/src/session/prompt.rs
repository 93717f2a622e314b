//! Reads a password.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use super::input;
use crate::exit::Failure;

/// Reads the first word of a line of standard input.
pub fn word() -> Result<String, Failure> {
    let mut line = String::new();
    input::stdin().read_line(&mut line)?;
    Ok(line.split_whitespace().next().unwrap_or_default().to_owned())
}

/// Reads a password from the terminal without echo, or a line if standard input is not a terminal.
pub fn password(question: &str) -> Result<String, Failure> {
    let mut err = io::stderr().lock();
    err.write_all(question.as_bytes())?;
    err.flush()?;
    if io::stdin().is_terminal() {
        return Ok(rpassword::read_password()?);
    }
    let mut line = String::new();
    input::stdin().read_line(&mut line)?;
    Ok(line.trim_end_matches(['\n', '\r']).to_owned())
}
