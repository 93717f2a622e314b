//! The permission of a call that reads a range for a long time: a watcher, a waiting lock or
//! campaign, or an observer. etcd checks the permission of a watcher only once.
//!
//! A call gets no data while its user lacks the permission, but does not end at once. An operator
//! narrows a role from `readwrite` to `read` by a revocation and a grant. If a watch ended between
//! the two, its client could not open it again, and Go's `Barrier.Wait` would report success.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use machine::{Access, Auth, Author};
use node::Now;
use rpc::api::errors;
use rpc::api::status::Status;

use super::Permit;
use super::identity::{Login, author};
use crate::context::Context;
use crate::into_status::IntoStatus;

/// Time between two checks of a suspended permission.
const SUSPENDED_POLL: Duration = Duration::from_millis(250);

/// A user who gets the data of a range while it may read them, whatever becomes of its token.
#[derive(Debug)]
pub(crate) struct Subscriber {
    /// Empty for a caller who came without a certificate while authentication was disabled.
    name: Bytes,
    login: Option<Rc<Login>>,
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
        Ok(Self {
            name: author.username,
            login: permit.login.clone(),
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
        let timeout = context.options.auth.regrant_timeout;
        let permission = match (self.check_range(auth), self.permission.get()) {
            (Ok(()), None | Some(Permission::Held)) => Permission::Held,
            (Err(denied), None) => return Err(denied),
            (checked, Some(_)) if self.is_locked_out(auth) => {
                return Err(checked.err().unwrap_or(errors::PERMISSION_DENIED));
            }
            (Ok(()), Some(Permission::Suspended { .. })) => Permission::Held,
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
            context.auth.changed.next().await;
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

    /// Returns whether the caller could not log in again. A later grant is not meant for it then.
    fn is_locked_out(&self, auth: &Auth) -> bool {
        let has_old_password = self.login.as_ref().is_some_and(|it| it.author(auth).is_none());
        auth.is_enabled() && (has_old_password || !auth.has_user(&self.name))
    }
}
