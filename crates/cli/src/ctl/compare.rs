//! `compare`: whether all members have the same member list, keys, values, history, users, roles and leases.

mod records;

use std::time::Duration;

use client::{Client, Code, Error};
use futures_util::future::join_all;
use proto::etcdserverpb::{HashKvResponse, Member};
use serde_json::json;
use tools::command::{Command, Invocation, run};
use tools::exit::{ERROR, Failure};
use tools::inspect::member_lists;
use tools::progress::while_waiting;
use tools::session::context::Context;
use tools::session::print;
use tools::wording::{columns, is_json};

use super::endpoint::hash_at;

/// A member may lag, or a compaction may come between two hashes.
const ATTEMPTS_MAX: usize = 10;
const PAUSE: Duration = Duration::from_millis(500);
/// A hash reads the whole database. `--command-timeout` replaces this.
const HASH_TIMEOUT: Duration = Duration::from_mins(10);

pub(super) const COMPARE: Command = Command {
    group: super::INSPECTION,
    is_exact: true,
    ..Command::leaf(
        "compare",
        "Checks that all members, etcd or Quorate, have the same keys, history, users, roles and leases",
        run!(run),
    )
};

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.texts("compare takes no arguments")?;
    let context = Context::new(&invocation)?;
    let is_json = is_json(context.printer.format)?;
    let listed = context.hurried_client().await?.member_list(true).await?;
    let (cluster, members) = (listed.header.unwrap_or_default().cluster_id, listed.members);
    for endpoint in &context.config.endpoints {
        let status = context.ask(endpoint, Client::status).await?.map_err(|error| {
            Failure::new(ERROR, format!("cannot compare with {endpoint}: {error}"))
        })?;
        if status.header.unwrap_or_default().cluster_id != cluster {
            return Err(Failure::new(ERROR, "the endpoints belong to different clusters"));
        }
    }
    if members.len() < 2 {
        return Err(Failure::new(
            ERROR,
            "the cluster has only one member, so there is nothing to compare",
        ));
    }
    check_lists(&context, &members).await?;
    let records = Box::pin(records::compare(&context, &members)).await?;
    if !is_json {
        // These may be why the keys cannot be compared.
        for difference in &records.differences {
            print(&format!("{difference}\n"))?;
        }
    }
    let (revision, hashes) = while_waiting("hashing", hashes(&context, &members)).await?;
    let difference = if hashes.iter().all(|it| it.hash == hashes[0].hash) {
        records.differences.first().cloned()
    } else {
        Some(format!("the members' data differs at revision {revision}"))
    };
    let pairs = members.iter().zip(&hashes);
    if is_json {
        let members: Vec<_> =
            pairs.map(|(member, it)| json!({ "name": member.name, "hash": it.hash })).collect();
        let report = json!({
            "equal": difference.is_none(),
            "revision": revision,
            "members": members,
            "differences": records.differences,
            "keys_only": records.left_out,
        });
        print(&format!("{report}\n"))?;
    } else {
        print(&columns(
            ["MEMBER", ">HASH"],
            pairs.map(|(member, it)| [name(member), it.hash.to_string()]),
        ))?;
        if difference.is_none() {
            print(&describe_success(members.len(), revision, &records.left_out))?;
        }
    }
    difference.map_or(Ok(()), |text| Err(Failure::new(ERROR, text)))
}

fn describe_success(count: usize, revision: i64, left_out: &[String]) -> String {
    let verdict = if left_out.is_empty() {
        "equal".to_owned()
    } else {
        format!("not compared at members that do not serve them: {}", left_out.join(", "))
    };
    format!(
        "Users, roles, leases and alarms are {verdict}.\n\
         All {count} members have the same keys and history up to revision {revision}.\n"
    )
}

/// Fails unless all members list the same members. A change may come between two answers, so a difference has to last.
async fn check_lists(context: &Context, members: &[Member]) -> Result<(), Failure> {
    let mut difference = String::new();
    for _attempt in 0..ATTEMPTS_MAX {
        let answers =
            ask_all(context, members, async |client| client.member_list(true).await).await?;
        let mut lists = Vec::new();
        for (member, answer) in members.iter().zip(answers) {
            lists.push((name(member), answer.map_err(|error| unsure(member, &error))?.members));
        }
        let Some((other, _)) = lists.iter().find(|(_, it)| member_lists::differ(it, &lists[0].1))
        else {
            return Ok(());
        };
        difference = member_lists::describe_difference(&lists[0].0, other);
        tokio::time::sleep(PAUSE).await;
    }
    Err(Failure::new(ERROR, difference))
}

/// Returns hashes that cover the same revisions, up to the newest one that a member had.
async fn hashes(
    context: &Context,
    members: &[Member],
) -> Result<(i64, Vec<HashKvResponse>), Failure> {
    let timeout = if context.is_timeout_given { context.command_timeout } else { HASH_TIMEOUT };
    let mut obstacle = String::new();
    let first = newest_revision(context, members).await?;
    for _attempt in 0..ATTEMPTS_MAX {
        tokio::time::sleep(PAUSE).await;
        let revision = newest_revision(context, members).await?;
        // For the revision of a compaction, members return the hash that it has stored, however old. For 0 they read their data.
        let asked = if revision == first { 0 } else { revision };
        let hash = async |client: &Client| {
            // After a linearizable read, the member has the revision.
            client.member_list(true).await?;
            hash_at(&client.with_timeout(timeout), asked).await
        };
        let mut hashes = Vec::new();
        "the members have compacted up to different revisions".clone_into(&mut obstacle);
        for (member, hash) in members.iter().zip(ask_all(context, members, hash).await?) {
            match hash {
                Ok(hash) if asked == 0 && hash.header.unwrap_or_default().revision != revision => {
                    obstacle = format!("{} is not at revision {revision}", name(member));
                }
                Ok(hash) => hashes.push(hash),
                Err(error) if error.code() == Some(Code::OutOfRange) => {
                    obstacle = format!("{} lacks revision {revision}: {error}", name(member))
                }
                Err(error) => return Err(unsure(member, &error)),
            }
        }
        if hashes.len() == members.len()
            && hashes.iter().all(|it| it.compact_revision == hashes[0].compact_revision)
        {
            return Ok((revision, hashes));
        }
    }
    Err(Failure::new(ERROR, format!("cannot compare: {obstacle}")))
}

async fn newest_revision(context: &Context, members: &[Member]) -> Result<i64, Failure> {
    let mut newest = 0;
    for (member, status) in members.iter().zip(ask_all(context, members, Client::status).await?) {
        let header = status.map_err(|error| unsure(member, &error))?.header.unwrap_or_default();
        if header.member_id != member.id {
            return Err(unsure(member, &"another member answers at its client URL"));
        }
        newest = newest.max(header.revision);
    }
    Ok(newest)
}

async fn ask_all<T>(
    context: &Context,
    members: &[Member],
    call: impl AsyncFn(&Client) -> Result<T, Error>,
) -> Result<Vec<Result<T, Error>>, Failure> {
    let ask = async |member: &Member| {
        let url =
            member.client_urls.first().ok_or_else(|| unsure(member, &"it has not started"))?;
        context.ask(url, &call).await
    };
    join_all(members.iter().map(ask)).await.into_iter().collect()
}

fn unsure(member: &Member, reason: &impl std::fmt::Display) -> Failure {
    Failure::new(ERROR, format!("cannot compare with {}: {reason}", name(member)))
}

fn name(member: &Member) -> String {
    if member.name.is_empty() {
        format!("{:x}", member.id)
    } else {
        member.name.escape_debug().to_string()
    }
}
