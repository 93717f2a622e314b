//! The replicated state of a member: how log entries change it, and how it is read.
//!
//! [`Machine`] is the write side, owned by one thread: [`Machine::apply`] takes committed entries
//! in order. [`Reader`] is the shared read side. Nothing here knows raft, clocks or status codes;
//! the only other input is the backend's disk.

mod alarm;
mod apply;
mod auth;
mod backend_job;
mod changed_keys;
mod checkpoint;
mod command;
mod commit;
mod committed;
mod database;
mod fault;
mod import;
mod label;
mod machine;
mod marks;
mod nesting;
mod options;
mod origin;
mod outcome;
mod proposed;
mod reader;
mod recover;
mod recovery_pipeline;
mod replay;
mod request_kind;
mod revision;
mod rewrite;
mod slice;
mod snapshot;
mod stats;
mod unread_reply;
mod wire;

#[cfg(feature = "planted-faults")]
pub mod fault_hooks;
pub mod lease;
pub mod membership;
pub mod mvcc;
pub mod quota;
pub mod rules;
pub mod salvage;
pub mod schema;
pub mod watch;

#[cfg(test)]
mod tests;

pub use apply::{AppliedEntry, Progress};
pub use auth::password::{
    PASSWORD_BYTES_MAX, TooLong, check_new_password, encode_hash, hash_password, verify_password,
};
pub use auth::{
    Access, Auth, GrantEffect, Proof, ROOT, RolesHash, SetupStep, Status as AuthStatus,
    is_same_secret, token_index,
};
pub use backend_job::{
    BackendDone, BackendJob, CompactStep, CountStep, Defragmentation, JobKind, NewBase, Scrub,
    Stepped,
};
pub use changed_keys::changes_a_key_twice;
pub use command::empty_revocation::{EmptyRevocation, UsedLeases, empty_revocation};
pub use command::{Author, granted_lease, legacy_path, request_id, revokes_lease};
pub use commit::Commit;
pub use committed::Committed;
pub use database::Database;
pub use fault::{EntryFault, Fault, ReadError};
pub use import::{CopyImport, Imported, begin_history, import, raise_revision, set_members};
pub use label::{EntrySum, History, Label};
pub use machine::Machine;
pub use marks::{MarkSet, Marks};
pub use mvcc::hash::{BackendHashing, KeyValueHash, KeyValueHashing};
pub use mvcc::ledger::FullPrefix;
pub use mvcc::pager::{Bookmark, Collected, Page, Prunes, RangePager};
pub use mvcc::range::Room;
pub use mvcc::retention::Pin;
pub use mvcc::txn::is_read_only;
pub use mvcc::usage::{KeyUsage, UsageWalk};
pub use nesting::{TXN_LEVELS_MAX, TxnBounds, TxnDecodeError, decode_client_txn, decode_txn};
pub use options::{ETCD_VERSION, Options};
pub use outcome::{AuthRefusal, Outcome, RangeReply, Record, Refusal, Reply, TxnReply};
pub use reader::{Reader, Sizes};
pub use recovery_pipeline::{Changes, Pipeline, Sink, sequential};
pub use replay::replay_membership;
pub use request_kind::RequestKind;
pub use revision::Revision;
pub use rewrite::Rewrite;
pub use slice::Slice;
pub use snapshot::{Image, ImageError, Snapshot};
pub use stats::Stats;
pub use unread_reply::{ReadFor, UnreadReply};
pub use watch::{Event, EventBatch};
