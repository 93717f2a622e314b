//! Follows one call from its arrival to its end, for the audit log.

mod request;
pub(crate) mod subject;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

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

use crate::audit::Log;
use crate::audit::authors::Author;
use crate::audit::keys::Access;
use crate::audit::line::{Class, Line, Verdict};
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
        let mut line = line_of(caller, request::name(method));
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
            let is_probe = access == Access::Read && path == "/_health";
            line.author.method = method;
            line.class = if is_probe { Class::Probe } else { Class::ByKeys };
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

    /// Notes what an administrator of the v2 API changes, after the path.
    pub(crate) fn v2_change(&self, describe: impl FnOnce() -> String) {
        self.update(|line, _| {
            // A change may be composed several times. A path has no space.
            let path = line.subject.split(": ").next().unwrap_or_default();
            line.subject = format!("{path}: {}", describe());
        });
    }

    /// Writes a line for the revision that the call has made so far, if it has made one.
    pub(crate) fn waits(&self) {
        let Some(shared) = &self.0 else { return };
        self.update(|line, log| {
            if line.has_changed {
                log.add(shared.context.runtime.unix_time(), line, Verdict::Waiting);
                line.has_changed = false;
                line.deleted = 0;
                line.revision = 0;
            }
        });
    }

    /// Proposes an entry, and notes its outcome even if the caller goes away before that.
    pub(crate) fn propose<'a>(
        &self,
        context: &'a Context,
        id: u64,
        data: Bytes,
        units: Option<Units>,
    ) -> Proposal<'a> {
        let (trail, node) = (self.clone(), context.node.clone());
        let outcome = async move {
            trail.update(|line, _| {
                line.is_pending = true;
                line.request = id;
            });
            let result = node.propose(id, data.clone(), units).await;
            match &result {
                Ok(outcome) => trail.applied(id, data, outcome),
                Err(Failure::TooManyRequests) => trail.update(|line, _| line.is_pending = false),
                Err(_may_be_applied) => {}
            }
            result
        };
        Proposal { context, id, trail: self.clone(), outcome: Some(Box::pin(outcome)) }
    }

    fn applied(&self, id: u64, data: Bytes, outcome: &Outcome) {
        let Some(shared) = &self.0 else { return };
        let Some(log) = shared.context.audit() else { return };
        if outcome.has_changed() {
            // A line has room for one revision.
            self.waits();
        }
        let Some(line) = &mut *shared.line.borrow_mut() else {
            return log.late_write(shared.context.runtime.unix_time(), id, outcome);
        };
        if line.keys.is_txn
            && let Ok(InternalRaftRequest { txn: Some(txn), .. }) = decode(data)
        {
            line.keys.set_txn(&log.reads, &txn, outcome.result.as_ref().ok());
        }
        log.applied(line, outcome);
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
pub(crate) struct Proposal<'a> {
    context: &'a Context,
    id: u64,
    trail: Trail,
    outcome: Option<LocalFuture<Result<Outcome, Failure>>>,
}

impl<'a> Proposal<'a> {
    /// Proposes and records an entry that the services make without a client.
    pub(crate) fn own(context: &'a Context, log: &Arc<Log>, id: u64, data: Bytes) -> Self {
        let node = context.node.clone();
        let runtime = Rc::clone(&context.runtime);
        let log = Arc::clone(log);
        let outcome = async move {
            let result = node.propose(id, data.clone(), None).await;
            if let Ok(request) = decode(data) {
                log.own_request(runtime.unix_time(), &request, result.as_ref().ok());
            }
            result
        };
        Self { context, id, trail: Trail::default(), outcome: Some(Box::pin(outcome)) }
    }

    pub(crate) async fn outcome(mut self) -> Result<Outcome, Failure> {
        let result = self.outcome.as_mut().expect("only the end takes it").await;
        self.outcome = None;
        result
    }
}

impl Drop for Proposal<'_> {
    fn drop(&mut self) {
        let Some(outcome) = self.outcome.take() else { return };
        self.context.node.withdraw(self.id);
        let trail = self.trail.clone();
        self.context.runtime.spawn(Box::pin(async move {
            let is_applied = outcome.await.is_ok_and(|outcome| outcome.result.is_ok());
            // Without `changed`, a canceled call would seem to have had no effect.
            trail.update(|line, _| line.is_pending |= is_applied && !line.has_changed);
        }));
    }
}

impl Shared {
    fn end(&self, error: Option<&Status>) {
        // The line is large, so it is not moved out.
        let mut open = self.line.borrow_mut();
        if let Some(line) = &mut *open {
            write(&self.context, line, error);
            *open = None;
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
    let has_certificate_user = caller.common_name().is_some();
    Line { author, remote: Some(remote.clone()), has_certificate_user, ..Line::default() }
}

fn write(context: &Context, line: &mut Line, error: Option<&Status>) {
    let verdict = error.map_or(Verdict::Ok, |status| line.failed(status));
    let is_recorded = match verdict {
        Verdict::Denied => line.class != Class::Probe || !line.claimed_user.is_empty(),
        _ => line.acts() || line.keys.has_recorded_read,
    };
    if let Some(log) = context.audit().filter(|_| is_recorded) {
        if line.revision == 0 {
            line.revision = context.reader().revision();
        }
        log.add(context.runtime.unix_time(), line, verdict);
    }
}

/// Records a step of the repair of `member`.
pub(crate) fn repair_step(
    context: &Context,
    method: &'static str,
    member: u64,
    error: Option<&Status>,
) {
    let Some(log) = context.audit() else { return };
    let mut line = Line { subject: format!("member {member:x}"), ..Line::automatic(method) };
    line.revision = context.reader().revision();
    let verdict = error.map_or(Verdict::Ok, |status| line.failed(status));
    log.add(context.runtime.unix_time(), &line, verdict);
}
