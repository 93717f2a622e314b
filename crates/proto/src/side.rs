//! Which cluster a member belongs to, and which timeline of it.
//!
//! After a split or a restore, one address can lead to either side. A client that sends
//! [`HEADER`] gets the member's side in the response, and a member of another side refuses the
//! call.

use std::fmt;

/// The name of the metadata in requests and responses.
pub const HEADER: &str = "quorate-side";

/// A part that is 0 is not known, and contradicts nothing. etcd has no timeline.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Side {
    /// The cluster's ID.
    pub cluster: u64,
    /// The checksum of the data that the timeline began with.
    pub origin: u64,
    /// The checksum of its first request.
    pub first_request: u64,
    /// The last `--force-new-cluster`, which changes no other part; 1 if there was none.
    pub force: u64,
}

impl Side {
    /// Reads the value of [`HEADER`].
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-').map(|part| u64::from_str_radix(part, 16).ok());
        Some(Self {
            cluster: parts.next()??,
            origin: parts.next()??,
            first_request: parts.next()??,
            force: parts.next()??,
        })
    }

    /// Returns whether the two are known to differ.
    pub fn contradicts(self, other: Self) -> bool {
        let differ = |ours, theirs| ours != 0 && theirs != 0 && ours != theirs;
        differ(self.cluster, other.cluster)
            || differ(self.origin, other.origin)
            || differ(self.first_request, other.first_request)
            || differ(self.force, other.force)
    }

    /// Takes the parts that are not known from `other`.
    pub fn or(self, other: Self) -> Self {
        let or = |ours, theirs| if ours == 0 { theirs } else { ours };
        Self {
            cluster: or(self.cluster, other.cluster),
            origin: or(self.origin, other.origin),
            first_request: or(self.first_request, other.first_request),
            force: or(self.force, other.force),
        }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, origin, first_request, force } = self;
        write!(f, "{cluster:x}-{origin:x}-{first_request:x}-{force:x}")
    }
}

/// The text of the refusal, whose code is `FailedPrecondition`.
pub const OTHER_SIDE: &str = "the member belongs to another cluster or timeline than the one that \
    answered first; check the endpoints with `quorate ctl doctor`, and start the command again";
