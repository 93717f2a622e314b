//! A replica as a standby: how complete its data is, and its stage in a promotion (`docs/decisions/0022-sites.md`).
//!
//! [`Standby`] is the state of one replica. [`plan`] decides what an operator's command asks of which replica next.
//! [`crate::promote`] changes the files.

pub mod plan;
pub(crate) mod record;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
pub use proto::quoratepb::standby_record::Stage;
use proto::quoratepb::{PromotionPlan, StandbyRecord};
use storage::{Disk, Fault};

use crate::Now;

/// Why a replica does not take a step.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The caller can try again.
    #[error("the replica is writing its state; try again")]
    Busy,
    /// Two commands run at the same time, or the plan was canceled.
    #[error("the replica has another plan; see `quorate ctl standby status`")]
    OtherPlan,
    /// It is too late to cancel.
    #[error("the promotion of this replica has begun, and cannot be undone")]
    Promoted,
    /// The disk failed.
    #[error(transparent)]
    Fault(#[from] Fault),
}

/// The state of a replica, for any thread. A stage is visible only when it is durable.
#[derive(Debug)]
pub struct Standby {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    record: Mutex<StandbyRecord>,
    /// The time of the record's confirmation by the process's clock, which cannot jump.
    confirmed_at: Mutex<Now>,
    /// Allows one writer of the file, without a lock that a hung disk would hold.
    is_saving: AtomicBool,
}

impl Standby {
    pub(crate) fn new(disk: Arc<dyn Disk>, path: PathBuf, record: StandbyRecord, now: Now) -> Self {
        Self {
            disk,
            path,
            record: record.into(),
            confirmed_at: now.into(),
            is_saving: false.into(),
        }
    }

    /// Returns the current record.
    pub fn record(&self) -> StandbyRecord {
        self.record.lock().clone()
    }

    /// Returns the stage.
    pub fn stage(&self) -> Stage {
        self.record.lock().stage()
    }

    /// Returns the age of the last confirmation, or of the process if there was none.
    pub fn lag(&self, now: Now) -> Duration {
        now.since(*self.confirmed_at.lock())
    }

    /// Notes that the durable log up to `index` has every write that was acknowledged before `asked`, which was `unix_ms`.
    pub fn confirm(&self, index: u64, asked: Now, unix_ms: u64) {
        *self.confirmed_at.lock() = asked;
        let mut record = self.record.lock();
        (record.confirmed_index, record.confirmed_ms) = (index, unix_ms);
    }

    /// Makes the last confirmation durable. Like the steps below, it waits for the disk.
    pub fn save(&self) -> Result<(), Error> {
        self.change(|_record| Ok(()))
    }

    /// Stores `plan`. The node ignores the old cluster from then on.
    pub fn detach(&self, plan: &PromotionPlan) -> Result<(), Error> {
        self.change(|record| match (record.stage(), record.plan.as_ref() == Some(plan)) {
            (Stage::Following, false) => {
                record.set_stage(Stage::Detached);
                record.plan = Some(plan.clone());
                Ok(())
            }
            // A late request must not bring back a plan that was canceled.
            (Stage::Following, true) | (_, false) => Err(Error::OtherPlan),
            (_, true) => Ok(()),
        })
    }

    /// Orders the promotion. The node stops, and the next start carries it out.
    pub fn order(&self, plan: &PromotionPlan) -> Result<(), Error> {
        self.change(|record| {
            if record.stage() == Stage::Following || record.plan.as_ref() != Some(plan) {
                return Err(Error::OtherPlan);
            }
            record.set_stage(record.stage().max(Stage::Ordered));
            Ok(())
        })
    }

    /// Gives up `plan` for good, unless its promotion was ordered.
    pub fn cancel(&self, plan: &PromotionPlan) -> Result<(), Error> {
        self.change(|record| match record.stage() {
            Stage::Ordered | Stage::Promoted => Err(Error::Promoted),
            Stage::Detached if record.plan.as_ref() != Some(plan) => Err(Error::OtherPlan),
            Stage::Detached | Stage::Following => {
                record.set_stage(Stage::Following);
                record.plan = Some(plan.clone());
                Ok(())
            }
        })
    }

    fn change(
        &self,
        edit: impl FnOnce(&mut StandbyRecord) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if self.is_saving.swap(true, Ordering::Acquire) {
            return Err(Error::Busy);
        }
        let mut edited = self.record();
        let saved =
            edit(&mut edited).and_then(|()| Ok(record::save(&*self.disk, &self.path, &edited)?));
        if saved.is_ok() {
            let mut record = self.record.lock();
            (record.stage, record.plan) = (edited.stage, edited.plan);
        }
        self.is_saving.store(false, Ordering::Release);
        saved
    }
}

#[cfg(test)]
mod tests {
    use storage::mem::MemDisk;

    use super::*;

    #[test]
    fn a_plan_is_either_canceled_or_ordered() {
        let standby = Standby::new(
            Arc::new(MemDisk::new()),
            "/standby".into(),
            StandbyRecord::default(),
            Now::default(),
        );
        let [first, second] =
            [1, 2].map(|cluster_id| PromotionPlan { cluster_id, ..Default::default() });
        standby.order(&first).unwrap_err();
        standby.detach(&first).unwrap();
        standby.detach(&second).unwrap_err();
        standby.cancel(&first).unwrap();
        standby.detach(&first).unwrap_err();
        standby.order(&first).unwrap_err();
        standby.detach(&second).unwrap();
        standby.order(&second).unwrap();
        standby.cancel(&second).unwrap_err();
        assert_eq!(record::load(&*standby.disk, &standby.path).unwrap().stage(), Stage::Ordered);
    }
}
