//! The audit log: who has done what at this member (`docs/reference/audit.md`).
//!
//! Each call has a trail (`trail/mod.rs`), on which the services note its keys, its verified user and its log
//! entry. The trail writes its line when the call ends or is dropped. Nothing here waits, and
//! nothing is replicated.
//!
//! A revision that this process has proposed and applied gets exactly one line with `changed`,
//! which `utl audit verify` checks. That is normally the line of the call. But a `Lock` may wait
//! for days after it has put its key, so it writes a line before it waits. And a put may be applied
//! after its call has timed out, so the node reports it to [`Log::late_write`].

pub(crate) mod authors;
pub(crate) mod keys;
pub(crate) mod line;

use std::fmt;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use machine::{Outcome, RequestKind};
use parking_lot::Mutex;
use proto::etcdserverpb::InternalRaftRequest;
use proto::quoratepb as pb;
use text::escape::quoted;

use crate::redact;
use authors::Authors;
use keys::Prefixes;
use line::{LATE_WRITE, Line, Verdict};

pub(crate) use keys::Access;

/// Which lines an output that is behind keeps longest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// The call has changed something, or may have.
    High,
    /// A read, or a call that anybody can make fail.
    Low,
}

/// Takes a line with its line feed, and never waits.
pub type Write = Box<dyn Fn(&str, Priority) + Send + Sync>;

/// The audit log of a member; all its threads share it.
pub struct Log {
    member: String,
    pub(crate) reads: Prefixes,
    write: Write,
    authors: Mutex<Authors>,
    /// The store's revision, for lines that are written without access to the store.
    revision: AtomicI64,
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Log")
    }
}

impl Log {
    /// Creates the log of the member with this name. Reads are recorded if they reach below one of `read_prefixes`.
    pub fn new(member: String, read_prefixes: &[String], write: Write) -> Self {
        Self {
            member,
            reads: Prefixes::new(read_prefixes),
            write,
            authors: Mutex::default(),
            revision: AtomicI64::new(0),
        }
    }

    /// Records something that the member has done by itself, at the time `now` since 1970.
    pub fn event(&self, now: Duration, method: &'static str) {
        let revision = self.revision.load(Ordering::Relaxed);
        self.add(now, &Line { revision, ..Line::automatic(method) }, Verdict::Ok);
    }

    /// Notes the store's revision after an entry.
    pub fn set_revision(&self, revision: i64) {
        self.revision.store(revision, Ordering::Relaxed);
    }

    /// Records the revision, if any, that `request` has made after its line was written.
    pub fn late_write(&self, now: Duration, request: u64, outcome: &Outcome) {
        if outcome.has_changed() {
            let mut line = Line { request, ..Line::default() };
            line.author.method = LATE_WRITE;
            line.applied(outcome);
            self.add(now, &line, Verdict::Ok);
        }
    }

    /// Returns whether [`Self::own_request`] records such requests. The others are the members' bookkeeping.
    pub fn records(kind: RequestKind) -> bool {
        matches!(
            kind,
            RequestKind::LeaseRevoke
                | RequestKind::Compaction
                | RequestKind::Alarm
                | RequestKind::Txn
                | RequestKind::AuthUserAdd
                | RequestKind::AuthRoleAdd
                | RequestKind::AuthUserGrantRole
                | RequestKind::AuthEnable
        )
    }

    /// Records a request that the member has proposed by itself, with its outcome if that is known.
    pub fn own_request(
        &self,
        now: Duration,
        request: &InternalRaftRequest,
        outcome: Option<&Outcome>,
    ) {
        let mut line = Line::automatic("Txn");
        line.request = request.header.as_ref().map_or(0, |header| header.id);
        if let Some(revoke) = &request.lease_revoke {
            (line.author.method, line.lease) = ("LeaseExpire", revoke.id);
        } else if let Some(compaction) = &request.compaction {
            (line.author.method, line.subject) =
                ("Compact", format!("revision {}", compaction.revision));
        } else if let Some(alarm) = &request.alarm {
            (line.author.method, line.subject) = ("Alarm", redact::alarm(alarm));
        } else if let Some(user) = &request.auth_user_add {
            line.author.method = "UserAdd";
            line.subject = format!("user {}", quoted(&user.name));
        } else if let Some(role) = &request.auth_role_add {
            line.author.method = "RoleAdd";
            line.subject = format!("role {}", quoted(&role.name));
        } else if let Some(grant) = &request.auth_user_grant_role {
            line.author.method = "UserGrantRole";
            line.subject = format!("user {}, role {}", quoted(&grant.user), quoted(&grant.role));
        } else if request.auth_enable.is_some() {
            line.author.method = "AuthEnable";
        } else if let Some(txn) = &request.txn {
            line.keys.set_txn(&self.reads, txn, outcome.and_then(|it| it.result.as_ref().ok()));
        }
        let Some(outcome) = outcome else { return self.add(now, &line, Verdict::Unknown) };
        if outcome.has_changed() && line.keys.is_txn && !line.keys.has_write {
            // A read under the ID of a failed `Lock` has got the outcome of that call's put.
            return self.late_write(now, line.request, outcome);
        }
        self.applied(&mut line, outcome);
        self.add(now, &line, if outcome.result.is_ok() { Verdict::Ok } else { Verdict::Failed });
    }

    /// Returns the authors of those `revisions` that this member remembers.
    pub(crate) fn authors(&self, revisions: &[i64]) -> Vec<pb::Author> {
        let authors = self.authors.lock();
        revisions.iter().filter_map(|revision| authors.of(*revision)).collect()
    }

    pub(crate) fn applied(&self, line: &mut Line, outcome: &Outcome) {
        line.applied(outcome);
        if outcome.has_changed() {
            self.authors.lock().add(outcome.revision, &line.author);
        }
    }

    pub(crate) fn add(&self, now: Duration, line: &Line, verdict: Verdict) {
        let has_effect =
            line.has_changed || (line.acts() && matches!(verdict, Verdict::Ok | Verdict::Unknown));
        (self.write)(
            &line.json(now, &self.member, verdict),
            if has_effect { Priority::High } else { Priority::Low },
        );
    }
}
