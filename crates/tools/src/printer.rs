//! Prints responses in five formats, byte for byte like etcdctl.

mod auth;
mod endpoint;
mod fields;
mod json;
mod key_value;
mod lease;
mod member;
mod table;

use std::io::{self, Write};

use serde_json::Value;

pub use text::go_values::si_bytes;

pub use auth::Auth;
pub use endpoint::Health;
pub use lease::{Revoked, TimeToLive};
pub use member::{Downgraded, LeaderMoved, MemberAdded, MemberChanged};
pub use table::{table_of, table_with};

/// An output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Plain text for terminals and shells.
    Simple,
    /// A line for each field.
    Fields,
    /// JSON on one line.
    Json,
    /// The encoded message.
    Protobuf,
    /// Tables.
    Table,
}

impl Format {
    /// Returns the format called `name`.
    pub fn named(name: &str) -> Option<Self> {
        match name {
            "simple" => Some(Self::Simple),
            "fields" => Some(Self::Fields),
            "json" => Some(Self::Json),
            "protobuf" => Some(Self::Protobuf),
            "table" => Some(Self::Table),
            _ => None,
        }
    }
}

/// Headings and rows.
pub type Table = (&'static [&'static str], Vec<Vec<String>>);

/// A response in the formats in which etcdctl prints it. The others fail with [`io::ErrorKind::Unsupported`].
pub trait Answer {
    /// Prints it as plain text. By default that is the cells of the table, separated by commas.
    fn simple(&self, to: &mut Output<'_>) -> io::Result<()> {
        let (_headings, rows) = self.table()?;
        rows.iter().try_for_each(|row| writeln!(to.out, "{}", row.join(", ")))
    }

    /// Prints a line for each field.
    fn fields(&self, _to: &mut Output<'_>) -> io::Result<()> {
        Err(unsupported("fields"))
    }

    /// Returns it as JSON, with the IDs of members in hexadecimal if `is_hex`.
    fn json(&self, is_hex: bool) -> Value;

    /// Encodes it.
    fn protobuf(&self) -> io::Result<Vec<u8>> {
        Err(unsupported("protobuf"))
    }

    /// Returns it as a table.
    fn table(&self) -> io::Result<Table> {
        Err(unsupported("table"))
    }
}

fn unsupported(format: &str) -> io::Error {
    let text = format!("{format} not supported as output format");
    io::Error::new(io::ErrorKind::Unsupported, text)
}

/// Prints responses in one format.
#[derive(Debug, Clone, Copy)]
pub struct Printer {
    /// The format.
    pub format: Format,
    /// Print bytes and ids in hexadecimal.
    pub is_hex: bool,
    /// Print values without keys, in [`Format::Simple`].
    pub values_only: bool,
}

/// The output streams, and how to write to them.
pub struct Output<'a> {
    printer: Printer,
    out: &'a mut dyn Write,
    err: &'a mut dyn Write,
}

impl std::fmt::Debug for Output<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Output")
    }
}

impl Printer {
    /// Prints a response to `out`; in plain text, what is wrong goes to `err`.
    pub fn show(
        self,
        out: &mut dyn Write,
        err: &mut dyn Write,
        answer: &(impl Answer + ?Sized),
    ) -> io::Result<()> {
        match self.format {
            Format::Simple => answer.simple(&mut Output { printer: self, out, err }),
            Format::Fields => answer.fields(&mut Output { printer: self, out, err }),
            Format::Json => json::line(out, &answer.json(self.is_hex)),
            Format::Protobuf => out.write_all(&answer.protobuf()?),
            Format::Table => {
                let (headings, rows) = answer.table()?;
                table::write(out, headings, &rows)
            }
        }
    }
}
