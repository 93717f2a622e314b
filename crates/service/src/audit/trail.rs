//! Follows one call from its arrival to its end.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use machine::Outcome;
use machine::watch::Refused;
use node::Failure;
use proto::etcdserverpb::{InternalRaftRequest, TxnRequest, WatchCreateRequest};
use rpc::Caller;
use rpc::api::method::Method;
use rpc::api::status::{Code, Status};
use rpc::api::{decode, errors};
use rpc::fair_queue::Units;
use rpc::future::LocalFuture;

use super::authors::Author;
use super::keys::Access;
use super::line::{Class, Line, Verdict};
use super::{Log, request};
use crate::context::Context;

/// What is known of a call so far; nothing without an audit log. Clones are the same trail. If the last one is dropped before the
/// call has ended, the call counts as canceled.
#[derive(Debug, Clone, Default)]
pub struct Trail(Option<Rc<Shared>>);

#[derive(Debug)]
struct Shared {
    context: Rc<Context>,
    /// `None` after the end.
    line: RefCell<Option<Line>>,
}

impl Trail {
    /// Begins the trail of a call by gRPC or the gateway.
    #[inline]
    pub(crate) fn of_call(
        context: &Rc<Context>,
        caller: &Caller,
        method: Method,
        message: &Bytes,
    ) -> Self {
        let Some(log) = context.audit() else { return Self(None) };
        let mut line = line_of(caller, method.name());
        request::describe(&mut line, &log.reads, method, message);
        Self::new(context, line)
    }

    /// Begins the trail of a request of the v2 API, or of one that is refused before it reaches an API.
    pub(crate) fn of_http(context: &Rc<Context>, caller: &Caller, verb: &str, path: &str) -> Self {
        if context.audit().is_none() {
            return Self(None);
        }
        let (method, class) = match verb {
            "PUT" => ("HTTP PUT", Class::Detached),
            "POST" => ("HTTP POST", Class::Detached),
            "DELETE" => ("HTTP DELETE", Class::Detached),
            "GET" | "HEAD" => ("HTTP GET", Class::ByKeys),
            _ => ("HTTP", Class::ByKeys),
        };
        Self::new(context, Line { class, subject: path.to_owned(), ..line_of(caller, method) })
    }

    fn new(context: &Rc<Context>, line: Line) -> Self {
        Self(Some(Rc::new(Shared { context: Rc::clone(context), line: RefCell::new(Some(line)) })))
    }

    #[inline]
    fn update(&self, update: impl FnOnce(&mut Line, &Log)) {
        if let Some(shared) = &self.0
            && let (Some(line), Some(log)) =
                (&mut *shared.line.borrow_mut(), shared.context.audit())
        {
            update(line, log);
        }
    }

    pub(crate) fn txn(&self, txn: &TxnRequest) {
        self.update(|line, log| line.keys.set_txn(&log.reads, txn, None));
    }

    /// Notes keys whose names a response shows.
    pub(crate) fn listed(&self, keys: &[Bytes]) {
        self.update(|line, log| {
            for key in keys {
                line.keys.add(&log.reads, Access::Read, key, b"", 0);
            }
        });
    }

    /// Notes that a request of the v2 API is for the node at `path`.
    pub(crate) fn v2_node(&self, method: &'static str, access: Access, path: &str) {
        self.update(|line, log| {
            (line.author.method, line.class) = (method, Class::ByKeys);
            line.subject.clear();
            line.keys.set_v2(&log.reads, access, if path.is_empty() { "/" } else { path });
        });
    }

    /// Notes the user whose token, password or certificate was found valid. `user` is called only if none is noted yet.
    pub(crate) fn verified(&self, user: impl FnOnce() -> Option<Bytes>) {
        self.update(|line, _| {
            if line.author.user.is_empty()
                && let Some(user) = user()
            {
                line.author.user = user;
                line.claimed_user.clear();
            }
        });
    }

    /// Notes the result of the check of a password. The user has to exist: another name may be a password in the wrong field.
    pub(crate) fn checked_password(&self, user: &str, is_right: bool) {
        if is_right {
            self.verified(|| Some(user.to_owned().into()));
        } else {
            self.update(|line, _| user.clone_into(&mut line.claimed_user));
        }
    }

    /// Proposes an entry, and notes its outcome even if the caller goes away before that.
    pub(crate) fn propose(
        &self,
        context: &Context,
        id: u64,
        data: Bytes,
        units: Option<Units>,
    ) -> Proposal {
        let (trail, node) = (self.clone(), context.node.clone());
        let outcome = async move {
            trail.update(|line, _| line.is_pending = true);
            let result = node.propose(id, data.clone(), units).await;
            trail.proposed(data, &result);
            result
        };
        Proposal { trail: self.clone(), outcome: Some(Box::pin(outcome)) }
    }

    fn proposed(&self, data: Bytes, result: &Result<Outcome, Failure>) {
        self.update(|line, log| match result {
            Ok(outcome) => {
                if line.keys.txn_has_put.is_some()
                    && let Ok(InternalRaftRequest { txn: Some(txn), .. }) = decode(data)
                {
                    line.keys.set_txn(&log.reads, &txn, outcome.result.as_ref().ok());
                }
                log.applied(line, outcome);
            }
            Err(Failure::TooManyRequests) => line.is_pending = false,
            Err(_may_be_applied) => {}
        });
    }

    /// Records the creation of a watcher on this stream, in a line of its own.
    pub(crate) fn watcher(&self, create: &WatchCreateRequest, refused: Option<&Refused>) {
        let Some(shared) = &self.0 else { return };
        self.update(|stream, log| {
            let mut line = Line {
                author: stream.author.clone(),
                remote: stream.remote.clone(),
                ..Line::default()
            };
            line.keys.add(&log.reads, Access::Read, &create.key, &create.range_end, 0);
            let error = refused.map(|refused| Status::new(Code::Unavailable, refused.to_string()));
            write(&shared.context, &mut line, error.as_ref());
        });
    }

    /// Writes the line, if the call gets one. Later calls have no effect.
    #[inline]
    pub(crate) fn end(&self, error: Option<&Status>) {
        if let Some(shared) = &self.0 {
            shared.end(error);
        }
    }

    /// Ends the trail with a status of HTTP and its text. An error of the v2 API itself may quote values.
    pub fn end_http(&self, status: u16, reason: &'static str) {
        let code = match status {
            ..=399 => return self.end(None),
            401 => Code::PermissionDenied,
            500.. => Code::Unavailable,
            _ => Code::InvalidArgument,
        };
        self.end(Some(&Status::fixed(code, reason)));
    }

    /// Ends the trail of a request that the transport has denied.
    pub fn deny(&self, reason: &'static str) {
        self.end(Some(&Status::fixed(Code::PermissionDenied, reason)));
    }
}

/// An entry on its way through the log. If it is dropped, a task goes on waiting; the units of the log bound their number.
pub(crate) struct Proposal {
    trail: Trail,
    outcome: Option<LocalFuture<Result<Outcome, Failure>>>,
}

impl Proposal {
    pub(crate) async fn outcome(mut self) -> Result<Outcome, Failure> {
        let result = self.outcome.as_mut().expect("only the end takes it").await;
        self.outcome = None;
        result
    }
}

impl Drop for Proposal {
    fn drop(&mut self) {
        let (Some(outcome), Some(shared)) = (self.outcome.take(), &self.trail.0) else { return };
        let trail = self.trail.clone();
        shared.context.runtime.spawn(Box::pin(async move {
            let is_applied = outcome.await.is_ok_and(|outcome| outcome.result.is_ok());
            // Without `changed`, a canceled call would seem to have had no effect.
            trail.update(|line, _| line.is_pending |= is_applied && !line.has_changed);
        }));
    }
}

impl Shared {
    fn end(&self, error: Option<&Status>) {
        if let Some(mut line) = self.line.take() {
            write(&self.context, &mut line, error);
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.end(Some(&errors::CANCELED));
    }
}

fn line_of(caller: &Caller, method: &'static str) -> Line {
    let remote = caller.remote();
    let author = Author {
        address: remote.ip(),
        method,
        certificate: remote.certificate_name().cloned(),
        claimed_address: caller.claimed_address().cloned(),
        ..Author::default()
    };
    Line { author, remote: Some(remote.clone()), ..Line::default() }
}

fn write(context: &Context, line: &mut Line, error: Option<&Status>) {
    let verdict = error.map_or(Verdict::Ok, |status| line.failed(status));
    let is_recorded = match verdict {
        Verdict::Denied => line.class != Class::ProxyCheck,
        _ => line.acts() || line.keys.has_recorded_read,
    };
    if let Some(log) = context.audit().filter(|_| is_recorded) {
        if line.revision == 0 {
            line.revision = context.reader().revision();
        }
        log.add(context.runtime.unix_time(), line, verdict);
    }
}
