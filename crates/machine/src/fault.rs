//! Errors: faults, which stop a member, and failed reads.

use crate::Refusal;

/// A fault of this member: it cannot apply entries any more.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Fault {
    /// The disk failed, or data on it is damaged.
    #[error(transparent)]
    Storage(#[from] storage::Fault),
    /// This release cannot apply an entry. Skipping it would make members diverge without notice.
    #[error("log entry {index} cannot be applied: {reason}")]
    Entry {
        /// The entry's index.
        index: u64,
        /// What is wrong with it.
        #[source]
        reason: EntryFault,
    },
    /// The backend contains invalid data.
    #[error("backend bucket {bucket:?} is damaged: {what}; {}", storage::remedy::DATABASE)]
    Backend {
        /// The bucket's name.
        bucket: &'static str,
        /// What is wrong.
        what: String,
    },
}

impl Fault {
    /// Returns whether the fault is in the data, and not in the access to it.
    pub fn is_about_content(&self) -> bool {
        match self {
            Self::Storage(fault) => fault.is_about_content(),
            Self::Entry { .. } | Self::Backend { .. } => true,
        }
    }
}

/// What is wrong with a log entry, and what the operator can do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EntryFault {
    /// It cannot be decoded as the type of request that it names.
    #[error("{request} does not decode; remove this member and add a new one in its place")]
    Undecodable {
        /// The name of the type.
        request: &'static str,
        /// The error of the decoder.
        source: prost::DecodeError,
    },
    /// The request is of a type that this release does not know.
    #[error("its request (field {field}) is unknown; upgrade this member to the cluster's release")]
    UnknownRequest {
        /// The field number of the payload; 0 when there is none.
        field: u64,
    },
    /// A transaction that members of etcd apply differently, or cannot apply. Refused only where it
    /// is proposed.
    #[error("its transaction changes a key twice")]
    KeyTwice,
    /// A request without an id.
    #[error("its request has no id; remove this member and add a new one in its place")]
    NoRequestId,
    /// A legacy entry other than the two that are supported.
    #[error(
        "legacy request {method} {path} is not supported; take a snapshot with its writer first"
    )]
    Legacy {
        /// Its method.
        method: String,
        /// Its path.
        path: String,
    },
    /// An invalid cluster version, or one above this release.
    #[error(
        "cluster_version_set {version:?} is invalid or newer than this release; upgrade this member"
    )]
    ClusterVersion {
        /// The version.
        version: String,
    },
    /// Attributes of a member that never existed. Refused where they are proposed; without effect
    /// in the log.
    #[error("member {id:x} is unknown")]
    UnknownMember {
        /// Its id.
        id: u64,
    },
    /// A request that would stop every member that is an etcd. Refused where it is proposed.
    #[error("{request} would stop every etcd of the cluster: {reason}")]
    Harmful {
        /// The name of the type.
        request: &'static str,
        /// What those members cannot process.
        reason: &'static str,
    },
    /// The context of a conf change is not a member.
    #[error("its conf change context does not decode")]
    ConfChangeContext,
    /// A conf change of a kind that etcd does not propose.
    #[error("its conf change type {0} is unknown")]
    ConfChangeType(i32),
    /// A conf change that removes the last voter. It is refused when it is applied; a member that
    /// is an etcd panics.
    #[error("it removes the last voting member")]
    LastVoter,
    /// It is not the successor of the last applied entry.
    #[error("it does not follow the applied entry {applied}")]
    OutOfOrder {
        /// The applied index.
        applied: u64,
    },
}

impl EntryFault {
    /// Makes the fault of a conf change that cannot be decoded.
    pub fn no_conf_change(source: prost::DecodeError) -> Self {
        Self::Undecodable { request: "conf_change", source }
    }
}

/// Why a read failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadError {
    /// The request is refused.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The disk failed, or data on it is damaged.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The caller's [`crate::Room`] does not allow the memory that the answer needs.
    #[error("there is no room for the answer")]
    NoRoom,
}

impl From<storage::Fault> for ReadError {
    fn from(fault: storage::Fault) -> Self {
        Self::Fault(fault.into())
    }
}
