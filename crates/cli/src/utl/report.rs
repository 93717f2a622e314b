//! Prints a result in the requested format.

use serde_json::{Map, Value};
use tools::command::Invocation;
use tools::exit::{BAD_FEATURE, Failure};
use tools::go::push;
use tools::printer::{Format, table_of};

use super::WRITE_OUT;

/// One value of a result, with its names in the three formats.
#[derive(Debug)]
pub(super) struct Column {
    pub(super) heading: &'static str,
    pub(super) field: &'static str,
    pub(super) json: &'static str,
    pub(super) value: Value,
    /// The value in the plain text format.
    pub(super) cell: String,
}

/// Returns the selected format.
pub(super) fn format(invocation: &Invocation) -> Result<Format, Failure> {
    match Format::named(invocation.values.text(&WRITE_OUT)) {
        Some(Format::Protobuf) => {
            Err(Failure::new(BAD_FEATURE, "protobuf not supported as output format"))
        }
        Some(format) => Ok(format),
        None => Err(Failure::new(BAD_FEATURE, "unsupported output format")),
    }
}

/// Prints a result.
pub(super) fn print(format: Format, columns: Vec<Column>) -> Result<(), Failure> {
    let cells = || columns.iter().map(|column| column.cell.clone()).collect::<Vec<_>>();
    let text = match format {
        Format::Simple => format!("{}\n", cells().join(", ")),
        Format::Table => {
            let headings: Vec<_> = columns.iter().map(|column| column.heading).collect();
            table_of(&headings, cells())
        }
        Format::Fields => columns.iter().fold(String::new(), |mut text, column| {
            let value =
                column.value.as_str().map_or_else(|| column.value.to_string(), str::to_owned);
            push(&mut text, format_args!("\"{}\" : {value}\n", column.field));
            text
        }),
        Format::Json | Format::Protobuf => {
            let fields = columns.into_iter().map(|column| (column.json.to_owned(), column.value));
            format!("{}\n", Value::Object(fields.collect::<Map<_, _>>()))
        }
    };
    tools::session::print(&text)
}
