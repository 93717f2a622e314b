//! `endpoint` and its subcommands: the state of single members.

use std::collections::BTreeMap;
use std::time::Instant;

use client::{Client, Error};
use proto::etcdserverpb::{AlarmType, HashKvResponse, RangeRequest};
use tools::command::{Command, Flag, Invocation, run};
use tools::exit::{ERROR, Failure};
use tools::go;
use tools::printer::Health;
use tools::session::context::Context;
use tools::session::{complain, page};

use super::MAINTENANCE;
use super::race::Race;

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

/// Asks all endpoints at once, so that silent ones cost one timeout together. Returns the results in the endpoints' order.
async fn ask_all<T>(
    context: &Context,
    invocation: &Invocation,
    call: impl AsyncFn(&Client) -> Result<T, Error>,
) -> Result<Vec<(String, Result<T, Error>)>, Failure> {
    let endpoints = context.endpoints(invocation.values.bool(&CLUSTER)).await?;
    let mut calls = Race::new(endpoints.into_iter().enumerate().map(async |(index, endpoint)| {
        let result = context.ask(&endpoint, &call).await?;
        Ok::<_, Failure>((index, (endpoint, result)))
    }));
    let mut results = BTreeMap::new();
    while let Some(result) = calls.next().await {
        results.extend([result?]);
    }
    Ok(results.into_values().collect())
}

async fn health(invocation: Invocation) -> Result<(), Failure> {
    let context = Context::new(&invocation)?.for_each_endpoint(invocation.values.bool(&CLUSTER));
    let checks = ask_all(&context, &invocation, async |client| Ok(check(&context, client).await));
    let health = |(endpoint, checked): (String, Result<_, Error>)| {
        let (took, error) = checked.unwrap_or_else(|error| (String::new(), error.to_string()));
        Health { endpoint, took, error }
    };
    let list: Vec<Health> = checks.await?.into_iter().map(health).collect();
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
            Ok(alarms) if alarms.alarms.is_empty() => memory_error(client).await,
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

/// Probes that call `etcdctl` would restart a member that can still serve the deletions it needs.
async fn memory_error(client: &Client) -> String {
    if !tools::program::is_quorate() {
        return String::new();
    }
    let errors = client.status().await.map_or_default(|status| status.errors);
    let is_low = |error: &String| *error == rpc::api::errors::MEMORY_LOW.message;
    errors.into_iter().find(is_low).unwrap_or_default()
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
    let context = Context::new(&invocation)?.for_each_endpoint(invocation.values.bool(&CLUSTER));
    let (mut list, mut failed) = (Vec::new(), false);
    for (endpoint, status) in ask_all(&context, &invocation, Client::status).await? {
        match status {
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

/// Returns a member's hash at `revision`; 0 is the current one.
pub(super) async fn hash_at(client: &Client, revision: i64) -> Result<HashKvResponse, Error> {
    const EMPTY_STORE_HASH: u32 = 1_084_519_789;
    let hash = client.hash_kv(revision).await?;
    // After `compact 0`, members answer 0 with that compaction's hash, which covers no data.
    if revision == 0 && hash.hash_revision == 0 && hash.hash == EMPTY_STORE_HASH {
        return client.hash_kv(hash.header.unwrap_or_default().revision).await;
    }
    Ok(hash)
}

async fn hash_kv(invocation: Invocation) -> Result<(), Failure> {
    let context = Context::new(&invocation)?.for_each_endpoint(invocation.values.bool(&CLUSTER));
    let (mut list, mut failed) = (Vec::new(), None);
    let revision = invocation.values.int(&REV);
    let hashes = ask_all(&context, &invocation, async |client| hash_at(client, revision).await);
    for (endpoint, hash) in hashes.await? {
        match hash {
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
