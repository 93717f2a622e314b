//! Log lines about slow requests, as etcd writes them: `apply request took too long` if the store took long, `request stats` if
//! a client waited long.
//!
//! A request that is not slow costs no more than a comparison: texts are built only for a line that is written.

use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use machine::Reply;
use prost::Message as _;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{InternalRaftRequest, RangeRequest, ResponseHeader, TxnRequest};
use text::go_duration::GoDuration;

use crate::admission::Permit;
use crate::context::Context;
use crate::recording::noted;
use crate::redact;
use crate::response::encode::Encode;

/// The fields of `request stats` about a request and its response; −1 where etcd does not count.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Content {
    request_count: i64,
    request_size: i64,
    response_count: i64,
    response_size: i64,
    text: String,
    /// Not logged: the Inspect service keeps it for filters.
    first_key: Bytes,
}

impl Content {
    /// For kinds of requests that etcd does not examine.
    pub(crate) fn unknown() -> Self {
        Self {
            request_count: -1,
            request_size: -1,
            response_count: -1,
            response_size: -1,
            ..Self::default()
        }
    }

    /// For a range; `answer` is the response's count and size, if there is one.
    pub(crate) fn of_range(request: &RangeRequest, answer: Option<(i64, usize)>) -> Self {
        let (response_count, response_len) = answer.unwrap_or_default();
        Self {
            request_count: 0,
            request_size: size(request.encoded_len()),
            response_count,
            response_size: size(response_len),
            text: redact::range(request),
            first_key: request.key.clone(),
        }
    }

    /// For a transaction. The fields are empty if it was refused, as in etcd.
    pub(crate) fn of_txn(
        request: &TxnRequest,
        succeeded: Option<bool>,
        response_len: usize,
    ) -> Self {
        let Some(succeeded) = succeeded else { return Self::default() };
        let branch = if succeeded { &request.success } else { &request.failure };
        Self {
            request_count: size(branch.len()),
            request_size: size(branch.iter().map(prost::Message::encoded_len).sum()),
            response_count: 0,
            response_size: size(response_len),
            text: redact::txn(request),
            first_key: first_key(request).cloned().unwrap_or_default(),
        }
    }

    /// For a request in the log, from its entry.
    pub(crate) fn of_entry(entry: &Bytes, reply: Option<&Reply>, response_len: usize) -> Self {
        let request = InternalRaftRequest::decode(entry.clone()).unwrap_or_default();
        let answered = Self { response_size: size(response_len), ..Self::default() };
        if let Some(put) = &request.put {
            return Self {
                request_count: 1,
                request_size: size(put.encoded_len()),
                text: redact::put(put),
                first_key: put.key.clone(),
                ..answered
            };
        }
        if let Some(delete) = &request.delete_range {
            let response_count = match reply {
                Some(Reply::DeleteRange { deleted, .. } | Reply::Unread { deleted, .. }) => {
                    *deleted
                }
                _ => 0,
            };
            return Self {
                request_size: size(delete.encoded_len()),
                response_count,
                text: redact::delete_range(delete),
                first_key: delete.key.clone(),
                ..answered
            };
        }
        if let Some(txn) = &request.txn {
            let succeeded = match reply {
                Some(Reply::Txn(reply)) => Some(reply.succeeded),
                _ => None,
            };
            return Self::of_txn(txn, succeeded, response_len);
        }
        Self::unknown()
    }
}

fn first_key(txn: &TxnRequest) -> Option<&Bytes> {
    if let Some(compare) = txn.compare.first() {
        return Some(&compare.key);
    }
    match txn.success.iter().chain(&txn.failure).next()?.request.as_ref()? {
        Request::RequestRange(range) => Some(&range.key),
        Request::RequestPut(put) => Some(&put.key),
        Request::RequestDeleteRange(delete) => Some(&delete.key),
        Request::RequestTxn(nested) => first_key(nested),
    }
}

/// Logs a call that took long, and at debug level every call.
pub(crate) fn log_call(context: &Context, permit: &Permit<'_>, content: impl FnOnce() -> Content) {
    log_call_of(context, permit, context.since(permit.started), content);
}

/// Like [`log_call`], for a call that took `took`.
pub(crate) fn log_call_of(
    context: &Context,
    permit: &Permit<'_>,
    took: Duration,
    content: impl FnOnce() -> Content,
) {
    let is_slow = took > context.options.slow_call;
    if !is_slow && !tracing::enabled!(tracing::Level::DEBUG) {
        return;
    }
    write_stats(context, permit, took, is_slow, &content());
}

#[cold]
fn write_stats(
    context: &Context,
    permit: &Permit<'_>,
    took: Duration,
    is_slow: bool,
    content: &Content,
) {
    if is_slow {
        noted::slow(context, permit, &content.text, &content.first_key);
    }
    let start = context.runtime.unix_time().saturating_sub(took);
    let start = Timestamp::UNIX_EPOCH.checked_add(start).unwrap_or(Timestamp::MAX);
    macro_rules! stats {
        ($level:ident) => {
            tracing::$level!(
                "start time" = %start.strftime("%Y-%m-%dT%H:%M:%S%.6fZ"),
                "time spent" = %GoDuration::from(took),
                remote = %permit.caller().remote(),
                "response type" = permit.route.path(),
                "request count" = content.request_count,
                "request size" = content.request_size,
                "response count" = content.response_count,
                "response size" = content.response_size,
                "request content" = content.text.as_str(),
                "request stats"
            )
        };
    }
    if is_slow { stats!(warn) } else { stats!(debug) }
}

/// The line `apply request took too long`.
#[derive(Debug)]
pub struct SlowApply<'a> {
    /// How long it took.
    pub took: Duration,
    /// Longer requests are logged.
    pub expected: Duration,
    /// The kind of a request that did not go through the log, with a space after it; empty for others.
    pub prefix: &'a str,
    /// The request, without values.
    pub request: &'a str,
    /// A description of the response; empty without one.
    pub response: &'a str,
    /// Why there is no response.
    pub error: Option<&'a str>,
}

impl SlowApply<'_> {
    /// Writes the line.
    #[cold]
    pub fn log(&self) {
        tracing::warn!(
            took = %GoDuration::from(self.took),
            expected_duration = %GoDuration::from(self.expected),
            prefix = self.prefix,
            request = self.request,
            response = self.response,
            error = self.error,
            "apply request took too long"
        );
    }
}

/// Returns the size of the response to an entry as etcd measures it: with a header that has the revision only.
pub fn reply_size(revision: i64, reply: &Reply) -> usize {
    size_with_revision(revision, reply)
}

fn size_with_revision(revision: i64, reply: &impl Encode) -> usize {
    let header = ResponseHeader { revision, ..ResponseHeader::default() };
    reply.len(&header)
}

/// Returns the size by the same measure of a response that has `len` bytes with the header `full`.
pub(crate) fn response_size(len: usize, full: &ResponseHeader) -> usize {
    let bare = ResponseHeader { revision: full.revision, ..ResponseHeader::default() };
    (len + bare.encoded_len()).saturating_sub(full.encoded_len())
}

/// Describes the response of a read-only transaction.
pub(crate) fn txn_response(range_counts: &[usize], size: usize) -> String {
    let counts: Vec<String> =
        range_counts.iter().map(|count| format!("range_response_count:{count}")).collect();
    format!("responses:<{}> size:{size}", counts.join(" "))
}

/// Returns how many keys each range of a transaction has returned.
pub(crate) fn range_counts(reply: &Reply) -> Vec<usize> {
    let Reply::Txn(txn) = reply else { return Vec::new() };
    let count = |(_, reply): &(i64, Reply)| match reply {
        Reply::Range(range) => Some(range.kvs.len()),
        _ => None,
    };
    txn.responses.iter().filter_map(count).collect()
}

fn size(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use machine::{RangeReply, TxnReply};

    use super::*;

    /// Returns the peak memory of this process in bytes.
    fn highest_memory() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("known");
        let number: usize = line.trim().trim_end_matches(" kB").parse().expect("a number");
        number << 10
    }

    #[test]
    fn the_size_of_a_reply_is_computed_without_encoding_it() {
        const MIB: usize = 1 << 20;
        let record = Bytes::from(vec![0; MIB]);
        let range = RangeReply { kvs: vec![record; 1000], ..RangeReply::default() };
        let reply = TxnReply { succeeded: true, responses: vec![(7, Reply::Range(range))] };
        let before = highest_memory();
        let reply = Reply::Txn(reply);
        let text = txn_response(&range_counts(&reply), reply_size(7, &reply));
        assert!(text.starts_with("responses:<range_response_count:1000> size:10485"), "{text}");
        assert_eq!(text.len(), 53, "{text}");
        assert!(reply_size(7, &reply) > 1000 * MIB);
        assert!(highest_memory() < before + 500 * MIB);
    }
}
