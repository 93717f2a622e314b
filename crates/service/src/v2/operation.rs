//! What clients ask for.

use bytes::Bytes;

use super::error::{Error, ErrorCode};
use super::node::{Action, Node};
use super::path::Path;
use super::tree::Tree;

/// What a client wants to change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The node; the directory of the new node for [`Operation::Append`].
    pub path: Path,
    /// What is done with it.
    pub operation: Operation,
    /// Seconds until the node expires; `None` for a permanent node.
    pub ttl: Option<u64>,
}

/// What is done with a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Creates a node, or replaces a file.
    Set(Content),
    /// Creates a node.
    Create(Content),
    /// Creates a node in a directory, with a name that comes after all former ones.
    Append(Content),
    /// Changes a file, or the TTL of a directory.
    Update(Bytes),
    /// Changes the TTL, and not the value. No watcher is notified.
    Refresh {
        /// What a file is compared with.
        expected: Expected,
        /// Whether it counts as an update, which is possible for directories, too.
        is_update: bool,
    },
    /// Changes a file if it is as expected.
    CompareAndSwap(Expected, Bytes),
    /// Deletes a node.
    Delete {
        /// Whether it may be a directory.
        is_directory: bool,
        /// Whether the directory may have nodes.
        is_recursive: bool,
    },
    /// Deletes a file if it is as expected.
    CompareAndDelete(Expected),
}

impl Operation {
    /// Returns the lengths of the value to write and of the one to compare with.
    pub(super) fn value_lengths(&self) -> [usize; 2] {
        let (written, expected) = match self {
            Self::Set(content) | Self::Create(content) | Self::Append(content) => match content {
                Content::File(value) => (Some(value), None),
                Content::Directory => (None, None),
            },
            Self::Update(value) => (Some(value), None),
            Self::CompareAndSwap(expected, value) => (Some(value), expected.value.as_ref()),
            Self::Refresh { expected, .. } | Self::CompareAndDelete(expected) => {
                (None, expected.value.as_ref())
            }
            Self::Delete { .. } => (None, None),
        };
        [written, expected].map(|value| value.map_or(0, Bytes::len))
    }

    /// What a client asks for.
    pub(super) const fn action(&self) -> Action {
        match self {
            Self::Set(_) => Action::Set,
            Self::Create(_) | Self::Append(_) => Action::Create,
            Self::Update(_) | Self::Refresh { .. } => Action::Update,
            Self::CompareAndSwap(..) => Action::CompareAndSwap,
            Self::Delete { .. } => Action::Delete,
            Self::CompareAndDelete(_) => Action::CompareAndDelete,
        }
    }
}

/// What a new node is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// A file with this value.
    File(Bytes),
    /// An empty directory.
    Directory,
}

/// What a file is compared with.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Expected {
    /// Its value, if that is compared.
    pub value: Option<Bytes>,
    /// The index of its last change, or 0.
    pub index: i64,
}

impl Expected {
    /// Refuses another file.
    pub(super) fn check(&self, tree: &Tree, node: &Node) -> Result<(), Error> {
        let value = node.value.as_ref().filter(|value| Some(*value) != self.value.as_ref());
        let value = value.zip(self.value.as_ref()).map(|(is, expected)| {
            format!("[{} != {}]", String::from_utf8_lossy(expected), String::from_utf8_lossy(is))
        });
        let index = (self.index != 0 && self.index != node.modified_index)
            .then(|| format!("[{} != {}]", self.index, node.modified_index));
        let causes: Vec<String> = value.into_iter().chain(index).collect();
        if causes.is_empty() {
            return Ok(());
        }
        Err(tree.error(ErrorCode::CompareFailed, causes.join(" ")))
    }
}
