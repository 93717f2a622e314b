//! Outputs of the log.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;

use super::options::Output;
use super::rotation::RotatedFile;
use super::{Level, io_text};

const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

/// An open output.
#[derive(Debug)]
pub(super) enum Sink {
    Stderr,
    Stdout,
    File(File),
    Rotated(RotatedFile),
    Journal { socket: UnixDatagram, path: PathBuf, identifier: String },
}

impl Sink {
    /// Opens an output. The error has etcd's text.
    pub(super) fn open(output: &Output) -> Result<Self, String> {
        match output {
            Output::Stderr => Ok(Self::Stderr),
            Output::Stdout => Ok(Self::Stdout),
            Output::File(path) => {
                OpenOptions::new().append(true).create(true).open(path).map(Self::File).map_err(
                    |error| {
                        let path = path.display().to_string();
                        format!("open sink {path:?}: open {path}: {}", io_text(&error))
                    },
                )
            }
            Output::Rotated(path, rotation) => {
                Ok(Self::Rotated(RotatedFile::new(path.clone(), *rotation)))
            }
            Output::Journal => {
                let socket = UnixDatagram::unbound()
                    .and_then(|socket| socket.connect(JOURNAL_SOCKET).map(|()| socket))
                    .map_err(|error| {
                        format!(
                            "can't find journal (dial unixgram {JOURNAL_SOCKET}: connect: {})",
                            io_text(&error)
                        )
                    })?;
                Ok(Self::Journal {
                    socket,
                    path: JOURNAL_SOCKET.into(),
                    identifier: program_name(),
                })
            }
        }
    }

    /// Writes a line, including its line feed, with one write.
    pub(super) fn write(&mut self, level: Level, line: &str) -> std::io::Result<()> {
        match self {
            Self::Stderr => std::io::stderr().lock().write_all(line.as_bytes()),
            Self::Stdout => {
                let mut stdout = std::io::stdout().lock();
                stdout.write_all(line.as_bytes()).and_then(|()| stdout.flush())
            }
            Self::File(file) => file.write_all(line.as_bytes()),
            Self::Rotated(file) => file.write(line.as_bytes()),
            // Each datagram is addressed, because a restart of the journal replaces its socket. Standard error takes what
            // is too long for one; under systemd it leads to the journal, too.
            Self::Journal { socket, path, identifier } => socket
                .send_to(&datagram(level, identifier, line.trim_end()), path)
                .map(|_bytes| ())
                .or_else(|_unsent| std::io::stderr().lock().write_all(line.as_bytes())),
        }
    }
}

/// Formats an entry in the journal's native protocol, with a length before the message.
fn datagram(level: Level, identifier: &str, message: &str) -> Vec<u8> {
    let priority = match level {
        Level::Debug => 7,
        Level::Info => 6,
        Level::Warn => 4,
        Level::Error => 3,
        Level::DPanic | Level::Panic | Level::Fatal => 2,
    };
    let mut entry =
        format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER={identifier}\nMESSAGE\n").into_bytes();
    entry.extend_from_slice(&(message.len() as u64).to_le_bytes());
    entry.extend_from_slice(message.as_bytes());
    entry.push(b'\n');
    entry
}

fn program_name() -> String {
    let path = std::env::args().next().unwrap_or_default();
    path.rsplit('/').next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_reach_a_journal_that_has_replaced_its_socket() {
        let directory = tempfile::tempdir().unwrap();
        let (socket, path) = (UnixDatagram::unbound().unwrap(), directory.path().join("socket"));
        let mut sink = Sink::Journal { socket, path: path.clone(), identifier: String::new() };
        for line in ["first\n", "second\n"] {
            let (journal, mut entry) = (UnixDatagram::bind(&path).unwrap(), [0; 100]);
            journal.set_nonblocking(true).unwrap();
            sink.write(Level::Info, line).unwrap();
            let length = journal.recv(&mut entry).unwrap();
            assert!(entry[..length].ends_with(line.as_bytes()));
            std::fs::remove_file(&path).unwrap();
        }
    }

    #[test]
    fn journal_entries_carry_priority_and_length() {
        let entry = datagram(Level::Warn, "etcd", "a\nb");
        assert_eq!(entry, b"PRIORITY=4\nSYSLOG_IDENTIFIER=etcd\nMESSAGE\n\x03\0\0\0\0\0\0\0a\nb\n");
    }
}
