//! Which calls a member serves in which state (`docs/decisions/0019-sick-members.md`).
//!
//! `testdata/served_calls` has the whole table. A fix for one client library changes a row of it.

use rpc::api::errors;
use rpc::api::method::{Kind, Method};
use rpc::api::status::{Code, Status};

use super::Route;

/// What a member is in, as far as its clients are concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Serving,
    /// Authentication is to come with the initial root.
    AwaitsRoot,
    /// A replica or a rejoining member that has not applied its own addition. It may not know the
    /// users either.
    Joining,
    /// The same after that. Its data may be older than what it has served before.
    CatchingUp,
    /// Its disk has hung for the request timeout, and a majority works without it.
    Stalled,
    /// A replica that has not reached the leader for as long.
    CutOff,
}

/// Calls that are treated alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// gRPC's health check.
    Probe,
    /// The commands of a promotion.
    Standby,
    /// The status and the member list.
    Diagnosis,
    Inspection,
    Renewal,
    /// A renewal in JSON, on a connection whose last one came while the member served every call.
    FirstJsonRenewal,
    /// A get that is not decoded yet. One of the next three classes applies afterwards.
    Get,
    SerializableGet,
    LinearizableGet,
    /// The proxy's health check. The proxy leaves a member that fails it.
    ProxyCheck,
    /// A request of the v2 API.
    V2,
    /// It may be a serializable read.
    Txn,
    RangeStream,
    /// Hashes and defragmentation, which need the disk, but no leader.
    Local,
    /// Any other call with one response.
    Write,
    Snapshot,
    NewWatch,
    Observe,
    HealthWatch,
    /// An open watch stream whose watchers have all asked for progress notifications. Only such a
    /// stream can learn where to resume, so all other open calls continue in every state.
    ResumableWatch,
}

/// What a client has said about itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClientKind {
    /// Whether it is known to repeat refused calls at another member.
    pub(crate) fails_over: bool,
    pub(crate) requires_leader: bool,
}

/// What becomes of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The node may still refuse what needs the leader.
    Serve,
    /// It waits for another state, as on an etcd with a hung disk. At the request timeout, it fails
    /// with this status.
    Wait(Status),
    Refuse(Status),
}

/// Decides about a call that has had no effect yet.
pub(crate) fn verdict(state: State, class: Class, client: ClientKind) -> Verdict {
    use Class::{Diagnosis, Inspection, Probe, Standby};
    match (state, class) {
        (State::Serving, _)
        | (State::AwaitsRoot, Probe)
        | (State::Joining, Standby)
        | (State::CatchingUp, Probe | Standby | Diagnosis)
        | (State::Stalled | State::CutOff, Probe | Standby | Diagnosis | Inspection) => {
            Verdict::Serve
        }
        (State::AwaitsRoot | State::Joining | State::CatchingUp, _) => {
            Verdict::Refuse(errors::CATCHING_UP)
        }
        (State::Stalled, _) => stalled(class, client),
        (State::CutOff, _) => cut_off(class, client),
    }
}

/// A client may have nowhere to go, or no way to go there. For example, python-etcd3 never opens a
/// watch again, and Node's etcd3 picks any endpoint for its renewals. So only the clients that fail
/// over are sent away.
fn stalled(class: Class, client: ClientKind) -> Verdict {
    let refusal = refusal(class, client, errors::DISK_STALLED);
    match (class, client.fails_over) {
        // The leader renews a lease, and this member's disk has no part in that.
        (Class::Renewal | Class::Get | Class::SerializableGet | Class::V2, _)
        | (Class::NewWatch | Class::ResumableWatch | Class::ProxyCheck, false) => Verdict::Serve,
        // Renewals are all that a standby of Patroni sends. While they work, it stays with its
        // silent watch, and does not replace a dead primary. After one broken connection it moves,
        // and a primary with one endpoint returns with a plain `Renewal`.
        (Class::FirstJsonRenewal, _) | (_, true) => Verdict::Refuse(refusal.with_goaway()),
        (_, false) => Verdict::Wait(refusal),
    }
}

/// A replica keeps serving serializable reads to its region.
fn cut_off(class: Class, client: ClientKind) -> Verdict {
    match class {
        Class::Get
        | Class::SerializableGet
        | Class::ProxyCheck
        | Class::V2
        | Class::Txn
        | Class::RangeStream
        | Class::Local
        | Class::ResumableWatch => Verdict::Serve,
        // After any other error, such watchers would come back, and not learn that data is old.
        Class::NewWatch | Class::Observe if client.requires_leader => {
            Verdict::Refuse(errors::NO_LEADER)
        }
        _ => Verdict::Refuse(refusal(class, client, errors::CUT_OFF)),
    }
}

/// Puts `cause` in the words that make the client do the right thing.
fn refusal(class: Class, client: ClientKind, cause: Status) -> Status {
    match class {
        // A backup job has only this endpoint, and would repeat its call without end.
        Class::Snapshot => Status { code: Code::FailedPrecondition, ..cause },
        // Only after these words does etcd's Go client repeat a write at another member.
        Class::Write | Class::Txn | Class::Local if client.fails_over => errors::NO_CONNECTION,
        _ => cause,
    }
}

impl Class {
    pub(crate) fn of(route: Route) -> Self {
        let Route::Rpc(method) = route else { return Self::V2 };
        match method {
            Method::HealthCheck | Method::HealthList => Self::Probe,
            _ if method.is_standby() => Self::Standby,
            _ if method.is_diagnosis() => Self::Diagnosis,
            _ if method.is_inspection() => Self::Inspection,
            Method::LeaseKeepAlive => Self::Renewal,
            Method::Range => Self::Get,
            Method::Txn => Self::Txn,
            Method::RangeStream => Self::RangeStream,
            Method::Hash | Method::HashKv | Method::Defragment => Self::Local,
            Method::Snapshot => Self::Snapshot,
            Method::Watch => Self::NewWatch,
            Method::Observe => Self::Observe,
            _ if method.kind() == Kind::Unary => Self::Write,
            _ => Self::HealthWatch,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;

    const STATES: [State; 6] = {
        use State::*;
        [Serving, AwaitsRoot, Joining, CatchingUp, Stalled, CutOff]
    };
    #[rustfmt::skip]
    const CLASSES: [Class; 20] = {
        use Class::*;
        [
            Probe, Standby, Diagnosis, Inspection, Renewal, FirstJsonRenewal, Get, SerializableGet,
            LinearizableGet, ProxyCheck, V2, Txn, RangeStream, Local, Write, Snapshot, NewWatch,
            Observe, HealthWatch, ResumableWatch,
        ]
    };

    fn text(state: State, class: Class, client: ClientKind) -> String {
        let (action, status) = match verdict(state, class, client) {
            Verdict::Serve => return "serve".to_owned(),
            Verdict::Wait(status) => ("wait, then", status),
            Verdict::Refuse(status) if status.asks_goaway => ("GOAWAY and", status),
            Verdict::Refuse(status) => ("refuse:", status),
        };
        format!("{action} {} {:?}", status.code.name(), status.message)
    }

    /// Prints one line for a class, or one for each kind of client that is treated differently.
    fn rows(state: State, class: Class) -> Vec<(&'static str, String)> {
        let of = |fails_over, requires_leader| {
            text(state, class, ClientKind { fails_over, requires_leader })
        };
        // The rows leave out no combination.
        assert!(of(true, true) == of(true, false) || of(true, true) == of(false, true));
        let plain = of(false, false);
        let kinds = [("fails over", of(true, false)), ("requires a leader", of(false, true))];
        let mut rows = vec![("", plain.clone())];
        rows.extend(kinds.into_iter().filter(|(_, verdict)| *verdict != plain));
        rows
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a test reads and writes its golden file")]
    fn the_golden_file_has_the_table() {
        let mut table = String::new();
        for state in STATES {
            writeln!(table, "{state:?}").unwrap();
            for class in CLASSES {
                for (client, verdict) in rows(state, class) {
                    writeln!(table, "  {:18}{client:18}{verdict}", format!("{class:?}")).unwrap();
                }
            }
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/served_calls");
        if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
            std::fs::write(path, &table).unwrap();
        }
        assert_eq!(std::fs::read_to_string(path).unwrap(), table, "set UPDATE_GOLDENFILES=1");
    }
}
