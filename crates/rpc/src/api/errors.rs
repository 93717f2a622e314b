//! etcd's error table: gRPC codes and texts.

use super::status::{Code, Status};

/// Precedes the activity in the status of a member that is being repaired. `doctor` looks for it.
pub const REPAIRING_PREFIX: &str = "the member repairs itself: ";

/// Precedes the prefix in the refusal of a put for a limit. `revert` looks for it.
pub const FULL_PREFIX: &str = "etcdserver: prefix ";

macro_rules! table {
    ($($(#[$doc:meta])* $name:ident = $code:ident, $text:literal;)+) => {
        $($(#[$doc])* pub const $name: Status = Status::fixed(Code::$code, $text);)+

        /// Every row, for the test that compares with the specification.
        #[cfg(test)]
        const ROWS: &[(Code, &str)] = &[$((Code::$code, $text)),+];
    };
}

table! {
    /// An empty key.
    EMPTY_KEY = InvalidArgument, "etcdserver: key is not provided";
    /// `ignore_value` or `ignore_lease` on an absent key, or an operation without content.
    KEY_NOT_FOUND = InvalidArgument, "etcdserver: key not found";
    /// `ignore_value` with a value.
    VALUE_PROVIDED = InvalidArgument, "etcdserver: value is provided";
    /// `ignore_lease` with a lease.
    LEASE_PROVIDED = InvalidArgument, "etcdserver: lease is provided";
    /// More operations than `--max-txn-ops`.
    TOO_MANY_OPS = InvalidArgument, "etcdserver: too many operations in txn request";
    /// Put/put or put/delete overlap in one branch.
    DUPLICATE_KEY = InvalidArgument, "etcdserver: duplicate key given in txn request";
    /// `client-api-version` is not UTF-8.
    INVALID_CLIENT_API_VERSION = InvalidArgument, "etcdserver: invalid client api version";
    /// Sort order or target outside the enumeration.
    INVALID_SORT_OPTION = InvalidArgument, "etcdserver: invalid sort option";
    /// A revision below the compacted one.
    COMPACTED = OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    /// A revision above the current one.
    FUTURE_REVISION = OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    /// The quota is used up, or a NOSPACE alarm is set.
    NO_SPACE = ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    /// An unknown lease.
    LEASE_NOT_FOUND = NotFound, "etcdserver: requested lease not found";
    /// A lease id in use.
    LEASE_EXISTS = FailedPrecondition, "etcdserver: lease already exists";
    /// A ttl above 9,000,000,000 s.
    LEASE_TTL_TOO_LARGE = OutOfRange, "etcdserver: too large lease TTL";
    /// A watch stream ended by its context.
    WATCH_CANCELED = Canceled, "etcdserver: watch canceled";
    /// A member id in use.
    MEMBER_EXISTS = FailedPrecondition, "etcdserver: member ID already exist";
    /// A peer URL in use.
    PEER_URL_EXISTS = FailedPrecondition, "etcdserver: Peer URLs already exists";
    /// An unknown or removed member.
    MEMBER_NOT_FOUND = NotFound, "etcdserver: member not found";
    /// Promotion of a voter.
    MEMBER_NOT_LEARNER = FailedPrecondition, "etcdserver: can only promote a learner member";
    /// Peer URLs that are none, or none at all.
    MEMBER_BAD_URLS = InvalidArgument, "etcdserver: given member URLs are invalid";
    /// A change that would leave too few members that have started. etcd declares another code and sends this one.
    MEMBER_NOT_ENOUGH_STARTED = Unknown, "etcdserver: re-configuration failed due to not enough started members";
    /// A change while too few members are connected.
    UNHEALTHY = Unavailable, "etcdserver: unhealthy cluster";
    /// A learner that is too far behind to get a vote.
    LEARNER_NOT_READY = FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    /// More learners than `--max-learners`.
    TOO_MANY_LEARNERS = FailedPrecondition, "etcdserver: too many learner members in cluster";
    /// An encoded request above `--max-request-bytes`.
    REQUEST_TOO_LARGE = InvalidArgument, "etcdserver: request is too large";
    /// Proposals in flight are at their bound. etcd sends this with code Unknown.
    TOO_MANY_REQUESTS = Unknown, "etcdserver: too many requests";
    /// A grant that would be added beside the permission that it should replace. etcd reports success.
    GRANT_LEAVES_WIDER = FailedPrecondition, "the role could keep its present access to this range; revoke that permission first, then grant the new one";
    /// A watch stream that has waited for its client until the history of a long revision was gone. etcd keeps those events in memory.
    EVENTS_COMPACTED = Unavailable, "a revision was compacted before its events were read; open a new stream";
    /// A stream whose login, certificate or permission has ended. In etcd the stream continues.
    OPEN_NEW_STREAM = Unavailable,
        "the permissions of this stream have changed; open a new stream";
    /// A forwarded keep-alive whose member has checked outdated keys. No client gets it.
    LEASE_KEYS_CHANGED = Aborted, "the lease has other keys";
    /// The process is near its memory limit. etcd would be killed.
    MEMORY_LOW = ResourceExhausted, "the member is short of memory; try again later, raise its limit, or delete keys and compact";
    /// The member sheds its clients because of its disk. etcd lets them wait.
    DISK_STALLED = Unavailable, "the disk of this member is stalled; use another member";
    /// The same because of the network.
    CUT_OFF = Unavailable, "this member does not reach the leader; use another member";
    /// Either of them, in the words after which etcd's Go client repeats a write.
    NO_CONNECTION = Unavailable, "there is no connection available";
    /// Incomplete messages are at their bound. etcd has none.
    TOO_MANY_INCOMPLETE = ResourceExhausted, "too many incomplete messages";
    /// A request that began to arrive and did not continue. etcd waits without end.
    REQUEST_STALLED = Aborted, "the rest of the request did not arrive in time (64 KiB in 10 s)";
    /// Answers hold all the memory they may. etcd has no such bound.
    NO_ANSWER_ROOM = ResourceExhausted, "no memory for the answer (--answer-memory-bytes): ask for less with a limit or a smaller range, or do not sort";
    /// A write that was applied, but whose answer would take more memory than answers may. etcd has no such bound.
    APPLIED_WITHOUT_ANSWER = ResourceExhausted, "the request was applied, but its response was too large for the memory for answers (--answer-memory-bytes)";
    /// A write whose answer holds records that a compaction has removed before they were read. etcd reads them while it applies the write.
    APPLIED_THEN_COMPACTED = OutOfRange, "the request was applied, but a compaction has removed the revision of its response";
    /// A change of keys that belong to the v2 API. etcd has none.
    RESERVED_KEY = PermissionDenied, "keys that begin with \"\\0v2\" belong to the v2 API (--enable-v2)";
    /// A deletion in a transaction that would take the rules with it. etcd has none.
    DELETES_RULES = PermissionDenied, "this range includes the limits and suspensions below \"\\0quorate/\"; begin the range after them";
    /// Any call of a suspended user. etcd has none.
    USER_SUSPENDED = PermissionDenied, "the user is suspended; an administrator can end that with `quorate ctl user resume`";
    /// A lease whose ID belongs to the v2 API. etcd has none.
    RESERVED_LEASE = PermissionDenied, "the lease belongs to the v2 API (--enable-v2)";
    /// A call that would get around the users of the v2 API. etcd 3.7 has none.
    NEEDS_ROOT_OF_V2 = PermissionDenied, "authentication of the v2 API is enabled: log in as one of its users with the role root";
    /// A request of a page, for which the browser has shown its certificate. etcd's gateway takes no certificate for a user.
    CERTIFICATE_OF_BROWSER = PermissionDenied, "a client certificate does not count as the user of a request with an Origin header: send a token";
    /// Authentication cannot be switched on without its first user.
    ROOT_USER_NOT_EXIST = FailedPrecondition, "etcdserver: root user does not exist";
    /// Nor if that user is no administrator.
    ROOT_ROLE_NOT_EXIST = FailedPrecondition, "etcdserver: root user does not have root role";
    /// The name of a user that is there.
    USER_EXISTS = FailedPrecondition, "etcdserver: user name already exists";
    /// No user where one is needed.
    USER_EMPTY = InvalidArgument, "etcdserver: user name is empty";
    /// An unknown user.
    USER_NOT_FOUND = FailedPrecondition, "etcdserver: user name not found";
    /// The name of a role that is there.
    ROLE_EXISTS = FailedPrecondition, "etcdserver: role name already exists";
    /// A role without a name.
    ROLE_EMPTY = InvalidArgument, "etcdserver: role name is empty";
    /// An unknown role.
    ROLE_NOT_FOUND = FailedPrecondition, "etcdserver: role name not found";
    /// A grant without a permission.
    PERMISSION_NOT_GIVEN = InvalidArgument, "etcdserver: permission not given";
    /// A user without the right to it.
    PERMISSION_DENIED = PermissionDenied, "etcdserver: permission denied";
    /// A role to revoke that the user does not have.
    ROLE_NOT_GRANTED = FailedPrecondition, "etcdserver: role is not granted to the user";
    /// A permission to revoke that the role does not have.
    PERMISSION_NOT_GRANTED = FailedPrecondition, "etcdserver: permission is not granted to the role";
    /// Users or roles have changed since the token was made.
    AUTH_REVISION_OLD = InvalidArgument, "etcdserver: revision of auth store is old";
    /// A permission for no range, or a change that would lock everybody out.
    INVALID_AUTH_MANAGEMENT = InvalidArgument, "etcdserver: invalid auth management";
    /// The hash of a password that is none. etcd sends this with code Unknown.
    PASSWORD_NOT_DECODABLE = Unknown, "auth: authentication failed, password was given for no password user";
    /// A wrong password, or an unknown user.
    AUTH_FAILED = InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    /// A token that no member has created, or that has expired.
    INVALID_AUTH_TOKEN = Unauthenticated, "etcdserver: invalid auth token";
    /// A token was asked for where none is needed.
    AUTH_NOT_ENABLED = FailedPrecondition, "etcdserver: authentication is not enabled";
    /// No leader is known.
    NO_LEADER = Unavailable, "etcdserver: no leader";
    /// Only the leader can do this.
    NOT_LEADER = FailedPrecondition, "etcdserver: not leader";
    /// The leader changed during a linearizable read.
    LEADER_CHANGED = Unavailable, "etcdserver: leader changed";
    /// The member is stopping.
    STOPPED = Unavailable, "etcdserver: server stopped";
    /// No result in time.
    TIMEOUT = Unavailable, "etcdserver: request timed out";
    /// No result in time after a leader failure.
    TIMEOUT_LEADER_FAIL = Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    /// No result in time without a quorum.
    TIMEOUT_CONNECTION_LOST = Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    /// A CORRUPT alarm is set.
    CORRUPT = DataLoss, "etcdserver: corrupt cluster";
    /// The other member did not begin to lead in time.
    TIMEOUT_LEADER_TRANSFER = Unknown, "etcdserver: request timed out, leader transfer took too long";
    /// Not allowed on a learner.
    NOT_SUPPORTED_FOR_LEARNER = FailedPrecondition, "etcdserver: rpc not supported for learner";
    /// The member has not caught up with a leader since its start.
    CATCHING_UP = Unavailable, "the member is catching up with its cluster; use another one";
    /// A promotion of one replica to a voter.
    REPLICA_PROMOTED = FailedPrecondition, "the learner is a replica; restart it without --replica before you promote it";
    /// A transferee that cannot lead.
    BAD_LEADER_TRANSFEREE = FailedPrecondition, "etcdserver: bad leader transferee";
    /// Not `X.Y` or `X.Y.Z`.
    WRONG_DOWNGRADE_VERSION_FORMAT = InvalidArgument, "etcdserver: wrong downgrade target version format";
    /// Not one minor below the cluster's version.
    INVALID_DOWNGRADE_TARGET_VERSION = InvalidArgument, "etcdserver: invalid downgrade target version";
    /// The cluster's version is not decided yet.
    CLUSTER_VERSION_UNAVAILABLE = FailedPrecondition, "etcdserver: cluster version not found during downgrade";
    /// A downgrade is under way.
    DOWNGRADE_IN_PROCESS = FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    /// A deposed leader was asked to renew a lease.
    NOT_PRIMARY_LESSOR = Unknown, "not a primary lessor";
    /// A rewrite of the backend's file that the disk did not allow. etcd sends the disk's error, also with code Unknown.
    DEFRAGMENT_GIVEN_UP = Unknown, "etcdserver: defragmentation failed";
    /// The caller's deadline passed inside a handler.
    DEADLINE_EXCEEDED = DeadlineExceeded, "context deadline exceeded";
    /// The caller went away.
    CANCELED = Canceled, "context canceled";
    /// A downgrade request without a known action.
    UNKNOWN_METHOD = Unknown, "etcdserver: unknown method";
    /// An unknown health service.
    UNKNOWN_HEALTH_SERVICE = NotFound, "unknown service";
    /// `RangeStream` with an order it cannot stream.
    RANGE_STREAM_SORT = Unimplemented, "RangeStream does not support custom sort orders";
    /// `RangeStream` with revision filters.
    RANGE_STREAM_FILTER = Unimplemented, "RangeStream does not support revision filters";
    /// `Proclaim` by someone who does not lead.
    ELECTION_NOT_LEADER = Unknown, "election: not leader";
    /// `Leader` of an election without one.
    ELECTION_NO_LEADER = Unknown, "election: no leader";
    /// An election request without its leader key.
    ELECTION_LEADER_MISSING = Unknown, "\"leader\" field must be provided";
    /// A waiter whose own key vanished.
    MUTEX_SESSION_EXPIRED = Unknown, "mutex: session is expired";
    /// A wait for a deletion whose watch ended.
    LOST_WATCHER = Unknown, "lost watcher waiting for delete";
}

/// Returns whether one of the server's bounds has ended a call that may succeed later.
pub fn is_overload(status: &Status) -> bool {
    [MEMORY_LOW, TOO_MANY_REQUESTS, TOO_MANY_INCOMPLETE, REQUEST_STALLED, NO_ANSWER_ROOM]
        .contains(status)
}

/// Gives an overload the code after which clients open their watch stream again.
///
/// After another code, etcd's Go client closes the channels of all watchers. Its recipes take that
/// for the awaited event: `Barrier.Wait` succeeds while the barrier is held.
pub fn resumable(status: Status) -> Status {
    if is_overload(&status) { Status { code: Code::Unavailable, ..status } } else { status }
}

/// Returns the error of a response of `len` bytes where at most `max` are sent, with grpc-go's texts.
pub fn answer_too_large(len: usize, max: usize) -> Status {
    let text = if u32::try_from(len).is_ok() {
        format!("trying to send message larger than max ({len} vs. {max})")
    } else {
        format!("grpc: message too large ({len} bytes)")
    };
    Status::new(Code::ResourceExhausted, text)
}

/// Returns the error of a request message of `len` bytes where at most `max` are accepted.
pub fn message_too_large(len: usize, max: usize) -> Status {
    let text = format!("grpc: received message larger than max ({len} vs. {max})");
    Status::new(Code::ResourceExhausted, text)
}

/// Returns the error of a key of the v2 API that something else has written, which only members that do not protect them allow.
pub fn not_of_v2(key: &[u8]) -> Status {
    let key = key.escape_ascii();
    Status::new(Code::DataLoss, format!("the key {key} was not written by the v2 API"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn texts_are_unique_and_name_their_origin() {
        let texts: BTreeSet<_> = ROWS.iter().map(|(_, text)| *text).collect();
        assert_eq!(texts.len(), ROWS.len());
        assert_eq!(ROWS.iter().filter(|(_, text)| text.starts_with("etcdserver: ")).count(), 60);
    }
}
