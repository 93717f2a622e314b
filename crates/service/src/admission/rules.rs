//! Enforces the rules of a shared cluster ([`machine::rules`]), and guards their keys.
//!
//! All checks precede the proposal, because etcd members have to apply the same entries. So each
//! member can exceed a limit by the requests that it has in flight.

use bytes::Bytes;
use machine::rules::{self, Limits, RULES_MAX, Reached, Subject};
use machine::{Access, FullPrefix};
use proto::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest, PutRequest};
use proto::etcdserverpb::{TxnRequest, request_op};
use rpc::api::errors;
use rpc::api::status::{Code, Status};

use super::access::{ReadRight, administrator};
use super::identity::{author, user_name};
use super::reserved::{intersects, operations};
use super::{Permit, Route};
use crate::context::Context;

/// Refuses a caller whose user is suspended, whatever the method needs.
pub(super) fn check_caller(context: &Context, permit: &Permit<'_>) -> Result<(), Status> {
    let reader = context.reader();
    if !reader.has_suspended() || !reader.auth().is_enabled() || permit.route == Route::V2 {
        return Ok(());
    }
    user_name(context, permit.caller()).map_or(Ok(()), |user| check_user(context, &user))
}

/// Refuses a user who is suspended.
pub(crate) fn check_user(context: &Context, user: &[u8]) -> Result<(), Status> {
    if context.reader().is_suspended(user) { Err(errors::USER_SUSPENDED) } else { Ok(()) }
}

/// The keys that a client's request may put, in either branch of its transactions.
#[derive(Debug, Default)]
pub(crate) struct PutKeys(Vec<Bytes>);

impl PutKeys {
    /// Collects the keys if there are rules. Refuses a request that must not change a rule.
    pub(crate) fn of(
        context: &Context,
        permit: &Permit<'_>,
        request: &InternalRaftRequest,
    ) -> Result<Self, Status> {
        let has_rules = context.reader().rules_version() != 0;
        let mut walk = Walk { context, permit, has_rules, keys: Vec::new() };
        request.put.iter().try_for_each(|put| walk.put(put))?;
        request.delete_range.iter().try_for_each(|delete| walk.delete(delete))?;
        request.txn.iter().try_for_each(|txn| walk.txn(txn))?;
        Ok(Self(walk.keys))
    }

    /// Refuses the request if a prefix has no room for one of the keys now.
    pub(crate) fn check_limits(
        &self,
        context: &Context,
        permit: &Permit<'_>,
    ) -> Result<(), Status> {
        for key in &self.0 {
            if let Some(full) = context.reader().full_prefix(key) {
                // The refusal shows that a key is missing, and is counted against the prefix.
                let keys = std::slice::from_ref(key);
                ReadRight::to_access(context, permit, Access::Write, keys)?.confirm(context)?;
                context.reader().count_refusal(&full);
                return Err(refusal(&full));
            }
        }
        Ok(())
    }
}

/// Unlike the text of NOSPACE, this one sends no operator to the alarms.
fn refusal(FullPrefix { prefix, reached }: &FullPrefix) -> Status {
    let what = match reached {
        Reached::Keys(limit) => format!("has reached its limit of {limit} keys"),
        Reached::Bytes(limit) => format!("has reached its limit of {limit} bytes, with history"),
        Reached::BytesForCreations(limit) => {
            format!(
                "has reached 80% of its limit of {limit} bytes, with history, and takes no new keys"
            )
        }
    };
    let prefix = text::escape::quoted(&text::escape::encode(prefix));
    Status::new(Code::ResourceExhausted, format!("{}{prefix} {what}", errors::FULL_PREFIX))
}

struct Walk<'a> {
    context: &'a Context,
    permit: &'a Permit<'a>,
    has_rules: bool,
    keys: Vec<Bytes>,
}

impl Walk<'_> {
    fn txn(&mut self, txn: &TxnRequest) -> Result<(), Status> {
        operations(txn).try_for_each(|op| match op {
            request_op::Request::RequestPut(put) => self.put(put),
            request_op::Request::RequestDeleteRange(delete) => self.delete(delete),
            request_op::Request::RequestTxn(txn) => self.txn(txn),
            request_op::Request::RequestRange(_) => Ok(()),
        })
    }

    fn put(&mut self, put: &PutRequest) -> Result<(), Status> {
        if rules::is_rule(&put.key) {
            administrator(self.context, self.permit)?;
            let user = author(self.context, Some(self.permit))?.username;
            let invalid = |why| Status::new(Code::InvalidArgument, why);
            return check_rule(self.context, put, &user).map_err(invalid);
        }
        if self.has_rules {
            self.keys.push(put.key.clone());
        }
        Ok(())
    }

    fn delete(
        &self,
        DeleteRangeRequest { key, range_end, .. }: &DeleteRangeRequest,
    ) -> Result<(), Status> {
        let is_within =
            rules::is_rule(key) && range_end != &b"\0"[..] && range_end <= rules::KEYS.end;
        if is_within {
            administrator(self.context, self.permit)
        } else if self.has_rules && intersects(&rules::KEYS, key, range_end) {
            Err(errors::DELETES_RULES)
        } else {
            Ok(())
        }
    }
}

/// Returns why `user` cannot put this rule.
fn check_rule(context: &Context, put: &PutRequest, user: &[u8]) -> Result<(), String> {
    if put.lease != 0 {
        return Err("a rule cannot have a lease".to_owned());
    }
    match Subject::of_key(&put.key).map_err(|bad| bad.to_string())? {
        Subject::User(suspended) if suspended == user => {
            Err("a user cannot suspend itself; log in as another one".to_owned())
        }
        Subject::User(_) => Ok(()),
        Subject::Prefixes(pattern) if context.reader().has_room_for_rule(&pattern) => {
            Limits::decode(&put.value).map(drop).map_err(|bad| bad.to_string())
        }
        Subject::Prefixes(_) => {
            Err(format!("there are {RULES_MAX} rules; replace some by one pattern with a *"))
        }
    }
}
