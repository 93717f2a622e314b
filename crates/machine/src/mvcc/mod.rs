//! The multi-version key-value store.
//!
//! The key index, in memory, maps keys to their revisions. Records are stored by revision: the
//! newest ones in the write-behind tail, the others in the engine. `store` writes, `view` reads at
//! one revision, `compact` removes history, [`hash`] compares members.

pub(crate) mod cache;
pub(crate) mod compact;
pub(crate) mod event;
pub mod hash;
pub(crate) mod heartbeat;
pub(crate) mod history;
pub(crate) mod key_index;
pub(crate) mod ledger;
pub(crate) mod outline;
pub mod pager;
pub mod range;
pub mod record;
pub(crate) mod recount;
pub(crate) mod retention;
pub(crate) mod shared;
pub(crate) mod store;
pub(crate) mod tail;
pub mod txn;
pub(crate) mod usage;
pub(crate) mod view;
