//! How far the setup of authentication has come.

use super::{ROOT, ROOT_ROLE, Store, has_root_role};

/// The requests that enable authentication, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetupStep {
    /// Add the user `root`.
    AddUser,
    /// Add the role `root`, as `etcdctl auth enable` does.
    AddRole,
    /// Grant that role to that user.
    GrantRole,
    /// Enable authentication.
    Enable,
}

impl Store {
    /// Returns the next step, or `None` if authentication is enabled.
    pub(super) fn setup_step(&self) -> Option<SetupStep> {
        if self.is_enabled {
            return None;
        }
        Some(match self.users.get(ROOT.as_bytes()) {
            None => SetupStep::AddUser,
            Some(_) if !self.roles.contains_key(ROOT_ROLE.as_bytes()) => SetupStep::AddRole,
            Some(root) if !has_root_role(root) => SetupStep::GrantRole,
            Some(_) => SetupStep::Enable,
        })
    }
}
