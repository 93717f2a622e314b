//! Who a caller is, and what it needs while authentication is enabled (`docs/reference/auth.md`).
//!
//! [`Method::needs`] says it for each method. Rights to keys are checked where the keys are known: before a read by [`ReadRight`], and
//! while an entry is applied by the machine, which gets the request's author in the entry's header.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use machine::{Access, Auth, Author, ROOT, is_same_secret};
use proto::etcdserverpb::TxnRequest;
use sha2::{Digest as _, Sha256};

use crate::admission::Permit;
use crate::api::errors;
use crate::api::method::Needs;
use crate::api::status::Status;
use crate::context::Context;

/// Tokens that each thread remembers.
const RECENT_TOKENS: usize = 32;
/// Time after which a remembered token is looked up again: it may have expired, and its last use is noted.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Refuses a caller without what the method needs, as far as that does not depend on the request.
pub(super) fn authorize(context: &Context, permit: &Permit<'_>) -> Result<(), Status> {
    if !context.reader().auth().is_enabled() {
        return Ok(());
    }
    match permit.method.needs() {
        Needs::Nothing | Needs::Rights => Ok(()),
        Needs::User => author(context, Some(permit)).map(drop),
        Needs::Administrator => administrator(context, permit),
    }
}

/// Refuses a caller who is no administrator.
pub(crate) fn administrator(context: &Context, permit: &Permit<'_>) -> Result<(), Status> {
    let author = author(context, Some(permit))?;
    Ok(context.reader().auth().check_admin(&author)?)
}

/// Returns whether a caller's token was created by an entry that is not applied here yet.
pub(super) fn has_newer_token(context: &Context, permit: &Permit<'_>) -> bool {
    permit.caller().token().is_some_and(|token| {
        context.reader().auth().is_enabled()
            && permit.method.needs() != Needs::Nothing
            && machine::token_index(token)
                .is_some_and(|index| index > context.status().applied_index())
    })
}

/// Returns in whose name a request is made: that of its caller, or of `root` if there is none, because the member makes the
/// request itself. An empty name while authentication is disabled.
pub(crate) fn author(context: &Context, permit: Option<&Permit<'_>>) -> Result<Author, Status> {
    let auth = context.reader().auth();
    if !auth.is_enabled() {
        return Ok(Author::default());
    }
    match permit {
        Some(permit) => user(context, auth, permit),
        None => {
            Ok(Author { username: Bytes::from_static(ROOT.as_bytes()), revision: auth.revision() })
        }
    }
}

fn user(context: &Context, auth: &Auth, permit: &Permit<'_>) -> Result<Author, Status> {
    if let Some(token) = permit.caller().token() {
        let author = match &context.options.auth.signed_tokens {
            Some(tokens) => tokens.verify(token),
            None => context
                .recent_tokens
                .author_of(context, auth, token)
                .ok_or_else(|| "unknown".to_owned()),
        };
        return author.map_err(|reason| {
            let fingerprint = fingerprint(token);
            tracing::warn!("token-fingerprint" = fingerprint, reason, "invalid auth token");
            errors::INVALID_AUTH_TOKEN
        });
    }
    let name = permit.caller().common_name().ok_or(errors::USER_EMPTY)?;
    Ok(Author { username: Bytes::copy_from_slice(name.as_bytes()), revision: auth.revision() })
}

/// Tokens that were used on this thread within the last second, so that not every call has to look among all tokens, which all
/// threads share.
#[derive(Debug, Default)]
pub(crate) struct RecentTokens(RefCell<[Option<RecentToken>; RECENT_TOKENS]>);

#[derive(Debug)]
struct RecentToken {
    token: Box<str>,
    author: Author,
    checked_at: Duration,
}

impl RecentTokens {
    /// Returns the author that a valid token stands for now.
    fn author_of(&self, context: &Context, auth: &Auth, token: &str) -> Option<Author> {
        let now = context.now().0;
        // Tokens end with their numbers.
        let place = token.bytes().rev().take(2).map(usize::from).sum::<usize>() % RECENT_TOKENS;
        let recent = &mut self.0.borrow_mut()[place];
        if let Some(recent) = recent
            && recent.author.revision == auth.revision()
            && now < recent.checked_at + RECHECK_INTERVAL
            && is_same_secret(recent.token.as_bytes(), token.as_bytes())
        {
            return Some(recent.author.clone());
        }
        let Author { username, revision } = auth.author_of(token, now)?;
        // A copy, whose references no other thread counts.
        let author = Author { username: Bytes::copy_from_slice(&username), revision };
        *recent =
            Some(RecentToken { token: token.into(), author: author.clone(), checked_at: now });
        Some(author)
    }
}

/// Identifies a token in log lines, as etcd does.
fn fingerprint(token: &str) -> String {
    let digest = Sha256::digest(token);
    format!("{:012x}", digest[..6].iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

/// A user who gets data for as long as it may read them, whatever becomes of its token. Without a name if it came while
/// authentication was disabled.
#[derive(Debug, Clone)]
pub(crate) struct Subscriber(Bytes);

impl Subscriber {
    pub(crate) fn new(context: &Context, permit: &Permit<'_>) -> Result<Self, Status> {
        let author = author(context, Some(permit))?;
        let is_old = author.revision < context.reader().auth().revision();
        if is_old && !author.username.is_empty() {
            return Err(errors::AUTH_REVISION_OLD);
        }
        Ok(Self(author.username))
    }

    /// Refuses a range that the user may not read now.
    pub(crate) fn check(
        &self,
        context: &Context,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), Status> {
        let auth = context.reader().auth();
        if self.0.is_empty() && auth.is_enabled() {
            return Err(errors::USER_EMPTY);
        }
        let author = Author { username: self.0.clone(), revision: auth.revision() };
        Ok(auth.check_range(&author, Access::Read, key, range_end)?)
    }
}

/// The right to read something, as of an auth revision. It has to be confirmed once the response is made, because permissions may
/// have changed, and data been written, after the check.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub(crate) struct ReadRight {
    /// 0 if authentication was disabled; `None` if the member reads for itself.
    revision: Option<u64>,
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
            Ok(auth.check_range(author, Access::Read, key, range_end)?)
        })
    }

    /// Checks whether a caller may execute a transaction. Does not look at the other keys of leases that it puts into.
    pub(crate) fn to_execute(
        context: &Context,
        permit: &Permit<'_>,
        txn: &TxnRequest,
    ) -> Result<Self, Status> {
        Self::checked(context, Some(permit), |auth, author| Ok(auth.check_txn(author, txn)?))
    }

    /// Checks whether a caller has access to all of `keys`.
    pub(crate) fn to_access(
        context: &Context,
        permit: &Permit<'_>,
        access: Access,
        keys: &[Bytes],
    ) -> Result<Self, Status> {
        Self::checked(context, Some(permit), |auth, author| {
            Ok(auth.check_keys(author, access, keys)?)
        })
    }

    fn checked(
        context: &Context,
        permit: Option<&Permit<'_>>,
        check: impl FnOnce(&Auth, &Author) -> Result<(), Status>,
    ) -> Result<Self, Status> {
        let auth = context.reader().auth();
        let Some(permit) = permit else { return Ok(Self { revision: None }) };
        if !auth.is_enabled() {
            return Ok(Self { revision: Some(0) });
        }
        let author = user(context, auth, permit)?;
        check(auth, &author)?;
        Ok(Self { revision: Some(author.revision) })
    }

    /// Refuses the response if permissions have changed since the check.
    pub(crate) fn confirm(self, context: &Context) -> Result<(), Status> {
        let auth = context.reader().auth();
        let is_valid = match self.revision {
            None => true,
            Some(0) => !auth.is_enabled(),
            Some(revision) => revision == auth.revision(),
        };
        if is_valid { Ok(()) } else { Err(errors::AUTH_REVISION_OLD) }
    }
}
