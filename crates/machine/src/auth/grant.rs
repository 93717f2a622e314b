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
    /// It does what it says.
    Plain,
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
        if after.iter().any(is_wider) { Self::FailsToNarrow } else { Self::Plain }
    }
}
