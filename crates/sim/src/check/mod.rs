//! Checkers: what a member must never do, whatever the faults.
//!
//! The checker sees the entries on their way to the members' disks, the entries that they apply,
//! and their answers; it never reads a disk. The first member that applies an entry adds it to the
//! log that all have to apply, and the model computes its expected result. Revisions identify the
//! states of the store, so histories can be checked as they happen: a read at a revision must
//! return that state, and at least the highest revision that any client had seen when the read was
//! requested; a write must come after all that were acknowledged when it was requested.

mod answers;
mod durability;
mod everything;
mod lease;
mod log;
mod queues;
mod responses;
mod v2;
mod watch;

use std::fmt::Display;

pub use self::log::{Checker, ObservedEntry};
pub use self::queues::Position;
pub use self::responses::{FAILURES, Verdict, invites_repeat};
pub use self::v2::{Nodes, Wait};
pub use self::watch::{Fate, Watched};

/// A broken guarantee.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Violation(pub String);

impl Violation {
    /// Makes a violation with a description.
    pub fn new(what: impl Into<String>) -> Self {
        Self(what.into())
    }
}

/// Fails if `holds` is false.
pub(crate) fn check(holds: bool, what: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation(what())) }
}

/// Fails if two values differ.
pub(crate) fn check_equal<T: PartialEq + std::fmt::Debug>(
    what: impl Display,
    found: &T,
    expected: &T,
) -> Result<(), Violation> {
    check(found == expected, || format!("{what} is {found:?}, expected {expected:?}"))
}
