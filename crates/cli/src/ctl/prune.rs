//! `lease prune`: revokes the leases that clients have leaked.
//!
//! A lease without keys may belong to a session that is about to take a lock. Such a session renews
//! its lease, so only leases that nobody has renewed for a long time count as leaked.

use std::cell::Cell;
use std::time::Duration;

use client::{Client, Code, Error};
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use tools::command::{Command, Flag, Invocation, Kind, run};
use tools::exit::{ERROR, Failure};
use tools::progress::showing;
use tools::session::context::Context;
use tools::session::{log, print};
use tools::wording::{counted, is_json};

use super::move_leader::leader_at;

const APPLY: Flag = Flag::switch("apply", "Revoke the leases; without it, only count them");
const IDLE: Flag = Flag::with(
    "idle",
    Kind::Duration,
    "0s",
    "Spare the leases that were granted or renewed within this time (default: half of their TTL, \
     and at least 10m)",
);

const IDLE_MIN: Duration = Duration::from_mins(10);
/// Calls at a time.
const CALLS_MAX: usize = 64;

pub(super) const PRUNE: Command = Command {
    is_exact: true,
    ..Command::leaf("prune", "Revokes idle leases that have no keys", run!(prune))
        .example("  etcdctl lease prune\n  etcdctl lease prune --idle 1h --apply")
        .flags(&[APPLY, IDLE])
};

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    applied: bool,
    leaked: u64,
    /// Granted or renewed within `--idle`.
    recent: u64,
    with_keys: u64,
}

enum Found {
    Leaked,
    Recent,
    WithKeys,
    Ended,
}

async fn prune(invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.texts("lease prune takes no arguments")?;
    let (values, applies) = (&invocation.values, invocation.values.bool(&APPLY));
    let idle = values.is_set(IDLE.name).then(|| values.duration(&IDLE));
    if idle.is_some_and(|idle| idle < Duration::from_secs(1)) {
        return Err(Failure::bad_arguments("--idle must be at least 1s: a new lease has no keys"));
    }
    // The client would warn of each lease that ends meanwhile.
    if !invocation.values.is_set("debug") {
        log::start_quietly();
    }
    let context = Context::new(&invocation)?;
    let is_json = is_json(context.printer.format)?;
    let mut client = context.client().await?;
    if applies {
        client = leader(&client.with_timeout(context.command_timeout)).await?;
    }
    let client = || client.with_timeout(context.command_timeout);
    let leases = client().lease_leases().await?.leases;
    let (mut report, done) = (Report { applied: applies, ..Report::default() }, Cell::new(0));
    let each = stream::iter(&leases).map(|lease| examine(client(), lease.id, idle, applies));
    let mut each = each.buffer_unordered(CALLS_MAX);
    let work = async {
        while let Some(found) = each.next().await {
            match found? {
                Found::Leaked => report.leaked += 1,
                Found::Recent => report.recent += 1,
                Found::WithKeys => report.with_keys += 1,
                Found::Ended => {}
            }
            done.update(|done| done + 1);
        }
        Ok::<_, Error>(())
    };
    let ended = showing(|| format!("checked {} of {}", done.get(), leases.len()), work).await;
    print(&if is_json { format!("{}\n", serde_json::json!(report)) } else { report.text() })?;
    ended.map_err(|error| {
        let rest = if error.code() == Some(Code::Unimplemented) {
            "this leader cannot revoke a lease on the condition that it has no keys"
        } else {
            "the other leases were not checked"
        };
        Failure::new(ERROR, format!("{error}; {rest}"))
    })
}

/// Returns a client of the leader, which alone can tell that a lease gets no key meanwhile.
async fn leader(client: &Client) -> Result<Client, Failure> {
    let members = client.member_list(true).await?.members;
    let listed = members.iter().flat_map(|member| &member.client_urls);
    for endpoint in client.endpoints().iter().chain(listed) {
        if let Ok(Some((leader, _id))) = leader_at(client, endpoint).await {
            return Ok(leader);
        }
    }
    Err(Failure::new(ERROR, "cannot reach the leader; add its address to --endpoints"))
}

async fn examine(
    client: Client,
    id: i64,
    idle: Option<Duration>,
    applies: bool,
) -> Result<Found, Error> {
    // The keys come second, because a lease may have millions, and most that are in use are recent.
    for with_keys in [false, true] {
        let lease = client.lease_time_to_live(id, with_keys).await?;
        if lease.ttl < 0 {
            return Ok(Found::Ended);
        }
        // Clients renew a lease after a third of its TTL.
        let half = Duration::from_secs(lease.granted_ttl.unsigned_abs() / 2);
        let idle = idle.unwrap_or_else(|| half.max(IDLE_MIN));
        // The time that is left is rounded down.
        if u64::try_from(lease.granted_ttl - lease.ttl - 1).unwrap_or(0) < idle.as_secs() {
            return Ok(Found::Recent);
        }
        if !lease.keys.is_empty() {
            return Ok(Found::WithKeys);
        }
    }
    if applies {
        match client.lease_revoke_empty(id).await {
            Err(error) if error.is_lease_not_found() => {
                let has_ended = client.lease_time_to_live(id, false).await?.ttl < 0;
                return Ok(if has_ended { Found::Ended } else { Found::WithKeys });
            }
            revoked => revoked.map(drop)?,
        }
    }
    Ok(Found::Leaked)
}

impl Report {
    fn text(&self) -> String {
        let (verb, next) = match (self.applied, self.leaked) {
            (true, _) => ("revoked", ""),
            (false, 0) => ("would revoke", ""),
            (false, _) => ("would revoke", "Nothing was revoked. Repeat with --apply.\n"),
        };
        let [leaked, recent, with_keys] =
            [self.leaked, self.recent, self.with_keys].map(|count| counted(count, "lease"));
        format!(
            "{verb} {leaked} without keys\nspared {recent} that may be in use (see --idle), and \
             {with_keys} with keys\n{next}"
        )
    }
}
