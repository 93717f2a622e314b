//! Texts for people, in the commands that etcd's tools do not have.

use crate::exit::{BAD_FEATURE, Failure};
use crate::printer::Format;

/// Returns whether `format` is JSON. The only other form is for people.
pub(crate) fn is_json(format: Format) -> Result<bool, Failure> {
    match format {
        Format::Json => Ok(true),
        Format::Simple | Format::Table => Ok(false),
        Format::Fields | Format::Protobuf => {
            Err(Failure::new(BAD_FEATURE, "this command has the output formats simple and json"))
        }
    }
}

/// Returns `4,120`.
pub(crate) fn grouped(number: u64) -> String {
    if number < 1000 {
        number.to_string()
    } else {
        format!("{},{:03}", grouped(number / 1000), number % 1000)
    }
}

/// Returns `1 key` or `4,120 keys`.
pub(crate) fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", grouped(number), if number == 1 { "" } else { "s" })
}

/// Returns `text` as one word of a shell's command line.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-:,@".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
