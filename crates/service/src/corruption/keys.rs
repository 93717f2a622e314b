//! Compares the keys of two members while both apply writes and compactions.
//!
//! It uses only requests that etcd 3.5 answers too. A member is hashed at its own current revision,
//! because no other revision is sure to exist there: one restore may have raised the revision, and
//! another one not. Whatever could have an innocent cause gives no result, so callers try again.

use std::time::Duration;

use node::Now;

use super::has_keys;
use crate::context::Context;
use crate::hashes::Hashes;
use crate::runtime::{HashReported, MemberRequest, MemberResponse};

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const HASH_TIMEOUT: Duration = Duration::from_mins(5);
/// The least speed of a comparison that is to be expected, on a slow disk that is busy.
const BYTES_PER_SECOND: u64 = 32 << 20;

/// Returns how long the reads of a comparison may take.
pub(super) fn reading_time(context: &Context) -> Duration {
    Duration::from_secs(context.reader().live_bytes() / BYTES_PER_SECOND)
}

/// Returns whether `peer` has the same keys and history as this member, or `None` if that cannot be
/// told now.
pub(super) async fn is_equal(context: &Context, hashes: &Hashes, peer: u64) -> Option<bool> {
    // A member that restarts between two answers goes back to an earlier revision.
    Some(compare_once(context, hashes, peer).await? || compare_once(context, hashes, peer).await?)
}

async fn compare_once(context: &Context, hashes: &Hashes, peer: u64) -> Option<bool> {
    context.node.read_index().await.ok()?;
    let before = context.reader().revision();
    let theirs = hash_of(context, peer, 0).await?;
    context.node.read_index().await.ok()?;
    if !(before..=context.reader().revision()).contains(&theirs.current) {
        return Some(false);
    }
    let ours = hashes.for_members(context, revision_to_match(theirs)).await.ok()?;
    if !is_comparable(theirs, ours) {
        return None;
    }
    if ours.hash.hash == theirs.hash.hash {
        return Some(true);
    }
    has_keys(context, theirs.current).await.then_some(false)
}

/// Returns those of `peers` that are found to have the keys of `first`, and `first` itself.
pub(super) async fn equal_to(context: &Context, first: u64, peers: &[u64]) -> Vec<u64> {
    let mut equal = vec![first];
    let Some(wanted) = hash_of(context, first, 0).await else { return equal };
    for &peer in peers {
        let found = hash_of(context, peer, revision_to_match(wanted)).await;
        if found.is_some_and(|it| is_comparable(wanted, it) && it.hash.hash == wanted.hash.hash) {
            equal.push(peer);
        }
    }
    equal
}

/// Returns the revision at which to hash another member, after one was hashed at its current one.
///
/// At the revision of a compaction, a member would answer with the hash that the compaction has
/// stored, which covers other records. The current revision is the same one until the next write.
fn revision_to_match(first: HashReported) -> i64 {
    if first.current == first.hash.compact_revision { 0 } else { first.current }
}

/// Returns whether both cover the same records. etcd 3.5 does not say which revision it has hashed.
fn is_comparable(first: HashReported, second: HashReported) -> bool {
    first.hash.compact_revision == second.hash.compact_revision
        && (revision_to_match(first) != 0 || first.current == second.current)
}

/// Hashes `peer` after it has applied all that is committed.
async fn hash_of(context: &Context, peer: u64, revision: i64) -> Option<HashReported> {
    ask(context, peer, MemberRequest::CatchUp, CATCH_UP_TIMEOUT).await?;
    let timeout = HASH_TIMEOUT + reading_time(context);
    match ask(context, peer, MemberRequest::HashKv { revision }, timeout).await? {
        MemberResponse::HashKv(hash) => Some(hash),
        other => unreachable!("a hash is answered by one, not {other:?}"),
    }
}

/// Returns `None` if `peer` refuses, or does not answer in time.
async fn ask(
    context: &Context,
    peer: u64,
    request: MemberRequest,
    timeout: Duration,
) -> Option<MemberResponse> {
    let asked = context.runtime.ask_member(peer, request, Now(context.now().0 + timeout));
    context.within(timeout, asked).await?.ok()
}

#[cfg(test)]
mod tests {
    use machine::KeyValueHash;

    use super::*;

    fn reported(current: i64, compact_revision: i64) -> HashReported {
        HashReported { current, hash: KeyValueHash { hash: 1, compact_revision, revision: 0 } }
    }

    #[test]
    fn only_hashes_of_the_same_records_are_compared() {
        assert_eq!(revision_to_match(reported(9, 5)), 9);
        assert!(is_comparable(reported(9, 5), reported(12, 5)));
        assert!(!is_comparable(reported(9, 5), reported(12, 7)), "a compaction came between");
        assert_eq!(revision_to_match(reported(9, 9)), 0);
        assert!(is_comparable(reported(9, 9), reported(9, 9)));
        assert!(!is_comparable(reported(9, 9), reported(10, 9)), "a write came between");
    }
}
