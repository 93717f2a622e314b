//! What is known of one call, and its line of JSON.

use std::borrow::Cow;
use std::fmt::{Display, Write as _};
use std::time::Duration;

use machine::{Outcome, Refusal, Reply};
use rpc::Remote;
use rpc::api::errors;
use rpc::api::status::{Code, Status};

use super::authors::Author;
use super::keys::{Access, Key, Keys, REFUSED_KEYS_MAX, TEXT_BYTES_MAX};
use crate::text::{encode, push_quoted};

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
pub(super) enum Verdict {
    Ok,
    Denied,
    Failed,
    Canceled,
    /// The call may have taken effect, or may still do so.
    Unknown,
}

/// When a call gets a line, apart from a denial.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Class {
    /// If it writes a key, or reads below one of the prefixes.
    #[default]
    ByKeys,
    /// Always. It takes effect only by entries that [`Line::is_pending`] follows.
    Always,
    /// Always. It goes on without its caller, so a timeout leaves its outcome open.
    Detached,
    /// Like [`Self::ByKeys`], but not for a denial: that is how a proxy learns that authentication is enabled.
    ProxyCheck,
}

#[derive(Debug, Default)]
pub(super) struct Line {
    pub(super) class: Class,
    pub(super) author: Author,
    pub(super) remote: Option<Remote>,
    pub(super) claimed_user: String,
    pub(super) keys: Keys,
    /// What a call that is not about keys acts on.
    pub(super) subject: String,
    pub(super) lease: i64,
    /// Whether a log entry was proposed whose effect is not known.
    pub(super) is_pending: bool,
    pub(super) revision: i64,
    /// Whether this call has made that revision.
    pub(super) has_changed: bool,
    pub(super) deleted: i64,
    pub(super) error: &'static str,
}

impl Line {
    pub(super) fn automatic(method: &'static str) -> Self {
        let author = Author { method, is_automatic: true, ..Author::default() };
        Self { class: Class::Detached, author, ..Self::default() }
    }

    /// Returns whether the call is more than a read of keys.
    pub(super) fn acts(&self) -> bool {
        matches!(self.class, Class::Always | Class::Detached) || self.keys.has_write
    }

    /// Notes the outcome of an entry, and returns whether the entry has made its revision.
    pub(super) fn applied(&mut self, outcome: &Outcome) -> bool {
        // As in etcd, the entry that exceeds the quota gets this error and is applied all the same.
        self.is_pending = outcome.result == Err(Refusal::NoSpace);
        let mut has_changed = false;
        if let Ok(reply) = &outcome.result {
            // Only a client's own transaction can read an old revision, which looks like a put that returns the former value.
            let puts = self.keys.txn_has_put.unwrap_or_else(|| has_put(reply, outcome.revision));
            let deleted = crate::inspect::noted::deleted(reply);
            has_changed = deleted > 0 || puts;
            self.deleted += deleted;
            if let Reply::LeaseGrant { id, .. } = reply {
                self.lease = *id;
            }
        }
        if has_changed || !self.has_changed {
            (self.revision, self.has_changed) = (outcome.revision, has_changed);
        }
        has_changed
    }

    /// Notes the error of a call, and returns what it means.
    pub(super) fn failed(&mut self, status: &Status) -> Verdict {
        let denial = DENIALS.iter().find(|denial| status.message.ends_with(&*denial.message));
        // A composed text may quote the request.
        self.error = match denial.unwrap_or(status).message {
            Cow::Borrowed(fixed) => fixed,
            Cow::Owned(_) => status.code.name(),
        };
        // etcd's error for a certificate that names no user, at a method for administrators.
        let is_unknown_caller = *status == errors::USER_NOT_FOUND
            && self.author.user.is_empty()
            && self.author.certificate.is_some()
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

    pub(super) fn json(&self, now: Duration, member: &str, verdict: Verdict) -> String {
        let (mut out, author) = (Json(String::with_capacity(384)), &self.author);
        let time = jiff::Timestamp::UNIX_EPOCH.checked_add(now).unwrap_or_default();
        out.push(format_args!("{{\"time\":\"{time:.6}\""));
        out.text("member", member);
        out.flag("automatic", author.is_automatic);
        out.text("user", &author.user);
        out.text("certificate", author.certificate.as_deref().unwrap_or_default());
        if let Some(remote) = &self.remote {
            out.push(format_args!(",\"address\":\"{remote}\""));
        }
        out.text("claimedUser", &self.claimed_user);
        out.text("claimedAddress", author.claimed_address.as_deref().unwrap_or_default());
        out.text("method", author.method);
        self.push_keys(&mut out, verdict);
        out.text("subject", &self.subject[..self.subject.floor_char_boundary(TEXT_BYTES_MAX)]);
        out.lease(self.lease);
        let outcome = match verdict {
            Verdict::Ok => "ok",
            Verdict::Denied => "denied",
            Verdict::Failed => "failed",
            Verdict::Canceled => "canceled",
            Verdict::Unknown => "unknown",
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

/// Returns whether a reply shows a put. One that returns the former value reads it at a revision below `before`.
fn has_put(reply: &Reply, before: i64) -> bool {
    match reply {
        Reply::Put { .. } => true,
        Reply::Unread { at, .. } => at.main < before,
        Reply::Txn(txn) => txn.responses.iter().any(|(_, reply)| has_put(reply, before)),
        _ => false,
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
        self.lease(key.lease);
        self.flag("cut", key.is_cut);
        self.0.push('}');
    }

    fn text(&mut self, name: &str, value: impl AsRef<[u8]>) {
        let value = value.as_ref();
        if !value.is_empty() {
            self.0.extend([",\"", name, "\":"]);
            push_quoted(&mut self.0, &encode(&value[..value.len().min(TEXT_BYTES_MAX)]));
        }
    }

    fn flag(&mut self, name: &str, is_set: bool) {
        if is_set {
            self.0.extend([",\"", name, "\":true"]);
        }
    }

    fn number<N: Display + Default + PartialEq>(&mut self, name: &str, number: &N) {
        if *number != N::default() {
            self.push(format_args!(",\"{name}\":{number}"));
        }
    }

    fn lease(&mut self, id: i64) {
        if id != 0 {
            self.push(format_args!(",\"lease\":\"{id:016x}\""));
        }
    }

    fn push(&mut self, text: std::fmt::Arguments<'_>) {
        self.0.write_fmt(text).expect("a string takes all text");
    }
}
