//! Nodes and events, and how they are stored.

use std::time::Duration;

use bytes::Bytes;
use machine::Record;
use machine::mvcc::record;
use prost::Message;
use proto::mvccpb::KeyValue;
use rpc::api::errors::not_of_v2;
use rpc::api::status::{Code, Status};

use super::memory::{size_at_worst, size_with_json};
use super::path::{Area, Path};

/// What a node takes beside its path and value: its fields, and those in JSON.
const NODE_BYTES: usize = 256;

/// A file or directory as a client sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// Where it is.
    pub path: Path,
    /// A file's value; `None` for a directory, and for the node of an event that has deleted it.
    pub value: Option<Bytes>,
    /// Whether it is a directory.
    pub is_directory: bool,
    /// When it ends, since 1970; `None` for a permanent node.
    pub expiration: Option<Duration>,
    /// The index of its last change.
    pub modified_index: i64,
    /// The index at which it was created.
    pub created_index: i64,
}

/// A change, or the answer to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// What was done.
    pub action: Action,
    /// The node afterwards.
    pub node: Node,
    /// The node before.
    pub previous: Option<Node>,
    /// When it happened, since 1970. Known only for a write with a TTL.
    pub time: Option<Duration>,
}

impl Event {
    /// Returns the most that it takes in memory, with its text.
    pub(super) fn room(&self) -> usize {
        self.node.room() + self.previous.as_ref().map_or(0, Node::room)
    }

    /// Whether a node was created that did not exist before.
    pub fn is_creation(&self) -> bool {
        self.action == Action::Create || (self.action == Action::Set && self.previous.is_none())
    }
}

/// What is done with a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Action {
    /// It is read. Stored for directories that were made for a node below them: that is no event.
    Get = 0,
    /// It is created or replaced.
    Set = 1,
    /// It is created.
    Create = 2,
    /// It is changed.
    Update = 3,
    /// It is changed if it was as expected.
    CompareAndSwap = 4,
    /// It is deleted.
    Delete = 5,
    /// It is deleted if it was as expected.
    CompareAndDelete = 6,
    /// It has reached its expiration.
    Expire = 7,
}

impl Action {
    /// The action in responses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Set => "set",
            Self::Create => "create",
            Self::Update => "update",
            Self::CompareAndSwap => "compareAndSwap",
            Self::Delete => "delete",
            Self::CompareAndDelete => "compareAndDelete",
            Self::Expire => "expire",
        }
    }
}

/// The value of a node's key. An index of 0 is the revision of the key.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Stored {
    /// The value of a file; the path of a deleted node.
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) value: Bytes,
    #[prost(enumeration = "Action", tag = "2")]
    pub(super) action: i32,
    #[prost(int64, tag = "3")]
    pub(super) created: i64,
    #[prost(int64, tag = "4")]
    pub(super) modified: i64,
    /// In nanoseconds since 1970.
    #[prost(uint64, tag = "5")]
    pub(super) expiration: u64,
    /// Whether only the TTL has changed: no watcher is notified.
    #[prost(bool, tag = "6")]
    pub(super) is_refresh: bool,
    /// Seconds from the write to `expiration`.
    #[prost(uint64, tag = "7")]
    pub(super) ttl: u64,
}

impl Stored {
    pub(super) fn decode_from(record: &KeyValue) -> Result<Self, Status> {
        Self::decode(record.value.clone()).map_err(|_error| not_of_v2(&record.key))
    }

    /// When it was written, if it has a TTL.
    pub(super) fn time(&self) -> Option<Duration> {
        let expiration = Duration::from_nanos(self.expiration);
        (self.ttl > 0).then(|| expiration.saturating_sub(Duration::from_secs(self.ttl)))
    }

    /// The node that this is at `path`, last written at `revision`.
    pub(super) fn node(&self, path: Path, is_directory: bool, revision: i64) -> Node {
        let index = |stored: i64| if stored == 0 { revision } else { stored };
        Node {
            path,
            value: (!is_directory).then(|| self.value.clone()),
            is_directory,
            expiration: (self.expiration > 0).then(|| Duration::from_nanos(self.expiration)),
            modified_index: index(self.modified),
            created_index: index(self.created),
        }
    }
}

impl Node {
    /// The root, which is not stored.
    pub(super) fn root() -> Self {
        Self {
            path: Path::default(),
            value: None,
            is_directory: true,
            expiration: None,
            modified_index: 0,
            created_index: 0,
        }
    }

    /// Returns the most that it takes in memory, with its text.
    pub(super) fn room(&self) -> usize {
        NODE_BYTES
            + size_with_json(self.path.as_str().as_bytes())
            + size_with_json(self.value.as_deref().unwrap_or_default())
    }

    /// Like [`Self::room`], for a node that is alone in its response. It is faster, and may be higher.
    pub(super) fn room_alone(&self) -> usize {
        match self.value.as_deref().and_then(size_at_worst) {
            Some(bytes) => NODE_BYTES + size_with_json(self.path.as_str().as_bytes()) + bytes,
            None => self.room(),
        }
    }

    /// Decodes the record of a node's key.
    pub(super) fn decode(record: &KeyValue) -> Result<Self, Status> {
        Self::of_fields(&record.key, record.value.clone(), record.mod_revision)
    }

    /// Like [`Self::decode`], for a record as the store has it.
    pub(super) fn of_record(record: &Record) -> Result<Self, Status> {
        let fields = record::KeyValue::decode(record).ok_or_else(|| not_of_v2(b""))?;
        Self::of_fields(fields.key, record.slice_ref(fields.value), fields.mod_revision)
    }

    fn of_fields(key: &[u8], value: Bytes, revision: i64) -> Result<Self, Status> {
        let (path, is_directory) = Area::Nodes.path_of(key).ok_or_else(|| not_of_v2(key))?;
        let stored = Stored::decode(value).map_err(|_error| not_of_v2(key))?;
        Ok(stored.node(path, is_directory, revision))
    }

    /// The node of an event that has deleted this one at `index`.
    pub(super) fn deleted_at(&self, index: i64) -> Self {
        Self { value: None, expiration: None, modified_index: index, ..self.clone() }
    }
}

/// A client of v3 has deleted the key of a directory, and not those of the nodes in it.
pub(super) fn missing_directory(path: &Path) -> Status {
    Status::new(
        Code::DataLoss,
        format!("a client of v3 has deleted the directory {path}, but not its nodes"),
    )
}
