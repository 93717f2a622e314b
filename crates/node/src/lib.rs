//! One whole member, synchronous: events in, effects out (`docs/internals/architecture.md`).
//!
//! [`Node::start`] recovers a data directory or creates it. From then on [`Node::handle`] takes events, and
//! [`Node::advance`] returns what is to be done. Nothing here awaits, reads a clock, draws a random number or does I/O,
//! except for [`Node::start`], [`startup`], [`repair`], [`standby`] and [`promote`], which read and write through `storage::Disk`.

pub mod config;
pub mod effects;
pub mod event;
#[cfg(feature = "planted-faults")]
pub mod fault_injection;
pub mod repair;
pub mod standby;
pub mod startup;

mod apply_queue;
mod backend_scheduler;
mod clock;
mod consensus;
mod health;
mod health_status;
mod identity_exchange;
mod internal;
mod leadership;
mod message_filter;
mod node;
mod observer;
mod open;
mod promotion;
mod request_id;
mod requests;
mod scrub;
mod site;
mod snapshot;
mod split_watch;
mod status;
#[cfg(test)]
mod tests;
mod wal_jobs;

pub use config::{
    BackendConfig, Bootstrap, Config, Decided, InitialMember, RaftConfig, RepairConfig,
    SnapshotConfig,
};
pub use effects::{
    Answer, COMMIT_DELAY_MAX, Completion, Difference, Effects, Failure, HeldEntries, LogRead,
    LostEntries, Stop, WalJob,
};
pub use event::{
    DiskThread, Event, LeaseRequest, LeaseRequestKind, Now, PreparedState, Proposal, Token,
};
pub use health_status::{HandOver, HandOverReason, Health, HealthConfig, HealthStatus, Shedding};
pub use identity::{AutoRepair, FirstStart, Identity, Lineage, View};
pub use internal::auto_compaction::AutoCompaction;
pub use node::Node;
pub use observer::ApplyObserver;
pub use open::inspect::{
    DatabaseFindings, Findings, Inspection, LogFindings, Plan, Purpose, inspect,
};
pub use open::log::Log;
pub use open::restore::{
    Restore, RestoreError, RestoredDatabase, create_member, restore, restore_database,
};
pub use open::{StartError, Started, check_command, shell_word};
pub use promotion::promote;
pub use request_id::RequestIds;
pub use requests::proposals::Limits;
pub use site::{MemberRole, Site, ZONE_BYTES_MAX};
pub use snapshot::incoming::{IncomingSnapshot, SnapshotFormat};
pub use snapshot::prepare::prepare_snapshot;
pub use snapshot::v2_store::membership_document;
pub use split_watch::SplitWatch;
pub use status::SharedStatus;
