//! Errors of the v2 API: a number, its text, and what it is about.

use rpc::api::status::Status;
use rpc::budget::{Budget, FREE_BYTES, Reservation};

use crate::v2_users::Refusal;

/// What one byte can take in JSON.
const ESCAPED_BYTES_MAX: usize = 6;

/// Why a request fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// What is wrong.
    pub code: ErrorCode,
    /// What it is about, such as a path.
    pub cause: String,
    /// The store's index at that time; 0 if the request itself is wrong.
    pub index: i64,
}

impl Error {
    /// An error of the request itself.
    pub fn of_request(code: ErrorCode, cause: impl Into<String>) -> Self {
        Self { code, cause: cause.into(), index: 0 }
    }

    /// Reserves memory for a long cause and its JSON: that of a failed comparison quotes a value. Cuts it off if there is none.
    pub fn hold(&mut self, budget: &Budget) -> Option<Reservation> {
        let len = self.cause.len();
        let room = |len| (1 + ESCAPED_BYTES_MAX) * len;
        if room(len) <= FREE_BYTES {
            return None;
        }
        let held = budget.try_reserve(room(len) + FREE_BYTES);
        if held.is_none() {
            self.cause =
                self.cause[..self.cause.floor_char_boundary(FREE_BYTES / room(1))].to_owned();
        }
        held
    }
}

/// Clients repeat a request that gets error 300, so their own mistakes get another one.
impl From<Status> for Error {
    fn from(status: Status) -> Self {
        let Refusal { http_status, message } = status.into();
        let code = match http_status {
            400 => ErrorCode::InvalidForm,
            401 => ErrorCode::Unauthorized,
            _ => ErrorCode::RaftInternal,
        };
        Self::of_request(code, message)
    }
}

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $http:literal, $text:literal;)+) => {
        /// The numbers that clients know. etcd declares more, and never sends them.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u16)]
        pub enum ErrorCode { $($(#[$doc])* $name = $number,)+ }

        impl ErrorCode {
            /// The HTTP status of a response with this error.
            pub const fn http_status(self) -> u16 {
                match self { $(Self::$name => $http,)+ }
            }

            /// etcd's text.
            pub const fn message(self) -> &'static str {
                match self { $(Self::$name => $text,)+ }
            }
        }
    };
}

codes! {
    /// No such node.
    KeyNotFound = 100, 404, "Key not found";
    /// The node's value or index is another one.
    CompareFailed = 101, 412, "Compare failed";
    /// The node is a directory.
    NotAFile = 102, 403, "Not a file";
    /// A file is where the path needs a directory.
    NotADirectory = 104, 400, "Not a directory";
    /// The node to be created exists.
    KeyExists = 105, 412, "Key already exists";
    /// The root cannot be changed.
    RootReadOnly = 107, 400, "Root is read only";
    /// The directory to be deleted has nodes.
    DirectoryNotEmpty = 108, 403, "Directory not empty";
    /// The caller may not do this.
    Unauthorized = 110, 401, "The request requires user authentication";
    /// An empty value to compare with.
    PreviousValueRequired = 201, 400, "PrevValue is Required in POST form";
    /// A TTL that is no number.
    InvalidTtl = 202, 400, "The given TTL in POST form is not a number";
    /// An index that is no number.
    InvalidIndex = 203, 400, "The given index in POST form is not a number";
    /// A parameter with an invalid value.
    InvalidField = 209, 400, "Invalid field";
    /// A form or path that cannot be read.
    InvalidForm = 210, 400, "Invalid POST form";
    /// A refresh changes no value.
    ValueOnRefresh = 211, 400, "Value provided on refresh";
    /// A refresh needs a TTL.
    TtlRequiredOnRefresh = 212, 400, "A TTL must be provided on refresh";
    /// The member could not carry out the request.
    RaftInternal = 300, 500, "Raft Internal Error";
    /// The events that a watcher asks for are no longer known.
    EventIndexCleared = 401, 400, "The event in requested index is outdated and cleared";
}
