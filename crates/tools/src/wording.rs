//! Texts for people, in the commands that etcd's tools do not have.

use crate::exit::{BAD_FEATURE, Failure};
use crate::printer::{Format, si_bytes};

/// Returns whether `format` is JSON. The only other form is for people.
pub fn is_json(format: Format) -> Result<bool, Failure> {
    match format {
        Format::Json => Ok(true),
        Format::Simple | Format::Table => Ok(false),
        Format::Fields | Format::Protobuf => {
            Err(Failure::new(BAD_FEATURE, "this command has the output formats simple and json"))
        }
    }
}

/// Returns `4,120`.
pub fn grouped(number: u64) -> String {
    if number < 1000 {
        number.to_string()
    } else {
        format!("{},{:03}", grouped(number / 1000), number % 1000)
    }
}

/// Returns `1 key` or `4,120 keys`.
pub fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", grouped(number), if number == 1 { "" } else { "s" })
}

/// Returns `text` as one word of a shell's command line.
pub fn shell_word(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-:,@".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Returns `1.5 MB`.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a figure for people")]
pub fn size(bytes: f64) -> String {
    si_bytes(bytes as u64)
}

/// Returns `0.42`, `4.2` or `4,200`.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a figure for people")]
pub fn rounded(number: f64) -> String {
    match number {
        ..1.0 => format!("{number:.2}"),
        1.0..10.0 => format!("{number:.1}"),
        _ => grouped(number.round() as u64),
    }
}

pub fn milliseconds(milliseconds: f64) -> String {
    if milliseconds < 1000.0 {
        rounded(milliseconds) + " ms"
    } else {
        rounded(milliseconds / 1000.0) + " s"
    }
}

/// Returns a time in UTC, in a form that `--to-time` and `--since` take.
pub fn time(unix_ms: i64) -> String {
    jiff::Timestamp::from_second(unix_ms / 1000).unwrap_or_default().to_string()
}

/// Aligns rows below their headings, to the right if a heading begins with `>`.
pub fn columns<const N: usize>(
    headings: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let titles = headings.map(|heading| heading.trim_start_matches('>').to_owned());
    let rows: Vec<[String; N]> = [titles].into_iter().chain(rows).collect();
    let widths: [usize; N] = std::array::from_fn(|column| {
        rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default()
    });
    let line = |row: &[String; N]| {
        let cells = row.iter().zip(widths).zip(headings).map(|((cell, width), heading)| {
            let padding = " ".repeat(width - cell.chars().count());
            if heading.starts_with('>') { padding + cell } else { format!("{cell}{padding}") }
        });
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned() + "\n"
    };
    rows.iter().map(line).collect()
}
