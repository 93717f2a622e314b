//! Who sends a request, and whether its user may do that.

use std::fmt;
use std::rc::Rc;

use bytes::Bytes;
use proto::etcdserverpb::Compare;

use super::accounts::{GUEST, ROOT, User};
use super::store::Store;
use crate::api::call::Caller;
use crate::api::errors;
use crate::api::status::Status;
use crate::auth::password;
use crate::context::Context;
use crate::v2::error::{Error, ErrorCode};
use crate::v2::path::Path;
use crate::v2::tree::Tree;

/// The sender of a request, and what its rights depend on besides the node.
#[derive(Debug, Clone, Default)]
pub struct Access {
    /// The connection.
    pub caller: Caller,
    /// What the client has sent about itself.
    pub credentials: Credentials,
    /// Whether the path ends with a slash: the pattern `/a/*` covers `/a/`, and not `/a`.
    pub has_slash: bool,
    /// Whether the request is for all that the node contains.
    pub is_recursive: bool,
}

/// What a client has sent about itself. Never logged.
#[derive(Clone, Default)]
pub enum Credentials {
    /// Nothing; its certificate may name a user.
    #[default]
    None,
    /// The name of a user, and its password.
    Password(String, String),
    /// Something that cannot be read.
    Invalid,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

enum Identity {
    User(User),
    Guest,
    /// Unknown, or with a wrong password.
    Invalid,
}

impl Access {
    /// Refuses access to a node that no role of the user covers. Returns what has to be unchanged when a change takes effect.
    pub(in crate::v2) async fn check(
        &self,
        tree: &Tree,
        path: &Path,
        is_write: bool,
    ) -> Result<Option<Compare>, Error> {
        let refusal = || Error::of_request(ErrorCode::Unauthorized, "Insufficient credentials");
        // The v2 API does not know the users of v3.
        if tree.context.reader().auth().is_enabled() {
            return Err(refusal());
        }
        let store = Store::read(tree).await?;
        if !store.is_enabled {
            // It may be enabled by now, at a member that is ahead.
            return Ok(Some(store.is_unchanged()));
        }
        let roles = match self.identify(&store).await? {
            Identity::User(user) => user.roles.unwrap_or_default(),
            Identity::Guest => vec![GUEST.to_owned()],
            Identity::Invalid => Vec::new(),
        };
        let slash = if self.has_slash { "/" } else { "" };
        let key = [path.as_str(), slash].concat();
        for role in roles {
            if let Some(role) = store.role(&role).await?
                && role.covers(&key, is_write, self.is_recursive)
            {
                return Ok(Some(store.is_unchanged()));
            }
        }
        Err(refusal())
    }

    /// Refuses a user who may not read a node now.
    pub(in crate::v2) async fn check_watch(
        &self,
        context: &Rc<Context>,
        path: &Path,
    ) -> Result<(), Error> {
        loop {
            match self.check(&Tree::current(context), path, false).await {
                // A compaction has overtaken the revision, so there is a newer one.
                Err(error) if error == errors::COMPACTED.into() => {}
                checked => return checked.map(drop),
            }
        }
    }

    /// Returns whether the user has the role `root`.
    pub(super) async fn is_root(&self, store: &Store<'_>) -> Result<bool, Status> {
        Ok(match self.identify(store).await? {
            Identity::User(user) => user.has_role(ROOT),
            Identity::Guest | Identity::Invalid => false,
        })
    }

    async fn identify(&self, store: &Store<'_>) -> Result<Identity, Status> {
        let (name, password) = match &self.credentials {
            Credentials::Invalid => return Ok(Identity::Invalid),
            Credentials::Password(name, password) => (name, password),
            Credentials::None => {
                let Some(name) = self.caller.common_name() else { return Ok(Identity::Guest) };
                return Ok(store.user(name).await?.map_or(Identity::Guest, Identity::User));
            }
        };
        let Some(user) = store.user(name).await? else {
            password::log_failure(&self.caller, name);
            return Ok(Identity::Invalid);
        };
        let hash = Bytes::from(user.password.0.clone());
        let context = &store.tree.context;
        if password::is_known(context, &self.caller, password.clone(), hash).await? {
            return Ok(Identity::User(user));
        }
        password::log_failure(&self.caller, name);
        Ok(Identity::Invalid)
    }
}
