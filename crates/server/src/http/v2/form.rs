//! Parameters of a request, from its query and from its body, as Go reads them.

use std::borrow::Cow;

use http::HeaderMap;
use http::header::CONTENT_TYPE;

/// As in current releases of Go.
const PARAMETERS_MAX: usize = 10_000;

/// A form cannot be read. The text is Go's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum FormError {
    #[error("invalid URL escape {0:?}")]
    Escape(String),
    #[error("invalid semicolon separator in query")]
    Semicolon,
    #[error("number of URL query parameters exceeded limit")]
    TooMany,
}

/// The parameters in the order in which they count: the first one of a name is used.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Form<'a>(Vec<(Cow<'a, str>, Cow<'a, str>)>);

impl<'a> Form<'a> {
    /// Reads the parameters of a body and of a query.
    pub(super) fn parse(body: &'a str, query: &'a str) -> Result<Self, FormError> {
        let mut parameters = Vec::new();
        for pair in body.split('&').chain(query.split('&')).filter(|pair| !pair.is_empty()) {
            if pair.contains(';') {
                return Err(FormError::Semicolon);
            }
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            parameters.push((unescape_parameter(name)?, unescape_parameter(value)?));
            if parameters.len() > PARAMETERS_MAX {
                return Err(FormError::TooMany);
            }
        }
        Ok(Self(parameters))
    }

    /// Returns a parameter, if it is given.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| &**value)
    }
}

/// Whether a body has parameters.
pub(super) fn is_form(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    content_type.is_some_and(|value| {
        let (media_type, _) = value.split_once(';').unwrap_or((value, ""));
        media_type.trim().eq_ignore_ascii_case("application/x-www-form-urlencoded")
    })
}

/// In parameters, unlike in paths, `+` stands for a space.
fn unescape_parameter(text: &str) -> Result<Cow<'_, str>, FormError> {
    if text.contains('+') {
        return Ok(unescape(&text.replace('+', " "))?.into_owned().into());
    }
    unescape(text)
}

/// Replaces `%xx` by the byte that it stands for. What is not UTF-8 afterwards cannot be shown in JSON, and is replaced.
pub(super) fn unescape(text: &str) -> Result<Cow<'_, str>, FormError> {
    for (at, _) in text.match_indices('%') {
        let escape = &text.as_bytes()[at..text.len().min(at + 3)];
        if escape.len() < 3 || !escape[1..].iter().all(u8::is_ascii_hexdigit) {
            return Err(FormError::Escape(String::from_utf8_lossy(escape).into_owned()));
        }
    }
    Ok(percent_encoding::percent_decode_str(text).decode_utf8_lossy())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_body_comes_first() {
        let form = Form::parse("value=a+b%2Bc&dir", "value=other&ttl=5").expect("a valid form");
        assert_eq!(form.get("value"), Some("a b+c"));
        assert_eq!(
            (form.get("dir"), form.get("ttl"), form.get("wait")),
            (Some(""), Some("5"), None)
        );
    }

    #[test]
    fn errors_have_the_texts_of_go() {
        let text = |body| Form::parse(body, "").expect_err("a mistake").to_string();
        assert_eq!(text("value=%zz1"), r#"invalid URL escape "%zz""#);
        assert_eq!(text("value=1%2"), r#"invalid URL escape "%2""#);
        assert_eq!(text("a=1;b=2"), "invalid semicolon separator in query");
        let many = "a&".repeat(PARAMETERS_MAX + 1);
        assert_eq!(text(&many), "number of URL query parameters exceeded limit");
    }
}
