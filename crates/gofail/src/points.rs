//! The failpoints of this process, and their state.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::http;
use crate::terms::{Action, Terms};

/// All are etcd's, except for `plantedStaleRead`, which tests the checkers of histories.
pub(crate) const NAMES: &[&str] = &[
    "afterCommit",
    "afterStartDBTxn",
    "afterWritebackBuf",
    "applyAfterOpenSnapshot",
    "applyBeforeOpenSnapshot",
    "beforeApplyOneConfChange",
    "beforeApplyOneEntryNormal",
    "beforeCheckpointInLeaseRenew",
    "beforeCommit",
    "beforeSendWatchResponse",
    "beforeStartDBTxn",
    "beforeWritebackBuf",
    "commitAfterPreCommitHook",
    "commitBeforePreCommitHook",
    "compactAfterAcquiredBatchTxLock",
    "compactAfterCommitBatch",
    "compactAfterCommitScheduledCompact",
    "compactAfterSetFinishedCompact",
    "compactBeforeCommitBatch",
    "compactBeforeCommitScheduledCompact",
    "compactBeforeSetFinishedCompact",
    "defragBeforeCopy",
    "defragBeforeRename",
    "defragOpenFileError",
    "defragdbFail",
    "plantedStaleRead",
    "raftAfterApplySnap",
    "raftAfterSave",
    "raftAfterSaveSnap",
    "raftAfterWALRelease",
    "raftBeforeApplySnap",
    "raftBeforeFollowerSend",
    "raftBeforeLeaderSend",
    "raftBeforeSave",
    "raftBeforeSaveSnap",
    "snapDBDirSyncError",
    "snapDBRenameBeforeDirSync",
    "walAfterSync",
    "walBeforeSync",
];

/// That of a Go program after a panic.
const PANIC_EXIT_CODE: i32 = 2;

/// The failpoints that are set.
pub(crate) type Points = BTreeMap<String, Terms>;

static POINTS: Mutex<Points> = Mutex::new(BTreeMap::new());
/// Keeps the lock out of tests that set no failpoint.
static IS_USED: AtomicBool = AtomicBool::new(false);
static IS_LISTENING: AtomicBool = AtomicBool::new(false);

/// No action begins while the result exists.
pub(crate) fn lock() -> MutexGuard<'static, Points> {
    POINTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Sets all failpoints of a list like `a=panic;b=sleep(10)`, or none.
pub(crate) fn set(points: &mut Points, list: &str) -> Result<(), String> {
    let mut parsed = Points::new();
    for setting in list.split(';').map(str::trim).filter(|setting| !setting.is_empty()) {
        let (name, terms) =
            setting.split_once('=').ok_or_else(|| format!("{setting:?} is not NAME=TERMS"))?;
        if !NAMES.contains(&name) {
            return Err(format!("the failpoint {name:?} does not exist"));
        }
        parsed.insert(name.to_owned(), Terms::parse(terms)?);
    }
    points.append(&mut parsed);
    IS_USED.store(true, Ordering::SeqCst);
    Ok(())
}

/// Sets the failpoints of `GOFAIL_FAILPOINTS`, and listens on `GOFAIL_HTTP`.
pub fn start() -> Result<(), String> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    if let Some(list) = variable("GOFAIL_FAILPOINTS") {
        set(&mut lock(), &list).map_err(|error| format!("GOFAIL_FAILPOINTS: {error}"))?;
    }
    if let Some(address) = variable("GOFAIL_HTTP") {
        http::listen(&address).map_err(|error| format!("GOFAIL_HTTP={address}: {error}"))?;
        IS_LISTENING.store(true, Ordering::Relaxed);
    }
    Ok(())
}

/// Returns whether a test controls this process through `GOFAIL_HTTP`.
pub fn is_listening() -> bool {
    IS_LISTENING.load(Ordering::Relaxed)
}

/// Returns true once after a failpoint was set, so that an idle member can go and reach it.
pub fn take_newly_set(name: &str) -> bool {
    IS_USED.load(Ordering::SeqCst)
        && lock().get_mut(name).is_some_and(|terms| std::mem::take(&mut terms.is_new))
}

/// Runs the action of a failpoint, and returns the value of a `return`.
pub(crate) fn run(name: &str, sleep: impl FnOnce(Duration)) -> Option<String> {
    if !IS_USED.load(Ordering::SeqCst) {
        return None;
    }
    assert!(NAMES.contains(&name), "the failpoint {name} is not listed");
    let action = lock().get_mut(name).and_then(Terms::next_action);
    // One write, so that no line of the log comes in between.
    let print = |what| {
        drop(std::io::stderr().write_all(format!("failpoint {what} at {name}\n").as_bytes()))
    };
    match action {
        Some(Action::Sleep(time)) => sleep(time),
        Some(Action::Return(value)) => return Some(value),
        Some(Action::Print) => print("print"),
        Some(Action::Panic) => {
            print("panic");
            #[expect(
                clippy::exit,
                reason = "a crash runs no destructor, and lets no other thread finish"
            )]
            std::process::exit(PANIC_EXIT_CODE);
        }
        Some(Action::Off) | None => {}
    }
    None
}
