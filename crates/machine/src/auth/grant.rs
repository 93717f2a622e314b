//! What a grant does to the permissions of a role (`docs/internals/mixed.md`).

use proto::authpb::Permission;
use proto::authpb::permission::Type;

use super::{is_for, order};

/// Grants a permission as etcd does. Only the first permission with the key can be replaced, so another range with that
/// key is added again each time.
pub(super) fn apply(granted: &mut Vec<Permission>, given: Permission) {
    let place = granted.partition_point(|permission| permission.key < given.key);
    match granted.get_mut(place) {
        Some(first) if is_for(first, &given.key, &given.range_end) => {
            first.perm_type = given.perm_type;
        }
        _ => {
            granted.push(given);
            order::settle_last(granted, |permission| &permission.key);
        }
    }
}

/// What a grant would do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantEffect {
    /// It takes no access away, and all releases store the same.
    Plain,
    /// It takes no access away, but release 0.9.0 stores another order.
    Reorders,
    /// It takes access away at the members that have the role in this order.
    Narrows(RoleOrder),
    /// It should take access away, but leaves the wider permission beside the new one.
    FailsToNarrow,
}

impl GrantEffect {
    pub(super) fn of(granted: &[Permission], given: &Permission) -> Self {
        let is_wider = |it: &Permission| {
            is_for(it, &given.key, &given.range_end)
                && Type::try_from(it.perm_type).is_ok()
                && ![it.perm_type, Type::Readwrite.into()].contains(&given.perm_type)
        };
        let mut after = granted.to_vec();
        apply(&mut after, given.clone());
        if after.iter().any(is_wider) {
            return Self::FailsToNarrow;
        }
        if granted.iter().any(is_wider) {
            let is_shared = granted.iter().filter(|it| it.key == given.key).count() > 1;
            return Self::Narrows(if is_shared {
                RoleOrder::of(granted)
            } else {
                RoleOrder::Unique
            });
        }
        let mut stable = granted.to_vec();
        stable.insert(granted.partition_point(|it| it.key <= given.key), given.clone());
        if after.len() == granted.len() || after == stable { Self::Plain } else { Self::Reorders }
    }
}

/// What decides the order of permissions, from the least to the most doubtful.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RoleOrder {
    /// Their keys, which all differ.
    Unique,
    /// Also the order of their grants.
    ByGrant,
    /// Also the sort of the release that has applied the grants.
    ByRelease,
}

impl RoleOrder {
    pub(super) fn of(granted: &[Permission]) -> Self {
        if granted.windows(2).all(|pair| pair[0].key != pair[1].key) {
            Self::Unique
        } else if granted.len() < order::SHUFFLED.start {
            Self::ByGrant
        } else {
            Self::ByRelease
        }
    }
}
