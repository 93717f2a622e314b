//! The members of the cluster, its version, and downgrades.
//!
//! A change arrives as a conf change entry. [`Membership::check`] compares it with the current
//! membership, with the same result on all members (given equal `learners_max`). Only an accepted
//! change is passed to consensus and applied.

mod ids;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use crate::Refusal;
#[cfg(feature = "planted-faults")]
use crate::fault_hooks::{Planted, is_planted};
pub use ids::{
    added_member_id, cluster_id, initial_member_id, is_self_promoting, self_promoting_id,
};

/// A member.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Member {
    /// Never 0, and never reused in the cluster.
    pub id: u64,
    /// Its URLs for other members.
    pub peer_urls: Vec<String>,
    /// Whether it has no vote.
    pub is_learner: bool,
    /// Its name; empty until the member has published it.
    pub name: String,
    /// Its URLs for clients; empty until the member has published them.
    pub client_urls: Vec<String>,
}

impl Member {
    /// Returns whether it has published itself through the log.
    pub fn has_started(&self) -> bool {
        !self.client_urls.is_empty()
    }
}

/// The state of a downgrade.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Downgrade {
    /// The target version, `X.Y.0`; empty when disabled.
    pub target_version: String,
    /// Whether a downgrade is in progress.
    pub is_enabled: bool,
}

/// A release.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// First number.
    pub major: u64,
    /// Second number.
    pub minor: u64,
    /// Third number.
    pub patch: u64,
}

impl Version {
    /// Makes a version.
    pub const fn new(major: u64, minor: u64, patch: u64) -> Self {
        Self { major, minor, patch }
    }

    /// Parses exactly `X.Y.Z`, the only form that members propose. An etcd member panics when it
    /// applies a version with an invalid suffix, or with a number beyond 63 bits.
    pub fn parse_strict(text: &str) -> Result<Self, BadVersion> {
        let version: Self = text.parse()?;
        let largest = version.major.max(version.minor).max(version.patch);
        if version.to_string() != text || i64::try_from(largest).is_err() {
            return Err(BadVersion);
        }
        Ok(version)
    }

    /// Returns the minor release before this one, to which a downgrade is possible.
    pub fn one_minor_below(self) -> Option<Self> {
        self.minor.checked_sub(1).map(|minor| Self { minor, patch: 0, ..self })
    }

    /// Returns major and minor number.
    pub const fn series(self) -> (u64, u64) {
        (self.major, self.minor)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// The text is not a version of the form `X.Y.Z`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a version of the form X.Y.Z")]
pub struct BadVersion;

impl FromStr for Version {
    type Err = BadVersion;

    /// Parses `X.Y.Z`; a pre-release or build suffix is ignored.
    fn from_str(text: &str) -> Result<Self, BadVersion> {
        let core = text.split(['-', '+']).next().unwrap_or_default();
        let mut parts = core.split('.').map(|part| part.parse::<u64>().ok());
        let mut next = || parts.next().flatten().ok_or(BadVersion);
        let version = Self::new(next()?, next()?, next()?);
        if parts.next().is_some() { Err(BadVersion) } else { Ok(version) }
    }
}

/// A change of the membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    /// A new member or learner.
    Add(Member),
    /// A learner becomes a voter.
    Promote(u64),
    /// A member leaves. Its id is never reused.
    Remove(u64),
    /// A member gets other peer URLs.
    Update {
        /// Its id.
        id: u64,
        /// The new URLs.
        peer_urls: Vec<String>,
    },
}

/// The result of checking a conf change entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The backend already contains its effect: only consensus has to apply it again.
    AlreadyApplied,
    /// It has no effect; consensus gets an empty change.
    Refused(Refusal),
    /// It takes effect.
    Accepted(MembershipChange),
}

/// The membership as of the last applied entry.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Membership {
    members: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
    /// The version that all members support; `None` until the first leader has set it.
    pub cluster_version: Option<Version>,
    /// The state of a downgrade.
    pub downgrade: Downgrade,
}

impl Membership {
    /// Makes the membership of a new cluster.
    pub fn of(members: impl IntoIterator<Item = Member>) -> Self {
        let members = members.into_iter().map(|member| (member.id, member)).collect();
        Self { members, ..Self::default() }
    }

    /// Returns it with these former members.
    pub fn with_removed(self, removed: impl IntoIterator<Item = u64>) -> Self {
        Self { removed: removed.into_iter().collect(), ..self }
    }

    /// Returns whether `id` is or was a member.
    pub fn knows(&self, id: u64) -> bool {
        self.members.contains_key(&id) || self.is_removed(id)
    }

    /// Returns the members by ascending id.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.values()
    }

    /// Returns a member.
    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.get(&id)
    }

    /// Returns the member that has one of `peer_urls`.
    pub fn member_at(&self, peer_urls: &[String]) -> Option<&Member> {
        self.members().find(|member| member.peer_urls.iter().any(|url| peer_urls.contains(url)))
    }

    /// Returns whether `id` is a former member.
    pub fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// Returns the ids of former members, ascending.
    pub fn removed(&self) -> impl ExactSizeIterator<Item = u64> {
        self.removed.iter().copied()
    }

    /// Checks whether a change is possible.
    pub fn check(&self, change: &MembershipChange, learners_max: usize) -> Result<(), Refusal> {
        let id = change.id();
        if self.removed.contains(&id) {
            return Err(Refusal::MemberIdRemoved);
        }
        match change {
            MembershipChange::Add(member) => self.check_add(member, learners_max),
            MembershipChange::Promote(id) => match self.members.get(id) {
                None => Err(Refusal::MemberIdNotFound),
                Some(member) if !member.is_learner => Err(Refusal::MemberNotLearner),
                Some(_) => Ok(()),
            },
            MembershipChange::Remove(id) => match self.members.get(id) {
                None => Err(Refusal::MemberIdNotFound),
                // Raft cannot work without voters. The API refuses this, too, but two concurrent
                // removals may both pass that check. etcd accepts them.
                Some(_) if self.is_last_voter(*id) => Err(Refusal::LastVoter),
                Some(_) => Ok(()),
            },
            MembershipChange::Update { id, peer_urls } => {
                if !self.members.contains_key(id) {
                    return Err(Refusal::MemberIdNotFound);
                }
                self.check_urls(peer_urls, Some(*id))
            }
        }
    }

    /// Returns whether `id` is a member with a vote.
    pub fn is_voter(&self, id: u64) -> bool {
        self.member(id).is_some_and(|member| !member.is_learner)
    }

    /// Returns whether `id` is the only voter.
    pub fn is_last_voter(&self, id: u64) -> bool {
        #[cfg(feature = "planted-faults")]
        if is_planted(Planted::LastVoterRemoved) {
            return false;
        }
        let mut voters = self.members.values().filter(|member| !member.is_learner);
        voters.next().is_some_and(|voter| voter.id == id) && voters.next().is_none()
    }

    fn check_add(&self, member: &Member, learners_max: usize) -> Result<(), Refusal> {
        if self.members.contains_key(&member.id) {
            return Err(Refusal::MemberIdExists);
        }
        self.check_urls(&member.peer_urls, None)?;
        let learners = self.members.values().filter(|member| member.is_learner).count();
        if member.is_learner && learners >= learners_max {
            return Err(Refusal::TooManyLearners);
        }
        Ok(())
    }

    fn check_urls(&self, urls: &[String], except: Option<u64>) -> Result<(), Refusal> {
        let is_used = self
            .members
            .values()
            .filter(|member| Some(member.id) != except)
            .any(|member| member.peer_urls.iter().any(|url| urls.contains(url)));
        if is_used { Err(Refusal::PeerUrlExists) } else { Ok(()) }
    }

    /// Applies a change that [`Membership::check`] accepted; returns the changed member, or `None`
    /// if it was removed.
    pub(crate) fn apply(&mut self, change: MembershipChange) -> Option<&Member> {
        match change {
            MembershipChange::Add(member) => {
                let id = member.id;
                self.members.insert(id, member);
                self.members.get(&id)
            }
            MembershipChange::Promote(id) => {
                let member = self.members.get_mut(&id)?;
                member.is_learner = false;
                Some(member)
            }
            MembershipChange::Remove(id) => {
                self.members.remove(&id);
                self.removed.insert(id);
                None
            }
            MembershipChange::Update { id, peer_urls } => {
                let member = self.members.get_mut(&id)?;
                member.peer_urls = peer_urls;
                Some(member)
            }
        }
    }

    /// Sets what a member has published about itself; `None` if it is unknown.
    pub(crate) fn set_attributes(
        &mut self,
        id: u64,
        name: String,
        client_urls: Vec<String>,
    ) -> Option<&Member> {
        let member = self.members.get_mut(&id)?;
        member.name = name;
        member.client_urls = client_urls;
        Some(member)
    }

    /// Returns whether the cluster has agreed on `version` or a later one.
    pub(crate) fn is_at_least(&self, version: Version) -> bool {
        self.cluster_version.is_some_and(|current| current >= version)
    }
}

impl MembershipChange {
    /// Returns the id of the member that changes.
    pub fn id(&self) -> u64 {
        match self {
            Self::Add(member) => member.id,
            Self::Promote(id) | Self::Remove(id) | Self::Update { id, .. } => *id,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_parse_as_in_the_log() {
        assert_eq!("3.7.0".parse(), Ok(Version::new(3, 7, 0)));
        assert_eq!("3.7.1-rc.0".parse(), Ok(Version::new(3, 7, 1)));
        for bad in ["", "3", "3.7", "3.7.x", "3.7.0.1", "not_decided"] {
            assert_eq!(bad.parse::<Version>(), Err(BadVersion), "{bad}");
        }
        assert!(Version::new(3, 10, 0) > Version::new(3, 9, 9));
    }
}
