//! Checks the responses that clients get.
//!
//! The response to a write is that of its log entry. A read is right if it returns the state at its
//! revision, and if that is not older than what clients had seen when they asked.

use bytes::Bytes;
use node::{Failure, Shedding};
use proto::etcdserverpb as pb;
use rpc::api::errors;
use rpc::api::status::{Code, Status};
use service::IntoStatus as _;

use super::log::Checker;
use super::{Violation, answers, check, check_equal};
use crate::client::Request;
use crate::history::Call;
use crate::model::Reply;

/// A correct result of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// An answer, at this revision; 0 for those without one.
    Answer(i64),
    /// A refusal.
    Refusal,
    /// The member could not answer.
    Failure,
}

/// Reasons for which a member cannot answer.
pub const FAILURES: [Failure; 15] = [
    Failure::Shedding(Shedding::Stalled),
    Failure::Shedding(Shedding::CutOff),
    Failure::TooManyRequests,
    Failure::TimedOut,
    Failure::TimedOutLeaderFail,
    Failure::TimedOutConnectionLost,
    Failure::LeaderChanged,
    Failure::NoLeader,
    Failure::NotLeader,
    Failure::NoTransferee,
    Failure::TransferTimedOut,
    Failure::LearnerNotReady,
    Failure::MemberNotFound,
    Failure::NotPrimary,
    Failure::Stopped,
];

/// Returns whether a member could not answer. Locks and elections report all errors with the same
/// code, so the message counts.
pub fn invites_repeat(status: &Status) -> bool {
    let is_it = |failure: &Failure| failure.into_status().message == status.message;
    FAILURES.iter().any(is_it) || status.message == errors::NO_CONNECTION.message
}

impl Checker {
    /// Checks the result of a call.
    pub fn result(
        &self,
        call: &Call,
        result: &Result<Bytes, Status>,
    ) -> Result<Verdict, Violation> {
        let Call { request, expected, .. } = call;
        match (result, expected) {
            (Err(status), _) => self.refused(call, status),
            (Ok(message), _) => {
                let message = message.clone();
                let revision = match (request, expected) {
                    (Request::Range(range), _) => {
                        let (at, compacted) = (range.revision, call.compacted);
                        check(at <= 0 || at >= compacted, || {
                            format!("a range at {at} is answered, but {compacted} is compacted")
                        })?;
                        self.range(range, answers::decode(message)?, call.floor)?
                    }
                    (Request::RangeStream(range), _) => {
                        let stream: pb::RangeStreamResponse = answers::decode(message)?;
                        let response = stream.range_response.unwrap_or_default();
                        self.range(range, response, call.floor)?
                    }
                    (Request::Leader(leader), _) => {
                        self.leader(&leader.name, message, call.floor)?
                    }
                    (Request::Hash(hash), _) => {
                        self.hash(hash.revision, answers::decode(message)?)?
                    }
                    (Request::Txn(txn), None) => {
                        self.local_txn(txn, answers::decode(message)?, call.floor)?
                    }
                    (request, Some(expected)) if request.has_reply() => {
                        let (revision, reply) = answers::reply(request, message)?;
                        let found = (revision, Ok(reply));
                        let expected = match (request, &expected.result) {
                            // The v2 API has its keys in the range, which is deleted in two parts.
                            (Request::Delete(_), Ok(Reply::Txn(_, parts))) => {
                                (expected.revision, Ok(answers::merged(parts)))
                            }
                            (_, result) => (expected.revision, result.clone()),
                        };
                        check_equal(format_args!("the answer to {request:?}"), &found, &expected)?;
                        revision
                    }
                    _ => 0,
                };
                Ok(Verdict::Answer(revision))
            }
        }
    }

    fn refused(&self, call: &Call, status: &Status) -> Result<Verdict, Violation> {
        let Call { request, expected, .. } = call;
        let is_abandoned = status.message.starts_with(&*errors::DEFRAGMENT_GIVEN_UP.message);
        if is_abandoned || invites_repeat(status) {
            return Ok(Verdict::Failure);
        }
        if status.code == Code::Internal || *status == errors::APPLIED_THEN_COMPACTED {
            return Ok(Verdict::Failure);
        }
        let is_expected = match expected {
            _ if request.is_recipe() || request.changes_members() => true,
            Some(expected) => {
                let refusal = expected.result.as_ref().err();
                refusal.is_some_and(|refusal| refusal.into_status() == *status)
            }
            None => self.may_refuse(call, status),
        };
        let is_full = *status == errors::NO_SPACE && request.takes_space();
        let is_learner = *status == errors::NOT_SUPPORTED_FOR_LEARNER;
        let is_reserved = *status == errors::RESERVED_KEY
            && matches!(request, Request::Put(put) if put.key.starts_with(super::v2::KEYS));
        check(is_expected || is_full || is_learner || is_reserved, || {
            format!("{request:?} is refused: {status}, expected {expected:?}")
        })?;
        Ok(Verdict::Refusal)
    }

    /// Returns whether a read may be refused.
    fn may_refuse(&self, call: &Call, status: &Status) -> bool {
        let revisions = match &call.request {
            Request::Txn(txn) => asked_revisions(txn),
            request => vec![asked_revision(request)],
        };
        let compacted = self.model().stand().compacted;
        // A compaction may remove what is still to be sent.
        let is_overtaken = matches!(call.request, Request::RangeStream(_))
            && *status == errors::COMPACTED
            && call.revision < compacted;
        is_overtaken
            || revisions.into_iter().any(|revision| {
                (*status == errors::COMPACTED && revision > 0 && revision < compacted)
                    || (*status == errors::FUTURE_REVISION && revision > call.revision)
            })
    }

    /// Checks the answer to a range, and returns its revision.
    pub fn range(
        &self,
        request: &pb::RangeRequest,
        response: pb::RangeResponse,
        floor: i64,
    ) -> Result<i64, Violation> {
        let (revision, found) = answers::range(response);
        self.is_current(revision, if request.serializable { 0 } else { floor })?;
        let at = if request.revision <= 0 { revision } else { request.revision };
        check(at <= revision, || format!("a range at {at} is answered at {revision}"))?;
        let expected = self.model().page(request, at);
        check_equal(format_args!("a range at {at}, {request:?},"), &found, &expected)?;
        Ok(revision)
    }

    /// Checks the answer to a transaction that did not go through the log.
    fn local_txn(
        &self,
        request: &pb::TxnRequest,
        response: pb::TxnResponse,
        floor: i64,
    ) -> Result<i64, Violation> {
        let (revision, found) = answers::txn(response);
        let is_serializable = ranges_of(request).next().is_some()
            && ranges_of(request).all(|range| range.serializable);
        self.is_current(revision, if is_serializable { 0 } else { floor })?;
        let expected = self.model().read_txn(request, revision);
        check_equal(
            format_args!("the answer at {revision} to {request:?}"),
            &Ok(found),
            &expected,
        )?;
        Ok(revision)
    }

    /// Checks a hash.
    pub fn hash(&self, asked: i64, response: pb::HashKvResponse) -> Result<i64, Violation> {
        let pb::HashKvResponse { header, hash, compact_revision, hash_revision } = response;
        let revision = answers::revision(header);
        self.is_current(revision, 0)?;
        let at = if asked <= 0 { revision } else { asked };
        check_equal("a hash's revision", &hash_revision, &at)?;
        check(compact_revision <= self.model().stand().compacted, || {
            format!("a hash at {at} has compacted revision {compact_revision}")
        })?;
        if let Some(expected) = self.model().hash(at, compact_revision) {
            check_equal(format_args!("the hash at {at}"), &hash, &expected)?;
        }
        Ok(revision)
    }

    pub(super) fn is_current(&self, revision: i64, floor: i64) -> Result<(), Violation> {
        let current = self.model().stand().revision;
        check((floor..=current).contains(&revision), || {
            format!("a read at {revision}, but {floor} was seen, and {current} is current")
        })
    }
}

/// Returns the revision that a read asks for, or 0.
fn asked_revision(request: &Request) -> i64 {
    match request {
        Request::Range(range) | Request::RangeStream(range) => range.revision,
        Request::Hash(hash) => hash.revision,
        _ => 0,
    }
}

/// Returns the revisions that a transaction asks for, on all levels.
fn asked_revisions(txn: &pb::TxnRequest) -> Vec<i64> {
    let mut revisions: Vec<i64> = ranges_of(txn).map(|range| range.revision).collect();
    for op in txn.success.iter().chain(&txn.failure) {
        if let Some(pb::request_op::Request::RequestTxn(nested)) = &op.request {
            revisions.extend(asked_revisions(nested));
        }
    }
    revisions
}

fn ranges_of(txn: &pb::TxnRequest) -> impl Iterator<Item = &pb::RangeRequest> {
    txn.success.iter().chain(&txn.failure).filter_map(|op| match &op.request {
        Some(pb::request_op::Request::RequestRange(range)) => Some(range),
        _ => None,
    })
}
