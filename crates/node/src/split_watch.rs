//! Connects a running member with the rules against splits ([`identity::Running`]).
//!
//! The services compare its view with those of other members. The node stops at the next tick.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use identity::{Promotion, Reaction, Running, View};
use machine::Reader;
use parking_lot::Mutex;
use storage::datadir::DataDir;
use storage::{Disk, Fault};

use crate::SharedStatus;
use crate::standby::Stage;

/// What the start knows of a member's past, and what the member has learned since. Any thread may use it.
#[derive(Debug)]
pub struct SplitWatch {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) data_dir: DataDir,
    pub(crate) segment_bytes: u64,
    pub(crate) name: String,
    pub(crate) urls: Vec<String>,
    pub(crate) token: String,
    pub(crate) promotion: Option<Promotion>,
    /// Keeps a replica from serving until it has asked the others for a promotion.
    pub(crate) awaits_comparison: AtomicBool,
    /// The URLs at which an operator is about to add this member's successor. Its settings may have older ones.
    pub(crate) successor_urls: Mutex<Option<Vec<String>>>,
    pub(crate) reaction: OnceLock<Reaction>,
}

impl SplitWatch {
    /// Returns the promotion that has made this member's cluster.
    pub fn promotion(&self) -> Option<Promotion> {
        self.promotion
    }

    /// Checks that this member could take a copy of `database_bytes`, and lets it return after its removal in any mode of
    /// `--auto-repair`. Waits for the disk.
    pub fn expect_replacement(&self, urls: Vec<String>, database_bytes: u64) -> Result<(), Fault> {
        self.data_dir.check_room(&*self.disk, database_bytes, self.segment_bytes)?;
        *self.successor_urls.lock() = Some(urls);
        Ok(())
    }

    /// Stops or pauses the member if one of `others` gives it a reason. `own` must be newer.
    pub fn compare(&self, status: &SharedStatus, reader: &Reader, own: &View, others: &[View]) {
        // A detached replica serves nothing, and has to stay up for the command.
        let follows = status.standby().is_some_and(|it| it.stage() == Stage::Following);
        let running = Running {
            member: status.member(),
            view: own,
            name: &self.name,
            urls: &self.urls,
            token: &self.token,
            has_served: status.is_announced(),
            has_writes: has_writes(reader),
            is_following: follows && status.is_replica(),
        };
        if let Some(reaction) = running.check_all(others) {
            self.reaction.get_or_init(|| reaction);
        } else if self.reaction().is_none() && self.awaits_comparison.swap(false, Ordering::Relaxed)
        {
            status.wake_waiters();
        }
    }

    pub(crate) fn reaction(&self) -> Option<&Reaction> {
        self.reaction.get()
    }
}

/// Returns whether a client has ever written to the store.
pub(crate) fn has_writes(reader: &Reader) -> bool {
    reader.revision() > 1 || reader.live_bytes() > 0
}
