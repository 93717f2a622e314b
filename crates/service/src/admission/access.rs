//! What a caller needs while authentication is enabled (`etcd-api.md`).
//!
//! `Method::needs` says it for each method. Rights to keys are checked where the keys are known: before a read by [`ReadRight`], and
//! while an entry is applied by the machine, which gets the request's author in the entry's header.

use std::borrow::Cow;

use bytes::Bytes;
use machine::{Access, Auth, Author, Reader};
use proto::etcdserverpb::TxnRequest;
use rpc::api::errors;
use rpc::api::method::Needs;
use rpc::api::status::Status;

use super::identity::{author, user};
use super::{Permit, reserved};
use crate::context::Context;
use crate::into_status::IntoStatus;
use crate::v2_users::store::Version;

/// Refuses a caller without what the method needs, as far as that does not depend on the request.
pub(super) fn authorize(context: &Context, permit: &Permit<'_>) -> Result<(), Status> {
    if !context.reader().auth().is_enabled() {
        return Ok(());
    }
    match permit.route.needs() {
        Needs::Nothing | Needs::Rights => Ok(()),
        Needs::User => author(context, Some(permit)).map(drop),
        Needs::Administrator => administrator(context, permit),
    }
}

/// Refuses a caller who is no administrator.
pub(crate) fn administrator(context: &Context, permit: &Permit<'_>) -> Result<(), Status> {
    let author = author(context, Some(permit))?;
    context.reader().auth().check_admin(&author).map_err(IntoStatus::into_status)
}

/// The right to read something, as of an auth revision. It has to be confirmed once the response is made, because permissions may
/// have changed, and data been written, after the check.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub(crate) struct ReadRight {
    /// 0 if authentication was disabled; `None` if the member reads for itself.
    revision: Option<u64>,
    /// The users of v2, if the read includes their keys.
    v2_users: Option<Version>,
}

impl ReadRight {
    /// Checks whether a caller may read a range; the member itself may, without one.
    pub(crate) fn to_read(
        context: &Context,
        permit: Option<&Permit<'_>>,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<Self, Status> {
        Self::checked(context, permit, |auth, author| {
            auth.check_range(author, Access::Read, key, range_end).map_err(IntoStatus::into_status)
        })
    }

    /// Checks whether a caller may execute a transaction. Does not look at the other keys of leases that it puts into.
    pub(crate) fn to_execute(
        context: &Context,
        permit: &Permit<'_>,
        txn: &TxnRequest,
    ) -> Result<Self, Status> {
        Self::checked(context, Some(permit), |auth, author| {
            auth.check_txn(author, txn).map_err(IntoStatus::into_status)
        })
    }

    /// Checks whether a caller has access to all of `keys`.
    pub(crate) fn to_access(
        context: &Context,
        permit: &Permit<'_>,
        access: Access,
        keys: &[Bytes],
    ) -> Result<Self, Status> {
        Self::checked(context, Some(permit), |auth, author| {
            auth.check_keys(author, access, keys).map_err(IntoStatus::into_status)
        })
    }

    fn checked(
        context: &Context,
        permit: Option<&Permit<'_>>,
        check: impl FnOnce(&Auth, &Author) -> Result<(), Status>,
    ) -> Result<Self, Status> {
        let auth = context.reader().auth();
        let Some(permit) = permit else { return Ok(Self { revision: None, v2_users: None }) };
        if !auth.is_enabled() {
            return Ok(Self { revision: Some(0), v2_users: None });
        }
        let author = user(context, auth, permit)?;
        check(auth, &author)?;
        Ok(Self { revision: Some(author.revision), v2_users: None })
    }

    /// Returns the reader for a request that includes keys of the v2 API.
    pub(crate) async fn reader_of_v2<'a>(
        &mut self,
        context: &'a Context,
        permit: &Permit<'_>,
    ) -> Result<Cow<'a, Reader>, Status> {
        loop {
            let before = Version::current(context);
            let reader = Box::pin(reserved::reader(context, permit)).await?;
            if matches!(reader, Cow::Owned(_)) {
                return Ok(reader);
            }
            if Version::current(context) == before {
                self.v2_users = Some(before);
                return Ok(reader);
            }
        }
    }

    /// Refuses the response if permissions have changed since the check.
    pub(crate) fn confirm(self, context: &Context) -> Result<(), Status> {
        let auth = context.reader().auth();
        let is_valid = match self.revision {
            None => true,
            Some(0) => !auth.is_enabled(),
            Some(revision) => revision == auth.revision(),
        };
        let is_valid = is_valid && self.v2_users.is_none_or(|at| at == Version::current(context));
        if is_valid { Ok(()) } else { Err(errors::AUTH_REVISION_OLD) }
    }
}
