//! The `grpc-timeout` header, which gRPC calls and requests to the JSON gateway may have.

use std::time::Duration;

use ::http::HeaderValue;
use rpc::api::status::{Code, Status};

/// Digits of a timeout, as the gRPC specification has it.
const DIGITS_MAX: usize = 8;

/// Parses `grpc-timeout`: up to eight digits and a unit.
pub fn parse(value: &HeaderValue) -> Result<Duration, Status> {
    let text = value.to_str().unwrap_or_default();
    let malformed = || Status::new(Code::Internal, format!("malformed grpc-timeout: {text:?}"));
    let (digits, unit) = text.split_at_checked(text.len().wrapping_sub(1)).ok_or_else(malformed)?;
    if digits.is_empty() || digits.len() > DIGITS_MAX {
        return Err(malformed());
    }
    let number: u64 = digits.parse().map_err(|_not_a_number| malformed())?;
    match unit {
        "H" => Ok(Duration::from_secs(number * 3600)),
        "M" => Ok(Duration::from_secs(number * 60)),
        "S" => Ok(Duration::from_secs(number)),
        "m" => Ok(Duration::from_millis(number)),
        "u" => Ok(Duration::from_micros(number)),
        "n" => Ok(Duration::from_nanos(number)),
        _ => Err(malformed()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeout(text: &'static str) -> Option<Duration> {
        parse(&HeaderValue::from_static(text)).ok()
    }

    #[test]
    fn timeouts_are_parsed_as_specified() {
        assert_eq!(timeout("5S"), Some(Duration::from_secs(5)));
        assert_eq!(timeout("60M"), Some(Duration::from_hours(1)));
        assert_eq!(timeout("250m"), Some(Duration::from_millis(250)));
        for malformed in ["", "S", "5", "5s", "123456789S", "-1S", "1.5S"] {
            assert_eq!(timeout(malformed), None, "{malformed}");
        }
    }
}
