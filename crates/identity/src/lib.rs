//! Decides which cluster a member belongs to (`docs/decisions/0025-cluster-identity.md`).
//!
//! Everything here is a pure function of plain values. The crate `node` reads the files, and
//! carries out the results. The tests in `search/` run these functions on all short sequences of
//! an operator's steps.
//!
//! | rule | code |
//! |---|---|
//! | 1. Identity is recorded and sent | [`admit`], [`believes_removal`], [`common_history`] |
//! | 2. One test of a claim, before and after the start | [`Local::is_claimed_by`] |
//! | 3. An order beats a cluster that has not seen it | [`Local::overrules`] |
//! | 4. Only proof stores a verdict | [`Running::check`] |
//! | 5. Uncertainty changes no data and no membership | [`Reaction::Pause`], [`notes_claim`] |
//! | 6. Lost entries are checked again | [`recheck`] |
//! | 7. A process that has run never bootstraps | [`after_stop`], [`awaits_restart`] |
//!
//! At a start, [`Survey::evaluate`] reduces the answers of the peers to one fact, and [`decide()`]
//! chooses the next step.

pub mod planted;

mod claim;
mod decide;
mod lost_entries;
mod messages;
mod reason;
#[cfg(test)]
mod search;
mod settings;
mod split;
mod stop;
mod survey;
mod view;

pub use claim::Local;
pub use decide::{Decision, Facts, Files, Force, Peers, decide, notes_claim, voids_note};
pub use lost_entries::{CatchUp, Recheck, recheck};
pub use messages::{Admission, Receiver, Sender, admit, believes_removal, common_history};
pub use reason::{Reason, Remedy};
pub use settings::{AutoRepair, FirstStart, Identity, Settings};
pub use split::{LeftBehind, Reaction, Running, Split};
pub use stop::{AfterStop, StopCause, Stopped, after_stop, awaits_restart};
pub use survey::{Forcing, Outcome, Stored, Survey};
pub use view::{
    Answers, Lineage, LogEnd, LogStatus, Profile, Promotion, ShortLog, Surveyed, Unstarted, View,
};
