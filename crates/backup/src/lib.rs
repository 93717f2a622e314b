//! Continuous backup: a member copies its commits to a store, and any revision can be rebuilt from there.
//!
//! A *chain* is an unbroken run of commits of one process, with snapshots in between. [`ship`] writes chains, a
//! [`Catalog`] groups them into histories, and a [`Backup`] reads them. Files are never changed, and members do not coordinate.
//! The format is in `docs/formats/backup.md`, the reasons are in `docs/decisions/0016-backup.md`.

mod catalog;
mod error;
pub mod format;
mod restore;
pub mod ship;
mod store;

#[cfg(test)]
mod tests;

pub use catalog::chain::{Chain, Point, Restorable};
pub use catalog::expiry::Expired;
pub use catalog::history::History;
pub use catalog::window::{Expectation, Finding, Window};
pub use catalog::{BUMP_STEP, Catalog};
pub use error::Error;
pub use format::keys::Keys;
pub use format::names::{ChainName, Time};
pub use format::notes::{HistoryId, Parent};
pub use restore::choice::{Scope, Target};
pub use restore::log::{LogEntry, LogQuery};
pub use restore::verify::{Verdict, Verified};
pub use restore::{Backup, Progress, Rebuilt};
pub use store::location::{Environment, Location};
pub use store::{Store, is_in_library};
