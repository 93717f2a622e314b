//! Revisions: positions in the history of the store.

/// A position in the history of the store: `main` counts write transactions, `sub` the changes
/// within one.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    /// The write transaction; the first one of a new store has revision 2.
    pub main: i64,
    /// The change within it, from 0.
    pub sub: i64,
}

impl Revision {
    /// Makes a revision.
    pub const fn new(main: i64, sub: i64) -> Self {
        Self { main, sub }
    }

    /// Returns the position after all changes of write transaction `main`.
    pub const fn end_of(main: i64) -> Self {
        Self { main, sub: i64::MAX }
    }

    /// Returns the next possible change within the same main revision.
    pub const fn next(self) -> Self {
        Self::new(self.main, self.sub + 1)
    }
}
