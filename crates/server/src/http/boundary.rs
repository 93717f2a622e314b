//! Finds the end of the first JSON document in a stream. Scans each byte once, because a client may send a large
//! document in small pieces.

/// The progress of the scan.
#[derive(Debug, Default)]
pub(super) struct Boundary {
    /// Bytes scanned.
    position: usize,
    /// Open brackets and braces.
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Boundary {
    /// Returns the length of the first document in `buffer`, including leading whitespace, if it is complete. `buffer`
    /// must begin with the data of the previous call.
    ///
    /// Anything but an object or array ends immediately. It is not a valid message, and decoding reports that.
    pub(super) fn find(&mut self, buffer: &[u8]) -> Option<usize> {
        while let Some(&byte) = buffer.get(self.position) {
            self.position += 1;
            if self.ends_with(byte) {
                return Some(self.position);
            }
        }
        None
    }

    fn ends_with(&mut self, byte: u8) -> bool {
        if self.is_escaped {
            self.is_escaped = false;
            return false;
        }
        match byte {
            b'\\' if self.is_in_string => self.is_escaped = true,
            b'"' if self.depth > 0 => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => {}
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' if self.depth > 1 => self.depth -= 1,
            // Whitespace is allowed between documents; anything else ends the document here and is left to the decoder.
            _ => {
                return self.depth == 0 && !byte.is_ascii_whitespace()
                    || matches!(byte, b'}' | b']');
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn documents(mut text: &str) -> Vec<&str> {
        let mut found = Vec::new();
        while let Some(len) = Boundary::default().find(text.as_bytes()) {
            let (document, rest) = text.split_at(len);
            found.push(document);
            text = rest;
        }
        found
    }

    #[test]
    fn documents_end_with_their_last_brace() {
        assert_eq!(documents("{} {\"a\":[{}]}\n{"), ["{}", " {\"a\":[{}]}"]);
        assert_eq!(documents(r#"{"a":"}\"}\\"}{"#), [r#"{"a":"}\"}\\"}"#]);
        assert_eq!(documents("[1,[2]]"), ["[1,[2]]"]);
    }

    #[test]
    fn invalid_documents_end_immediately() {
        assert_eq!(documents("17"), ["1", "7"]);
        assert_eq!(documents("}"), ["}"]);
        assert_eq!(documents(" \"text\"").first(), Some(&" \""));
        assert_eq!(documents(" \n\t"), [] as [&str; 0]);
    }

    #[test]
    fn pieces_make_no_difference() {
        let text = br#" {"key":"a\"b","more":{"x":[1,2]}}{}"#;
        let mut boundary = Boundary::default();
        let found = (0..=text.len()).find_map(|len| boundary.find(&text[..len]));
        assert_eq!(found, Some(text.len() - 2));
    }
}
