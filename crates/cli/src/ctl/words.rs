//! Splits the lines of a transaction or of an interactive watch into words.

use tools::exit::{Failure, INVALID_INPUT};
use tools::go;

/// Splits `line` at white space; `"…"` with escapes and `'…'` without are one word each.
///
/// Like etcdctl, skips a quote without a closing one.
pub(super) fn split(line: &[u8]) -> Result<Vec<Vec<u8>>, Failure> {
    let mut words = Vec::new();
    let mut rest = line;
    while let Some(first) = rest.first() {
        let length = match first {
            b'"' => double_quoted(rest),
            b'\'' => rest[1..].iter().position(|byte| byte == first).map(|end| end + 2),
            _ if first.is_ascii_whitespace() => None,
            _ => Some(rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len())),
        };
        let Some(length) = length else {
            rest = &rest[1..];
            continue;
        };
        let (word, behind) = rest.split_at(length);
        words.push(match first {
            b'"' => {
                let wrong = || Failure::new(INVALID_INPUT, "invalid syntax");
                go::unquote(word).ok_or_else(wrong)?.0
            }
            b'\'' => word[1..word.len() - 1].to_vec(),
            _ => word.to_vec(),
        });
        rest = behind;
    }
    Ok(words)
}

/// Returns the length of the quoted word at the beginning, if its closing quote is there.
fn double_quoted(text: &[u8]) -> Option<usize> {
    let mut is_escaped = false;
    for (index, byte) in text.iter().enumerate().skip(1) {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => return Some(index + 1),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(line: &str, words: &[&str]) {
        let split = split(line.as_bytes()).unwrap();
        let split: Vec<_> = split.iter().map(|word| String::from_utf8_lossy(word)).collect();
        assert_eq!(split, words, "{line}");
    }

    #[test]
    fn words_quotes_and_escapes() {
        check(r#"put key "a \"b\"\n" --x=1"#, &["put", "key", "a \"b\"\n", "--x=1"]);
        check("get 'a b' c'd e'", &["get", "a b", "c'd", "e'"]);
        check("  a\tb ", &["a", "b"]);
        check(r#"a "b"#, &["a", "b"]);
        check("", &[]);
    }

    #[test]
    fn unknown_escapes_are_invalid_input() {
        assert_eq!(split(br#"put a "\q""#).unwrap_err().code, INVALID_INPUT);
    }
}
