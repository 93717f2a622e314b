//! What a request below `/v2/keys` asks for.

use bytes::Bytes;
use http::Method;
use service::v2::{Change, Content, Error, ErrorCode, Expected, Operation, Path};

use super::form::Form;

/// The longest TTL, as for leases.
const TTL_MAX: u64 = 9_000_000_000;

/// A request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Request {
    Get { path: Path, is_linearizable: bool },
    Watch { path: Path, is_stream: bool, from: i64 },
    Change { change: Change, has_nodes: bool },
}

impl Request {
    /// Reads a request. The order of the checks decides which mistake is reported.
    pub(super) fn new(method: &Method, path: Path, form: &Form<'_>) -> Result<Self, Error> {
        let previous_index = index(form, "prevIndex")?;
        let from = index(form, "waitIndex")?;
        let is_recursive = flag(form, "recursive")?;
        flag(form, "sorted")?;
        let waits = flag(form, "wait")?;
        let is_directory = flag(form, "dir")?;
        let is_linearizable = flag(form, "quorum")?;
        let is_stream = flag(form, "stream")?;
        if waits && *method != Method::GET {
            return Err(invalid(r#""wait" can only be used with GET requests"#));
        }
        let previous_value = form.get("prevValue");
        if previous_value == Some("") {
            let cause = r#""prevValue" cannot be empty"#;
            return Err(Error::of_request(ErrorCode::PreviousValueRequired, cause));
        }
        let has_nodes = !flag(form, "noValueOnSuccess")? || *method == Method::DELETE;
        let ttl = ttl(form)?;
        let previous_exists = match form.get("prevExist") {
            None => None,
            Some(text) => {
                Some(parse_bool(text).ok_or_else(|| invalid("invalid value for prevExist"))?)
            }
        };
        let is_refresh = flag(form, "refresh")?;
        if is_refresh && form.get("value").is_some_and(|value| !value.is_empty()) {
            let cause = "A value was provided on a refresh";
            return Err(Error::of_request(ErrorCode::ValueOnRefresh, cause));
        }
        if is_refresh && ttl.is_none() {
            return Err(Error::of_request(ErrorCode::TtlRequiredOnRefresh, "No TTL value set"));
        }
        let value = Bytes::from(form.get("value").unwrap_or_default().to_owned());
        let content = if is_directory { Content::Directory } else { Content::File(value.clone()) };
        let expected = Expected {
            value: previous_value.map(|value| value.to_owned().into()),
            index: previous_index,
        };
        let compares = expected != Expected::default();
        let operation = match (method, previous_exists) {
            (&Method::PUT, Some(false)) => Operation::Create(content),
            (&Method::PUT, _) if is_refresh => {
                Operation::Refresh { expected, is_update: previous_exists.is_some() }
            }
            (&Method::PUT, _) if compares => Operation::CompareAndSwap(expected, value),
            (&Method::PUT, Some(true)) => Operation::Update(value),
            (&Method::PUT, None) => Operation::Set(content),
            (&Method::POST, _) => Operation::Append(content),
            (&Method::DELETE, _) if compares => Operation::CompareAndDelete(expected),
            (&Method::DELETE, _) => Operation::Delete { is_directory, is_recursive },
            _ if waits => return Ok(Self::Watch { path, is_stream, from }),
            _ => return Ok(Self::Get { path, is_linearizable }),
        };
        // A deletion has no TTL.
        let ttl = ttl.filter(|_| *method != Method::DELETE);
        Ok(Self::Change { change: Change { path, operation, ttl }, has_nodes })
    }
}

fn invalid(cause: impl Into<String>) -> Error {
    Error::of_request(ErrorCode::InvalidField, cause)
}

fn index(form: &Form<'_>, name: &str) -> Result<i64, Error> {
    let Some(text) = form.get(name) else { return Ok(0) };
    let number = parse_number(text).ok_or_else(|| {
        Error::of_request(ErrorCode::InvalidIndex, format!(r#"invalid value for "{name}""#))
    })?;
    // No index is larger.
    Ok(i64::try_from(number).unwrap_or(i64::MAX))
}

fn ttl(form: &Form<'_>) -> Result<Option<u64>, Error> {
    let Some(text) = form.get("ttl").filter(|text| !text.is_empty()) else { return Ok(None) };
    let ttl = parse_number(text).filter(|ttl| *ttl <= TTL_MAX);
    let error = || Error::of_request(ErrorCode::InvalidTtl, r#"invalid value for "ttl""#);
    ttl.map(Some).ok_or_else(error)
}

/// Reads a parameter that is true or false.
pub(super) fn flag(form: &Form<'_>, name: &str) -> Result<bool, Error> {
    let Some(text) = form.get(name) else { return Ok(false) };
    parse_bool(text).ok_or_else(|| invalid(format!(r#"invalid value for "{name}""#)))
}

fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Some(false),
        _ => None,
    }
}

/// Unlike Rust, Go accepts no sign.
fn parse_number(text: &str) -> Option<u64> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(method: &Method, body: &str) -> Result<Request, Error> {
        let form = Form::parse(body, "").expect("a valid form");
        Request::new(method, Path::new("/a").expect("a valid path"), &form)
    }

    fn operation(method: &Method, body: &str) -> Operation {
        match parse(method, body) {
            Ok(Request::Change { change, .. }) => change.operation,
            other => panic!("{other:?} is no change"),
        }
    }

    #[test]
    fn parameters_choose_the_operation_of_a_put() {
        let file = Content::File("v".into());
        let with_index = Expected { value: None, index: 7 };
        for (form, expected) in [
            ("value=v", Operation::Set(file.clone())),
            ("value=v&prevExist=false&prevIndex=7", Operation::Create(file)),
            ("value=v&prevExist=true", Operation::Update("v".into())),
            (
                "value=v&prevExist=true&prevIndex=7",
                Operation::CompareAndSwap(with_index.clone(), "v".into()),
            ),
            ("value=v&prevIndex=7", Operation::CompareAndSwap(with_index.clone(), "v".into())),
            (
                "prevExist=true&refresh=true&ttl=5&prevIndex=7",
                Operation::Refresh { expected: with_index, is_update: true },
            ),
            ("dir=true", Operation::Set(Content::Directory)),
        ] {
            assert_eq!(operation(&Method::PUT, form), expected, "{form}");
        }
    }

    #[test]
    fn mistakes_are_reported_by_number_and_cause() {
        for (form, code, cause) in [
            ("prevIndex=x&dir=x", ErrorCode::InvalidIndex, r#"invalid value for "prevIndex""#),
            ("ttl=+5", ErrorCode::InvalidTtl, r#"invalid value for "ttl""#),
            ("ttl=9000000001", ErrorCode::InvalidTtl, r#"invalid value for "ttl""#),
            ("dir=yes", ErrorCode::InvalidField, r#"invalid value for "dir""#),
            ("wait=true", ErrorCode::InvalidField, r#""wait" can only be used with GET requests"#),
            ("prevValue=", ErrorCode::PreviousValueRequired, r#""prevValue" cannot be empty"#),
            ("refresh=true", ErrorCode::TtlRequiredOnRefresh, "No TTL value set"),
        ] {
            let error = parse(&Method::PUT, form).expect_err(form);
            assert_eq!((error.code, &*error.cause), (code, cause), "{form}");
        }
    }
}
