//! Turns the bytes of a file into text: UTF-8, or UTF-16 with a byte order mark.

use std::io::Read;

use encoding_rs::UTF_8;
use encoding_rs_io::DecodeReaderBytesBuilder;

/// Returns the text of a whole file, or `None` if the file is in another encoding.
pub fn decode(bytes: &[u8]) -> Option<String> {
    let (text, _encoding, has_errors) = UTF_8.decode(bytes);
    (!has_errors).then(|| text.into_owned())
}

/// Returns a file as a stream of UTF-8. Invalid UTF-8 passes, so that the caller can name its line,
/// or skip it in a comment.
pub fn stream(file: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(file)
}

/// Drops the end of the line and the blank lines that editors and `echo` add to a password.
pub fn without_blank_end(text: &str) -> &str {
    let blank_from = text.trim_end().len();
    let line_end = text[blank_from..].find(['\r', '\n']);
    line_end.map_or(text, |end| &text[..blank_from + end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_keeps_the_spaces_of_its_own_line() {
        assert_eq!(without_blank_end(" a b \r\n  \n"), " a b ");
        assert_eq!(without_blank_end("a\nb\n"), "a\nb");
        assert_eq!(without_blank_end("a "), "a ");
    }
}
