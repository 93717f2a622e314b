//! What is known of one call, and its line of JSON.

use std::borrow::Cow;
use std::fmt::{Display, Write as _};
use std::time::Duration;

use machine::{Outcome, Refusal, Reply};
use rpc::Remote;
use rpc::api::errors;
use rpc::api::status::{Code, Status};
use text::escape::{encode, push_quoted};

use super::authors::Author;
use super::keys::{Access, CALL_BYTES_MAX, Key, Keys, REFUSED_KEYS_MAX, TEXT_BYTES_MAX, cut};

/// The method of a write that was applied after its call had ended with an unknown outcome.
pub(crate) const LATE_WRITE: &str = "LateWrite";

/// Locks, elections and watches keep the texts of these errors, but not their codes.
static DENIALS: [Status; 8] = [
    errors::PERMISSION_DENIED,
    errors::USER_EMPTY,
    errors::INVALID_AUTH_TOKEN,
    errors::AUTH_FAILED,
    errors::AUTH_REVISION_OLD,
    errors::PASSWORD_NOT_DECODABLE,
    errors::RESERVED_KEY,
    errors::RESERVED_LEASE,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Ok,
    Denied,
    Failed,
    Canceled,
    /// The call may have taken effect, or may still do so.
    Unknown,
    /// The call has made a revision and goes on. Its end gets another line.
    Waiting,
}

/// When a call gets a line, apart from a denial.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Class {
    /// If it writes a key, or reads below one of the prefixes.
    #[default]
    ByKeys,
    /// Always. It takes effect only by entries that [`Line::is_pending`] follows.
    Always,
    /// Always. It goes on without its caller, so a timeout leaves its outcome open.
    Detached,
    /// Like [`Self::ByKeys`], but not for a denial: that is how a proxy or `endpoint health` learns
    /// that the member serves, and that authentication is enabled.
    Probe,
}

#[derive(Debug, Default)]
pub(crate) struct Line {
    pub(crate) class: Class,
    pub(crate) author: Author,
    pub(crate) remote: Option<Remote>,
    /// Whether the caller's certificate counts as the name of a user.
    pub(crate) has_certificate_user: bool,
    pub(crate) claimed_user: String,
    pub(crate) keys: Keys,
    /// What a call that is not about keys acts on.
    pub(crate) subject: String,
    pub(crate) lease: i64,
    /// Whether a log entry was proposed whose effect is not known.
    pub(crate) is_pending: bool,
    /// The request ID of the last entry. It connects an unknown outcome with its [`LATE_WRITE`].
    pub(crate) request: u64,
    pub(crate) revision: i64,
    /// Whether this call has made that revision.
    pub(crate) has_changed: bool,
    pub(crate) deleted: u64,
    pub(crate) error: &'static str,
}

impl Line {
    pub(crate) fn automatic(method: &'static str) -> Self {
        let author = Author { method, is_automatic: true, ..Author::default() };
        Self { class: Class::Detached, author, ..Self::default() }
    }

    /// Returns whether the call is more than a read of keys.
    pub(crate) fn acts(&self) -> bool {
        matches!(self.class, Class::Always | Class::Detached) || self.keys.has_write
    }

    /// Notes the outcome of an entry.
    pub(crate) fn applied(&mut self, outcome: &Outcome) {
        // The entry that exceeds the quota is applied despite this error. For keys, the outcome
        // says whether that has happened; for a lease, it does not.
        self.is_pending = outcome.result == Err(Refusal::NoSpace) && !self.keys.has_write;
        if let Ok(Reply::LeaseGrant { id, .. }) = outcome.result {
            self.lease = id;
        }
        if !self.has_changed {
            self.revision = outcome.revision;
            self.has_changed = outcome.has_changed();
            self.deleted = outcome.changes.deleted;
        }
    }

    /// Notes the error of a call, and returns what it means.
    pub(crate) fn failed(&mut self, status: &Status) -> Verdict {
        let denial = DENIALS.iter().find(|denial| status.message.ends_with(&*denial.message));
        // A composed text may quote the request.
        self.error = match denial.unwrap_or(status).message {
            Cow::Borrowed(fixed) => fixed,
            Cow::Owned(_) => status.code.name(),
        };
        // etcd's error for a certificate that names no user, at a method for administrators.
        let is_unknown_caller = *status == errors::USER_NOT_FOUND
            && self.author.user.is_empty()
            && self.has_certificate_user
            && self.revision == 0;
        let is_open = (status.code == Code::Unavailable && *status != errors::UNHEALTHY)
            || [errors::CANCELED, errors::TIMEOUT_LEADER_TRANSFER].contains(status);
        if self.is_pending || (self.class == Class::Detached && is_open) {
            Verdict::Unknown
        } else if denial.is_some() || is_unknown_caller || status.code == Code::PermissionDenied {
            Verdict::Denied
        } else if status.code == Code::Canceled {
            Verdict::Canceled
        } else {
            Verdict::Failed
        }
    }

    pub(crate) fn json(&self, now: Duration, member: &str, verdict: Verdict) -> String {
        let (mut out, author) = (Json(String::with_capacity(384)), &self.author);
        let time = jiff::Timestamp::UNIX_EPOCH.checked_add(now).unwrap_or_default();
        out.push(format_args!("{{\"time\":\"{time:.6}\""));
        out.text("member", member);
        out.flag("automatic", author.is_automatic);
        out.text("user", &author.user);
        out.text("certificate", author.certificate.as_deref().unwrap_or_default());
        if let Some(remote) = &self.remote {
            out.text("serial", remote.serial.as_deref().unwrap_or_default());
            out.push(format_args!(",\"address\":\"{remote}\""));
        }
        out.text("claimedUser", &self.claimed_user);
        out.text("claimedAddress", author.claimed_address.as_deref().unwrap_or_default());
        out.text("method", author.method);
        self.push_keys(&mut out, verdict);
        // One call of the v2 API can grant many roles, and the last one must not be cut off.
        let subject_bytes_max = if self.has_changed { CALL_BYTES_MAX } else { TEXT_BYTES_MAX };
        out.long_text("subject", self.subject.as_bytes(), subject_bytes_max);
        out.id("lease", self.lease.cast_unsigned());
        if verdict == Verdict::Unknown || author.method == LATE_WRITE {
            out.id("request", self.request);
        }
        let outcome = match verdict {
            Verdict::Ok => "ok",
            Verdict::Denied => "denied",
            Verdict::Failed => "failed",
            Verdict::Canceled => "canceled",
            Verdict::Unknown => "unknown",
            Verdict::Waiting => "waiting",
        };
        out.text("outcome", outcome);
        out.text("error", self.error);
        out.number("revision", &self.revision);
        out.flag("changed", self.has_changed);
        out.number("deleted", &self.deleted);
        out.0 + "}\n"
    }

    fn push_keys(&self, out: &mut Json, verdict: Verdict) {
        let is_refused = !self.has_changed && !matches!(verdict, Verdict::Ok | Verdict::Unknown);
        let (mut shown, mut omitted) = (0, self.keys.omitted);
        for key in &self.keys.kept {
            if is_refused && shown == REFUSED_KEYS_MAX {
                omitted += 1;
            } else if key.is_recorded || verdict == Verdict::Denied {
                out.0.push_str(if shown == 0 { ",\"keys\":[" } else { "," });
                out.key(key);
                shown += 1;
            }
        }
        out.0.extend((shown > 0).then_some(']'));
        out.number("omittedKeys", &omitted);
    }
}

/// An object that has its first field. Fields that are empty, zero or false are left out.
struct Json(String);

impl Json {
    fn key(&mut self, key: &Key) {
        self.0.push_str(match key.access {
            Access::Read => "{\"op\":\"read\"",
            Access::Put => "{\"op\":\"put\"",
            Access::Delete => "{\"op\":\"delete\"",
        });
        self.text("key", &key.start);
        self.text("rangeEnd", &key.range_end);
        self.id("lease", key.lease.cast_unsigned());
        self.flag("cut", key.is_cut);
        self.0.push('}');
    }

    /// Inlined, so that the name is copied as a constant.
    #[inline]
    fn name(&mut self, name: &str) {
        self.0.push_str(",\"");
        self.0.push_str(name);
        self.0.push_str("\":");
    }

    #[inline]
    fn text(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.long_text(name, value.as_ref(), TEXT_BYTES_MAX);
    }

    #[inline]
    fn long_text(&mut self, name: &str, value: &[u8], bytes_max: usize) {
        if !value.is_empty() {
            self.name(name);
            push_quoted(&mut self.0, &encode(cut(value, bytes_max)));
        }
    }

    fn flag(&mut self, name: &str, is_set: bool) {
        if is_set {
            self.name(name);
            self.0.push_str("true");
        }
    }

    fn number<N: Display + Default + PartialEq>(&mut self, name: &str, number: &N) {
        if *number != N::default() {
            self.name(name);
            self.push(format_args!("{number}"));
        }
    }

    fn id(&mut self, name: &str, id: u64) {
        if id != 0 {
            self.name(name);
            self.push(format_args!("\"{id:016x}\""));
        }
    }

    fn push(&mut self, text: std::fmt::Arguments<'_>) {
        self.0.write_fmt(text).expect("a string takes all text");
    }
}
