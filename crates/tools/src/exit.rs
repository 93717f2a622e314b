//! etcdctl's exit codes and error texts.

use std::fmt;
use std::io;

/// A general error, or an error of the server.
pub const ERROR: u8 = 1;
/// Connecting failed.
pub const BAD_CONNECTION: u8 = 2;
/// Invalid data on standard input.
pub const INVALID_INPUT: u8 = 3;
/// An option has an unsupported value.
pub const BAD_FEATURE: u8 = 4;
/// Interrupted, or ended by the server.
pub const INTERRUPTED: u8 = 5;
/// Invalid arguments.
pub const BAD_ARGUMENTS: u8 = 128;
/// Standard output was closed. The same code as that of a shell for a process that was ended by SIGPIPE.
const BROKEN_PIPE: u8 = 141;

/// A failed command.
#[derive(Debug)]
pub struct Failure {
    pub code: u8,
    /// Printed as `Error: …`; `None` if it was printed already.
    pub message: Option<String>,
}

impl Failure {
    pub fn new(code: u8, message: impl fmt::Display) -> Self {
        Self { code, message: Some(message.to_string()) }
    }

    /// A failure that was printed already.
    pub fn silent(code: u8) -> Self {
        Self { code, message: None }
    }

    pub fn bad_arguments(message: impl fmt::Display) -> Self {
        Self::new(BAD_ARGUMENTS, message)
    }
}

impl From<client::Error> for Failure {
    fn from(error: client::Error) -> Self {
        Self::new(ERROR, error)
    }
}

impl From<backup::Error> for Failure {
    fn from(error: backup::Error) -> Self {
        match error {
            backup::Error::Ambiguous(_) => Self::new(
                ERROR,
                format!("{error}\nChoose one with --history, or one chain with --chain."),
            ),
            _ => Self::new(ERROR, error),
        }
    }
}

/// Errors when writing the output.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::silent(BROKEN_PIPE);
        }
        Self::new(ERROR, error)
    }
}
