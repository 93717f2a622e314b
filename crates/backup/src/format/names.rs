//! The names of chains and files. They say enough to plan a restore without reading a file.
//!
//! Numbers have fixed widths, so that a listing is in order. Only the spelling that we write is accepted.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use jiff::Timestamp;

/// The directories of a chain. The first are by [`Kind`].
pub(crate) const DIRECTORIES: [&str; 3] = ["snapshots", "changes", NOTES];
pub(crate) const NOTES: &str = "notes";
/// An empty file beside the chains: a member with a key has used the location.
pub(crate) const ENCRYPTED: &str = ".quorate-encrypted";

/// Milliseconds since 1970. Printed as RFC 3339 in UTC.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(pub i64);

impl Time {
    /// Reads the system's clock.
    pub fn now() -> Self {
        Self(Timestamp::now().as_millisecond())
    }

    /// Returns the time that is `duration` earlier.
    pub fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)))
    }

    /// Returns the time that is `duration` later.
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)))
    }

    fn timestamp(self) -> Timestamp {
        Timestamp::from_millisecond(self.0).unwrap_or_default()
    }

    /// Without colons, which some file systems refuse.
    pub(super) fn in_name(self) -> impl fmt::Display {
        self.timestamp().strftime("%Y%m%dT%H%M%S%.3fZ")
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        Some(Self(text.parse::<Timestamp>().ok()?.as_millisecond()))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}", self.timestamp())
    }
}

/// The name of a chain's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainName {
    /// When the chain began.
    pub started: Time,
    /// The id of the cluster.
    pub cluster: u64,
    /// The id of the member that wrote it.
    pub member: u64,
    /// Its lower half is the checksum of the member's cluster token. Up to 0.11.0, that was random too.
    pub(crate) random: u64,
}

impl ChainName {
    pub(crate) fn new(started: Time, cluster: u64, member: u64, token: &str) -> Self {
        let random = u64::from_be_bytes(super::random()) << 32 | checksum(token);
        Self { started, cluster, member, random }
    }

    /// Returns whether its member had this `--initial-cluster-token`.
    pub fn has_token(&self, token: &str) -> bool {
        self.random & u64::from(u32::MAX) == checksum(token)
    }

    pub(crate) fn path(&self, file: &impl fmt::Display) -> String {
        format!("{self}/{file}")
    }

    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let started = Time::parse(fields.next()?)?;
        let mut hex = || u64::from_str_radix(fields.next()?, 16).ok();
        let name = Self { started, cluster: hex()?, member: hex()?, random: hex()? };
        (name.to_string() == text).then_some(name)
    }
}

fn checksum(token: &str) -> u64 {
    crc32c::crc32c(token.as_bytes()).into()
}

impl fmt::Display for ChainName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { started, cluster, member, random } = self;
        write!(f, "{}-{cluster:016x}-{member:016x}-{random:016x}", started.in_name())
    }
}

impl FromStr for ChainName {
    type Err = String;

    fn from_str(s: &str) -> Result<Self, String> {
        // A shell completes the name of a directory with a slash.
        Self::parse(s.trim_end_matches('/')).ok_or_else(|| {
            format!("{s:?} is not the name of a chain; `quorate utl backup list` shows them")
        })
    }
}

/// What a batch contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The whole state before the changes of the same sequence number.
    Snapshot,
    /// Whole commits.
    Changes,
}

/// A snapshot, or the changes of one interval. It is stored in one or more files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchName {
    pub(crate) kind: Kind,
    pub(crate) sequence: u64,
    /// The revision after it.
    pub(crate) revision: i64,
    /// The applied index after it; 0 in a name of format 1.
    pub(crate) index: u64,
    /// Counts from 1, and grows with each step of the member's clock; 0 in a name of format 1.
    pub(crate) era: u32,
    /// When a snapshot was opened. For changes, the last confirmation, or else the beginning of the era.
    pub(crate) time: Time,
    /// Whether the chain up to here has all writes before `time`.
    pub(crate) is_confirmed: bool,
}

/// Orders the states of one history. The index orders changes of leases and users, which keep the revision.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) revision: i64,
    pub(crate) index: u64,
}

/// An era and a time in it. Unlike a time, it never goes back in a chain.
pub(crate) type Moment = (u32, Time);

impl BatchName {
    pub(crate) fn position(&self) -> Position {
        Position { revision: self.revision, index: self.index }
    }

    pub(crate) fn moment(&self) -> Moment {
        (self.era, self.time)
    }
}

/// The path of a file below its chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileName {
    pub(crate) batch: BatchName,
    pub(crate) part: u32,
    /// Parts are uploaded in order, so a batch without its last one was never finished.
    pub(crate) is_last: bool,
}

impl FileName {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let fields: Vec<&str> = text.trim_end_matches("-last").split(['/', '-']).collect();
        let [directory, sequence, revision, time, ref added @ .., part] = fields[..] else {
            return None;
        };
        let [index, era] = added.try_into().unwrap_or(["0", "u0"]);
        let batch = BatchName {
            kind: if directory == DIRECTORIES[0] { Kind::Snapshot } else { Kind::Changes },
            sequence: sequence.parse().ok().filter(|_| sequence.len() == 12)?,
            revision: revision.parse().ok()?,
            index: index.parse().ok()?,
            era: era.get(1..)?.parse().ok()?,
            time: Time::parse(time)?,
            is_confirmed: era.starts_with('c'),
        };
        let name = Self { batch, part: part.parse().ok()?, is_last: text.ends_with("-last") };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BatchName { kind, sequence, revision, index, era, time, is_confirmed } = self.batch;
        write!(
            f,
            "{}/{sequence:012}-{revision:019}-{}",
            DIRECTORIES[kind as usize],
            time.in_name()
        )?;
        if era > 0 {
            write!(f, "-{index}-{}{era}", if is_confirmed { 'c' } else { 'u' })?;
        }
        write!(f, "-{:06}{}", self.part, if self.is_last { "-last" } else { "" })
    }
}
