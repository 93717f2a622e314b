//! Whether the user of a request may read or write a node.

use std::rc::Rc;

use proto::etcdserverpb::Compare;
use rpc::api::errors;

use super::error::Error;
use super::path::Path;
use super::tree::Tree;
use crate::admission::Permit;
use crate::context::Context;
use crate::v2_users::accounts::GUEST;
use crate::v2_users::login::{Identity, identify};
use crate::v2_users::store::Store;

/// What the rights to a node depend on besides its path.
#[derive(Debug, Clone, Copy, Default)]
pub struct Scope {
    /// Whether the path ends with a slash: the pattern `/a/*` covers `/a/`, and not `/a`.
    pub has_slash: bool,
    /// Whether the request is for all that the node contains.
    pub is_recursive: bool,
}

/// An admitted request for a node.
#[derive(Debug, Clone)]
pub(super) struct Access {
    pub(super) permit: Rc<Permit<'static>>,
    pub(super) scope: Scope,
}

impl Access {
    /// Refuses access to a node that no role of the user covers. Returns what has to be unchanged when a change takes effect.
    pub(super) async fn check(
        &self,
        tree: &Tree,
        path: &Path,
        is_write: bool,
    ) -> Result<Vec<Compare>, Error> {
        let store = Store::at(&tree.context, tree.revision).await?;
        if store.is_closed() {
            return Err(errors::PERMISSION_DENIED.into());
        }
        if !store.is_enabled {
            // It may be enabled by now, at a member that is ahead.
            return Ok(store.into_unchanged());
        }
        let roles = match identify(&store, self.permit.applicant()).await? {
            Identity::User(user) => user.roles.unwrap_or_default(),
            Identity::Guest => vec![GUEST.to_owned()],
            Identity::Invalid => Vec::new(),
        };
        let slash = if self.scope.has_slash { "/" } else { "" };
        let key = [path.as_str(), slash].concat();
        for role in roles {
            if let Some(role) = store.role(&role).await?
                && role.covers(&key, is_write, self.scope.is_recursive)
            {
                return Ok(store.into_unchanged());
            }
        }
        Err(errors::PERMISSION_DENIED.into())
    }

    /// Refuses a user who may not read a node now.
    pub(super) async fn check_watch(
        &self,
        context: &Rc<Context>,
        path: &Path,
    ) -> Result<(), Error> {
        loop {
            match self.check(&Tree::current(context), path, false).await {
                // A leader's snapshot has replaced the store, so there is a newer revision.
                Err(error) if error == errors::COMPACTED.into() => {}
                checked => return checked.map(drop),
            }
        }
    }
}
