//! Which cluster version the leader proposes: the highest one that all members support, or the target of a downgrade.

use machine::membership::{Downgrade, Version};

/// The cluster version of this release.
pub(crate) const CURRENT: Version = Version::new(3, 7, 0);

/// The first cluster version while the releases of the other members are unknown.
const MINIMUM: Version = Version::new(3, 0, 0);

/// The releases of the other members, as of the last query. Each result is used once.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerVersions {
    /// There is no new result.
    #[default]
    Unknown,
    /// At least one member did not answer.
    Incomplete,
    /// The lowest release.
    Lowest(Version),
}

/// Returns the next cluster version after `current`, if it has to change (`peer/protocol.md` §10).
pub(super) fn next(
    current: Option<Version>,
    peers: PeerVersions,
    downgrade: &Downgrade,
) -> Option<Version> {
    let common = match peers {
        PeerVersions::Unknown => return None,
        PeerVersions::Incomplete => return current.is_none().then_some(MINIMUM),
        PeerVersions::Lowest(Version { major, minor, .. }) => {
            CURRENT.min(Version { major, minor, patch: 0 })
        }
    };
    let Some(current) = current else { return Some(common) };
    if downgrade.is_enabled {
        let target = downgrade.target_version.parse().ok()?;
        let is_above = |version: Version| version.one_minor_below() == Some(target);
        // All members have to support the version before the downgrade.
        return (is_above(current) && is_above(common)).then_some(target);
    }
    (common > current && common.major == current.major).then_some(common)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_version_rises_to_what_all_members_support() {
        let (old, new) = (Version::new(3, 5, 0), Version::new(3, 7, 0));
        let lowest = PeerVersions::Lowest;
        for (current, peers, expected) in [
            (None, PeerVersions::Unknown, None),
            (None, PeerVersions::Incomplete, Some(MINIMUM)),
            (None, lowest(Version::new(3, 5, 30)), Some(old)),
            (None, lowest(Version::new(3, 9, 1)), Some(new)),
            (Some(old), lowest(Version::new(3, 7, 1)), Some(new)),
            (Some(old), lowest(Version::new(3, 5, 33)), None),
            (Some(old), PeerVersions::Incomplete, None),
            (Some(new), lowest(Version::new(3, 6, 0)), None),
            (Some(Version::new(2, 3, 0)), lowest(new), None),
        ] {
            let decided = next(current, peers, &Downgrade::default());
            assert_eq!(decided, expected, "{current:?} {peers:?}");
        }
    }

    #[test]
    fn a_downgrade_lowers_the_cluster_version_by_one_minor() {
        let version = |minor| Version::new(3, minor, 0);
        for (target, current, lowest, expected) in [
            ("3.6.0", 7, 7, Some(6)),
            ("3.6.0", 7, 9, Some(6)),
            // Already there, and not raised again while the downgrade is enabled.
            ("3.6.0", 6, 7, None),
            ("3.6.0", 6, 6, None),
            // More than one minor version.
            ("3.5.0", 7, 7, None),
            // Some member already runs the target release.
            ("3.6.0", 7, 6, None),
            ("new", 7, 7, None),
        ] {
            let downgrade = Downgrade { target_version: target.to_owned(), is_enabled: true };
            let peers = PeerVersions::Lowest(version(lowest));
            let decided = next(Some(version(current)), peers, &downgrade);
            assert_eq!(decided, expected.map(version), "{target} {current} {lowest}");
            let unknown = next(Some(version(7)), PeerVersions::Incomplete, &downgrade);
            assert_eq!(unknown, None);
        }
    }
}
