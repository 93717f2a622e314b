//! `/v2/stats`: what this member counts.

use std::sync::atomic::Ordering;
use std::time::Duration;

use http::{Method, Response, StatusCode};
use jiff::Timestamp;
use machine::schema::go_json;
use port::http::body::ResponseBody;
use port::http::method_not_allowed;
use service::v2::Action;
use text::go_duration::GoDuration;

use super::{Refusal, answer};
use crate::http::serving::Serving;

/// The names of the counters for each action, without `Fail` and `Success`.
const COUNTERS: [(Action, &str); 7] = [
    (Action::Get, "gets"),
    (Action::Set, "sets"),
    (Action::Delete, "delete"),
    (Action::Update, "update"),
    (Action::Create, "create"),
    (Action::CompareAndSwap, "compareAndSwap"),
    (Action::CompareAndDelete, "compareAndDelete"),
];

/// Answers a request; `path` is the rest after `/v2/stats`. Returns `None` if there is no such path.
pub(super) fn respond(
    serving: &Serving,
    path: &str,
    method: &Method,
) -> Option<Response<ResponseBody>> {
    let read = match path {
        "/self" => |serving: &Serving| Ok(own(serving)),
        "/leader" => leader,
        "/store" => |serving: &Serving| Ok(store(serving)),
        _ => return None,
    };
    if method != Method::GET {
        return Some(method_not_allowed("GET"));
    }
    Some(answer(serving, read(serving).map(|text| (StatusCode::OK, text))))
}

fn own(serving: &Serving) -> String {
    let (services, network) = (&serving.services, &serving.metrics.network);
    let (status, cluster) = (services.status(), services.cluster());
    let (id, leader) = (status.member(), status.leader());
    let name = cluster.member(id).map_or("", |member| &member.name);
    let role = if status.is_leader() { "Leader" } else { "Follower" };
    let started = services.unix_time().saturating_sub(services.now().0);
    let since = status.leader_since().0;
    let uptime = services.now().0.saturating_sub(since).as_nanos();
    let uptime = GoDuration::from_nanos(i64::try_from(uptime).unwrap_or(i64::MAX));
    let appends = network.ids().into_iter().filter_map(|id| network.known(id));
    let [sent, received] = appends.fold([0, 0], |[sent, received], peer| {
        let [more_sent, more_received] = peer.appends();
        [sent + more_sent, received + more_received]
    });
    let (name, started, since) = (go_json(&name), time(started), time(started + since));
    format!(
        r#"{{"name":{name},"id":"{id:x}","state":"State{role}","startTime":"{started}","leaderInfo":{{"leader":"{leader:x}","uptime":"{uptime}","startTime":"{since}"}},"recvAppendRequestCnt":{received},"sendAppendRequestCnt":{sent}}}"#
    )
}

fn time(since_1970: Duration) -> Timestamp {
    let nanos = i128::try_from(since_1970.as_nanos()).unwrap_or(i128::MAX);
    Timestamp::from_nanosecond(nanos).unwrap_or(Timestamp::MAX)
}

/// The other members as the leader sees them. What was received from one counts as success: what was sent may not have arrived.
fn leader(serving: &Serving) -> Result<String, Refusal> {
    let status = serving.services.status();
    // etcd-mesos accepts a follower's refusal, and then expects the log to grow too.
    serving.services.show_progress();
    if !status.is_leader() {
        return Err(Refusal(StatusCode::FORBIDDEN, "not current leader".to_owned()));
    }
    let cluster = serving.services.cluster();
    let followers = cluster.members().filter(|member| member.id != status.member());
    let followers = followers.map(|member| {
        let peer = serving.metrics.network.member(member.id);
        let ([fail, success], latency) = (peer.contacts(), peer.latency());
        format!(
            r#""{:x}":{{"latency":{{"current":{},"average":{},"standardDeviation":{},"minimum":{},"maximum":{}}},"counts":{{"fail":{fail},"success":{success}}}}}"#,
            member.id,
            latency.current,
            latency.average(),
            latency.standard_deviation(),
            latency.minimum,
            latency.maximum,
        )
    });
    let followers: Vec<String> = followers.collect();
    Ok(format!(r#"{{"leader":"{:x}","followers":{{{}}}}}"#, status.member(), followers.join(",")))
}

/// The requests to this member. Keys that ended with their leases include those of other clients.
fn store(serving: &Serving) -> String {
    let threads = &serving.services.stats().threads;
    let counters = COUNTERS.iter().map(|(action, name)| {
        let [failed, succeeded] = [0, 1].map(|is_ok| -> u64 {
            let counts = threads.iter().map(|thread| &thread.v2.requests[*action as usize][is_ok]);
            counts.map(|count| count.load(Ordering::Relaxed)).sum()
        });
        format!(r#""{name}Success":{succeeded},"{name}Fail":{failed}"#)
    });
    let counters: Vec<String> = counters.collect();
    let expired = serving.services.reader().stats().leased_deletes;
    let watchers: u64 =
        threads.iter().map(|thread| thread.v2.watchers.load(Ordering::Relaxed)).sum();
    let counters = counters.join(",");
    format!(r#"{{{counters},"expireCount":{expired},"watchers":{watchers}}}"#)
}
