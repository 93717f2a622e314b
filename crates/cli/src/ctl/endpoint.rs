//! `endpoint` and its subcommands: the state of single members.

use std::time::Instant;

use client::{Client, Error};
use proto::etcdserverpb::{AlarmType, RangeRequest};

use super::context::Context;
use super::race::Race;
use super::{MAINTENANCE, complain, page};
use crate::command::{Command, Flag, Invocation, run};
use crate::exit::{ERROR, Failure};
use crate::go;
use crate::printer::Health;

pub(super) const CLUSTER: Flag =
    Flag::switch("cluster", "use all endpoints from the cluster member list");
const REV: Flag = Flag::int("rev", "maximum revision to hash (default: latest revision)");

const STATUS_HELP: &str = "When --write-out is set to simple, this command prints out \
     comma-separated status lists for each endpoint.\nThe items in the lists are endpoint, ID, \
     version, db size, is leader, is learner, raft term, raft index, raft applied index, errors.\n";

/// The command.
pub(super) const ENDPOINT: Command = Command {
    usage: "endpoint <subcommand>",
    short: "Endpoint related commands. Use `etcdctl endpoint --help` to see subcommands",
    long: Some("Endpoint related commands"),
    group: MAINTENANCE,
    inherited: &[CLUSTER],
    children: &[
        Command::leaf(
            "hashkv",
            "Prints the KV history hash for each endpoint in --endpoints",
            run!(hash_kv),
        )
        .flags(&[REV]),
        Command::leaf(
            "health",
            "Checks the healthiness of endpoints specified in `--endpoints` flag",
            run!(health),
        ),
        Command::leaf(
            "status",
            "Prints out the status of endpoints specified in `--endpoints` flag",
            run!(status),
        )
        .long(STATUS_HELP),
    ],
    ..Command::NONE
};

async fn health(invocation: Invocation) -> Result<(), Failure> {
    let context = Context::new(&invocation)?;
    let endpoints = context.endpoints(invocation.values.bool(&CLUSTER)).await?;
    let context = &context;
    let mut checks = Race::new(endpoints.into_iter().enumerate().map(async |(index, endpoint)| {
        let checked = context.ask(&endpoint, async |client| Ok(check(context, client).await)).await;
        let (took, error) = checked?.unwrap_or_else(|error| (String::new(), error.to_string()));
        Ok::<_, Failure>((index, Health { endpoint, took, error }))
    }));
    let mut list = Vec::new();
    while let Some(checked) = checks.next().await {
        list.push(checked?);
    }
    list.sort_by_key(|(index, _)| *index);
    let list: Vec<Health> = list.into_iter().map(|(_, health)| health).collect();
    context.show(&list[..])?;
    if list.iter().all(|health| health.error.is_empty()) {
        Ok(())
    } else {
        Err(Failure::new(ERROR, "unhealthy cluster"))
    }
}

/// Checks that a member answers a linearizable read and has no alarm. Returns the time of the read, and what is wrong.
async fn check(context: &Context, client: &Client) -> (String, String) {
    let start = Instant::now();
    let request = RangeRequest { key: "health".into(), ..RangeRequest::default() };
    let answer = client.range(request).await;
    let took = go::duration(start.elapsed());
    let error = match answer {
        Err(error) if error.is_user_missing() || error.is_refused_by_learner() => {
            ask_for_health(context, client, &error).await
        }
        // Without permission to read this key, the response still shows that there is a quorum.
        Err(error) if !error.is_permission_denied() => error.to_string(),
        Ok(_) | Err(_) => match client.alarm_list().await {
            Ok(alarms) if alarms.alarms.is_empty() => String::new(),
            Ok(alarms) => {
                let names = alarms.alarms.iter().map(|alarm| match alarm.alarm() {
                    AlarmType::Nospace => "NOSPACE ",
                    AlarmType::Corrupt => "CORRUPT ",
                    AlarmType::None => "UNKNOWN ",
                });
                format!("Active Alarm(s): {}", names.collect::<String>())
            }
            Err(error) => format!("Unable to fetch the alarm list: {error}"),
        },
    };
    (took, error)
}

/// Lets a member that refuses the read make the same check itself, and returns what is wrong. `/health` needs no user, and
/// learners serve it.
async fn ask_for_health(context: &Context, client: &Client, refusal: &Error) -> String {
    #[derive(serde::Deserialize)]
    struct Page {
        health: String,
        #[serde(default)]
        reason: String,
    }
    let page = page::get(context, client, &client.endpoints()[0], "/health").await;
    match page.and_then(|page| serde_json::from_str(&page).map_err(|error| error.to_string())) {
        Ok(Page { health, .. }) if health == "true" => String::new(),
        Ok(Page { reason, .. }) => format!("/health says: {reason}"),
        Err(error) => format!("{refusal}, and /health cannot be read: {error}"),
    }
}

async fn status(invocation: Invocation) -> Result<(), Failure> {
    let context = Context::new(&invocation)?;
    let (mut list, mut failed) = (Vec::new(), false);
    for endpoint in context.endpoints(invocation.values.bool(&CLUSTER)).await? {
        match context.ask(&endpoint, Client::status).await? {
            Ok(status) => list.push((endpoint, status)),
            Err(error) => {
                failed = true;
                complain(&format!("Failed to get the status of endpoint {endpoint} ({error})\n"))?;
            }
        }
    }
    context.show(&list[..])?;
    if failed { Err(Failure::silent(ERROR)) } else { Ok(()) }
}

async fn hash_kv(invocation: Invocation) -> Result<(), Failure> {
    let context = Context::new(&invocation)?;
    let (mut list, mut failed) = (Vec::new(), None);
    for endpoint in context.endpoints(invocation.values.bool(&CLUSTER)).await? {
        let revision = invocation.values.int(&REV);
        match context.ask(&endpoint, async |client| client.hash_kv(revision).await).await? {
            Ok(hash) => list.push((endpoint, hash)),
            Err(error) => {
                complain(&format!("Failed to get the hash of endpoint {endpoint} ({error})\n"))?;
                failed = Some(error);
            }
        }
    }
    context.show(&list[..])?;
    match failed {
        Some(error) => Err(error.into()),
        None => Ok(()),
    }
}
