//! `check datascale`: writes many keys and reports by how much the memory of the first endpoint's member has grown.

use std::collections::BTreeMap;

use bytes::Bytes;
use client::Client;
use proto::etcdserverpb::PutRequest;
use tokio::task::JoinSet;
use tools::command::{Command, Flag, Invocation, Kind, run};
use tools::exit::{ERROR, Failure};
use tools::session::context::Context;
use tools::session::signal::Interruption;
use tools::session::{page, print};

use super::{AUTO_COMPACT, AUTO_DEFRAG, Load, clean_up, connect, defragment, show_errors};

const LOAD: Flag = Flag::with(
    "load",
    Kind::String,
    "s",
    "The datascale check's workload model. Accepted workloads: s(small), m(medium), l(large), xl(xLarge)",
);
const PREFIX: Flag = Flag::with(
    "prefix",
    Kind::String,
    "/etcdctl-check-datascale/",
    "The prefix for writing the datascale check's keys.",
);

pub(super) const DATASCALE: Command = Command::leaf(
    "datascale [options]",
    "Check the memory usage of holding data for different workloads on a given server endpoint.",
    run!(check),
)
.flags(&[AUTO_COMPACT, AUTO_DEFRAG, LOAD, PREFIX]);

/// The size of a key without its prefix, and that of a value.
const BYTES: usize = 512;
const METRIC: &str = "process_resident_memory_bytes";

async fn check(invocation: Invocation) -> Result<(), Failure> {
    let values = &invocation.values;
    let load = Load::named(values.text(&LOAD))?;
    let context = Context::new(&invocation)?;
    let prefix = Bytes::copy_from_slice(values.text(&PREFIX).as_bytes());
    let clients = connect(&context, load, &prefix).await?;
    let first = clients[0].clone();
    let (endpoint, before) = first_memory(&context, &first).await?;
    print(&format!(
        "Start data scale check for work load [{} key-value pairs, {} bytes per key-value, {} concurrent clients].\n",
        load.keys,
        2 * BYTES,
        load.clients
    ))?;
    let mut interruption = Interruption::catch()?;
    let errors = tokio::select! {
        errors = write(load, clients, &prefix) => errors,
        () = interruption.wait() => {
            clean_up(&first, &prefix, false).await?;
            return Err(Failure::silent(ERROR));
        }
    };
    let after = memory(&context, &first, endpoint).await;
    clean_up(&first, &prefix, values.bool(&AUTO_COMPACT)).await?;
    let is_defragmented = !values.bool(&AUTO_DEFRAG) || defragment(&first).await?;
    show_errors(&errors)?;
    if !errors.is_empty() || !is_defragmented {
        return Err(Failure::silent(ERROR));
    }
    let megabytes = (after? - before) / f64::from(1 << 20);
    print(&format!("PASS: Approximate system memory used : {megabytes:.2} MB.\n"))
}

/// Returns the first endpoint that reports its memory, and that memory.
async fn first_memory<'a>(
    context: &Context,
    client: &'a Client,
) -> Result<(&'a str, f64), Failure> {
    let mut failure = Failure::silent(ERROR);
    for endpoint in client.endpoints() {
        match memory(context, client, endpoint).await {
            Ok(bytes) => return Ok((endpoint, bytes)),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Returns the resident memory of a member in bytes.
async fn memory(context: &Context, client: &Client, endpoint: &str) -> Result<f64, Failure> {
    let client = client.with_timeout(context.command_timeout);
    let bytes = page::get(context, &client, endpoint, "/metrics").await.and_then(|page| {
        let value = page.lines().find_map(|line| line.strip_prefix(METRIC)?.trim().parse().ok());
        value.ok_or_else(|| "/metrics does not have it".to_owned())
    });
    bytes.map_err(|error| {
        Failure::new(ERROR, format!("could not read {METRIC} of {endpoint}: {error}"))
    })
}

/// Writes all keys, and returns how often each error occurred.
async fn write(load: Load, clients: Vec<Client>, prefix: &Bytes) -> BTreeMap<String, usize> {
    let mut workers = JoinSet::new();
    for (first, client) in clients.into_iter().enumerate() {
        let prefix = prefix.clone();
        workers.spawn(async move {
            let (value, mut errors) = (Bytes::from(vec![0; BYTES]), Vec::new());
            for number in (first..load.keys).step_by(load.clients) {
                let mut key = [&prefix[..], &number.to_le_bytes()].concat();
                key.resize(prefix.len() + BYTES, 0);
                let put =
                    PutRequest { key: key.into(), value: value.clone(), ..Default::default() };
                errors.extend(client.put(put).await.err().map(|error| error.to_string()));
            }
            errors
        });
    }
    let mut counts = BTreeMap::new();
    for error in workers.join_all().await.into_iter().flatten() {
        *counts.entry(error).or_default() += 1;
    }
    counts
}
