//! The permission of a call that reads a range for a long time: a watcher, a waiting lock or
//! campaign, or an observer. etcd checks the permission of a watcher only once.
//!
//! A call gets no data while its user lacks the permission, but does not end at once. An operator
//! narrows a role from `readwrite` to `read` by a revocation and a grant. If a watch ended between
//! the two, its client could not open it again, and Go's `Barrier.Wait` would report success.
//!
//! The end of the login ends the call at once. The store records that, because a check could miss
//! it: a script deletes a user, and adds the name again with another password.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use machine::{Access, Auth, Author, Proof};
use node::Now;
use rpc::api::errors;
use rpc::api::status::Status;

use super::Permit;
use super::identity::author;
use crate::context::Context;
use crate::into_status::IntoStatus;

/// Time between two checks of a suspended permission.
const SUSPENDED_POLL: Duration = Duration::from_millis(250);

/// A user who gets the data of a range while it may read them, also after its token has expired.
#[derive(Debug)]
pub(crate) struct Subscriber {
    /// Empty for a caller who came without a certificate while authentication was disabled.
    name: Bytes,
    proof: Proof,
    /// The auth revision of the login. Unknown until the user of a certificate is added.
    logged_in_at: Cell<Option<u64>>,
    key: Box<[u8]>,
    range_end: Box<[u8]>,
    /// The result of the last check.
    permission: Cell<Option<Permission>>,
}

/// The permission of a call that continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permission {
    Held,
    /// The call gets no data, and waits for a grant.
    Suspended {
        since: Now,
    },
}

impl Subscriber {
    /// Identifies the caller. [`Self::check`] has to follow.
    pub(crate) fn new(
        context: &Context,
        permit: &Permit<'_>,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<Self, Status> {
        let author = author(context, Some(permit))?;
        let is_by_token = permit.caller().token().is_some() && !author.username.is_empty();
        if is_by_token && author.revision < context.reader().auth().revision() {
            return Err(errors::AUTH_REVISION_OLD);
        }
        let is_known = is_by_token || context.reader().auth().has_user(&author.username);
        Ok(Self {
            name: author.username,
            proof: if is_by_token { Proof::Token } else { Proof::Certificate },
            logged_in_at: Cell::new(is_known.then_some(author.revision)),
            key: key.into(),
            range_end: range_end.into(),
            permission: Cell::new(None),
        })
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.name.is_empty()
    }

    /// Returns the current permission, or why the call ends. The first check suspends nothing.
    pub(crate) fn check(&self, context: &Context) -> Result<Permission, Status> {
        let auth = context.reader().auth();
        if auth.is_enabled() {
            super::rules::check_user(context, &self.name)?;
        }
        let timeout = context.options.auth.regrant_timeout;
        let permission = match (self.check_range(auth), self.permission.get()) {
            (checked, _) if self.has_login_ended(auth) => {
                return Err(checked.err().unwrap_or(errors::AUTH_REVISION_OLD));
            }
            (Ok(()), _) => Permission::Held,
            (Err(denied), None) => return Err(denied),
            (Err(_), Some(Permission::Held)) => Permission::Suspended { since: context.now() },
            (Err(denied), Some(Permission::Suspended { since })) => {
                if context.since(since) >= timeout {
                    return Err(denied);
                }
                Permission::Suspended { since }
            }
        };
        self.permission.set(Some(permission));
        Ok(permission)
    }

    /// Waits while the permission is suspended.
    pub(crate) async fn permitted(&self, context: &Context) -> Result<(), Status> {
        while self.check(context)? != Permission::Held {
            context.sleep(SUSPENDED_POLL).await;
        }
        Ok(())
    }

    /// Waits until the call has to end, and returns why.
    pub(crate) async fn lost(&self, context: &Context) -> Status {
        loop {
            if let Err(status) = self.permitted(context).await {
                return status;
            }
            context.credentials.changed.next().await;
        }
    }

    fn check_range(&self, auth: &Auth) -> Result<(), Status> {
        if self.is_anonymous() && auth.is_enabled() {
            return Err(errors::USER_EMPTY);
        }
        // No revision is too old: only the current permissions count.
        let author = Author { username: self.name.clone(), revision: u64::MAX };
        auth.check_range(&author, Access::Read, &self.key, &self.range_end)
            .map_err(IntoStatus::into_status)
    }

    /// A later grant is not meant for a caller whose login has ended.
    fn has_login_ended(&self, auth: &Auth) -> bool {
        let since = auth.logins_since(&self.name, self.proof);
        self.logged_in_at.set(self.logged_in_at.get().or(since));
        auth.is_enabled() && (since.is_none() || since > self.logged_in_at.get())
    }
}
