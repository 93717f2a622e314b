//! The failpoints of this process, and their state.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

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
    "beforeCommit",
    "beforeSendWatchResponse",
    "beforeStartDBTxn",
    "beforeWritebackBuf",
    "commitAfterPreCommitHook",
    "commitBeforePreCommitHook",
    "compactAfterCommitBatch",
    "compactAfterCommitScheduledCompact",
    "compactAfterSetFinishedCompact",
    "compactBeforeCommitBatch",
    "compactBeforeCommitScheduledCompact",
    "compactBeforeSetFinishedCompact",
    "defragBeforeCopy",
    "defragBeforeRename",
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
    }
    Ok(())
}

/// Runs the action of a failpoint, and returns whether that is `return`.
pub fn returns(name: &str) -> bool {
    if !IS_USED.load(Ordering::SeqCst) {
        return false;
    }
    assert!(NAMES.contains(&name), "the failpoint {name} is not listed");
    let action = lock().get_mut(name).and_then(Terms::next_action);
    // One write, so that no line of the log comes in between.
    let print = |what| {
        drop(std::io::stderr().write_all(format!("failpoint {what} at {name}\n").as_bytes()))
    };
    match action {
        Some(Action::Sleep(time)) => std::thread::sleep(time),
        Some(Action::Print) => print("print"),
        Some(Action::Panic) => {
            print("panic");
            #[expect(
                clippy::exit,
                reason = "a crash runs no destructor, and lets no other thread finish"
            )]
            std::process::exit(PANIC_EXIT_CODE);
        }
        Some(Action::Off | Action::Return) | None => {}
    }
    action == Some(Action::Return)
}
