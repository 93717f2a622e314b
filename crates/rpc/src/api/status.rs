//! gRPC status: a code and a text. Clients compare the text, so both are part of the interface.

use std::borrow::Cow;
use std::fmt;

macro_rules! codes {
    ($($(#[$doc:meta])* $code:ident = $number:literal, $name:literal;)+) => {
        /// The canonical gRPC codes; the discriminants are the wire numbers.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum Code { $($(#[$doc])* $code = $number,)+ }

        impl Code {
            /// All codes in wire order.
            pub const ALL: [Self; 17] = [$(Self::$code,)+];

            /// The number on the wire.
            pub const fn number(self) -> u8 {
                self as u8
            }

            /// The number as the `grpc-status` trailer carries it.
            pub const fn digits(self) -> &'static str {
                match self { $(Self::$code => stringify!($number),)+ }
            }

            /// The name that grpc-go prints and that the `grpc_code` metric label carries.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$code => $name,)+ }
            }
        }
    };
}

codes! {
    /// Success.
    Ok = 0, "OK";
    /// The caller has canceled the call.
    Canceled = 1, "Canceled";
    /// No other code fits.
    Unknown = 2, "Unknown";
    /// The request can never be granted as it is.
    InvalidArgument = 3, "InvalidArgument";
    /// The caller's deadline has passed.
    DeadlineExceeded = 4, "DeadlineExceeded";
    /// Something that the request names does not exist.
    NotFound = 5, "NotFound";
    /// What the request would create exists.
    AlreadyExists = 6, "AlreadyExists";
    /// The caller may not do this.
    PermissionDenied = 7, "PermissionDenied";
    /// A limit is reached.
    ResourceExhausted = 8, "ResourceExhausted";
    /// The state does not allow it.
    FailedPrecondition = 9, "FailedPrecondition";
    /// A conflict.
    Aborted = 10, "Aborted";
    /// Outside what exists now.
    OutOfRange = 11, "OutOfRange";
    /// The server does not offer this.
    Unimplemented = 12, "Unimplemented";
    /// The protocol was violated.
    Internal = 13, "Internal";
    /// Not now; try again.
    Unavailable = 14, "Unavailable";
    /// Data is damaged.
    DataLoss = 15, "DataLoss";
    /// No valid credentials.
    Unauthenticated = 16, "Unauthenticated";
}

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// The code.
    pub code: Code,
    /// The text, UTF-8; percent-encoded only on the wire.
    pub message: Cow<'static, str>,
    /// Whether the port also sends a GOAWAY, so that the client's balancer chooses a member again.
    pub asks_goaway: bool,
}

impl Status {
    /// Creates a status.
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Self { code, message: message.into(), asks_goaway: false }
    }

    /// Creates a status with a fixed text.
    pub const fn fixed(code: Code, message: &'static str) -> Self {
        Self { code, message: Cow::Borrowed(message), asks_goaway: false }
    }

    /// Returns the same status, with a GOAWAY.
    pub fn with_goaway(self) -> Self {
        Self { asks_goaway: true, ..self }
    }

    /// Returns the text as the `grpc-message` trailer carries it: bytes outside printable ASCII, and `%`, are
    /// percent-encoded (gRPC over HTTP/2 specification).
    pub fn encoded_message(&self) -> Cow<'_, str> {
        let plain = |byte: u8| (b' '..=b'~').contains(&byte) && byte != b'%';
        if self.message.bytes().all(plain) {
            return Cow::Borrowed(&self.message);
        }
        let mut encoded = String::with_capacity(self.message.len() + 16);
        for byte in self.message.bytes() {
            if plain(byte) {
                encoded.push(char::from(byte));
            } else {
                encoded.push('%');
                for digit in [byte >> 4, byte & 15] {
                    encoded.push(char::from(b"0123456789ABCDEF"[usize::from(digit)]));
                }
            }
        }
        Cow::Owned(encoded)
    }
}

impl fmt::Display for Status {
    /// Writes the status as grpc-go does. The reasons of canceled watches have this form.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rpc error: code = {} desc = {}", self.code.name(), self.message)
    }
}

impl std::error::Error for Status {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_digits_and_order_agree() {
        for (number, code) in Code::ALL.into_iter().enumerate() {
            assert_eq!(usize::from(code.number()), number);
            assert_eq!(code.digits(), number.to_string());
        }
    }

    #[test]
    fn messages_are_percent_encoded_outside_printable_ascii() {
        let status = Status::fixed(Code::Unknown, "a%b\n\u{e9}");
        assert_eq!(status.encoded_message(), "a%25b%0A%C3%A9");
        assert_eq!(Status::fixed(Code::Unknown, "plain text").encoded_message(), "plain text");
    }
}
