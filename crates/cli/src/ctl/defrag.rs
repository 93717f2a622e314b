//! `defrag`.

use std::time::Instant;

use client::Client;
use tools::command::{Command, Flag, Invocation};
use tools::exit::{ERROR, Failure};
use tools::go;
use tools::progress::while_waiting;
use tools::session::context::Context;
use tools::session::{complain, log, print};

use super::MAINTENANCE;
use super::endpoint::CLUSTER;
use crate::utl;

const DATA_DIR: Flag = Flag::text(
    "data-dir",
    "Optional. If present, defragments a data directory not in use by etcd.",
);

/// The command.
pub(super) const DEFRAG: Command = Command {
    usage: "defrag",
    short: "Defragments the storage of the etcd members with given endpoints",
    group: MAINTENANCE,
    flags: &[DATA_DIR],
    inherited: &[CLUSTER],
    run: Some(|invocation| Box::pin(run(invocation))),
    ..Command::NONE
};

async fn run(invocation: Invocation) -> Result<(), Failure> {
    if !invocation.values.text(&DATA_DIR).is_empty() {
        log::start_for_files();
        return utl::defrag::run(invocation).await;
    }
    let context = Context::new(&invocation)?.for_each_endpoint(invocation.values.bool(&CLUSTER));
    let mut failed = false;
    for endpoint in context.endpoints(invocation.values.bool(&CLUSTER)).await? {
        let start = Instant::now();
        let doing = format!("defragmenting {endpoint}");
        let outcome =
            while_waiting(&doing, Box::pin(context.ask(&endpoint, Client::defragment))).await?;
        let took = go::duration(start.elapsed());
        match outcome {
            Ok(_) => {
                print(&format!("Finished defragmenting etcd member[{endpoint}]. took {took}\n"))?
            }
            Err(error) => {
                failed = true;
                complain(&format!(
                    "Failed to defragment etcd member[{endpoint}]. took {took}. ({error})\n"
                ))?;
            }
        }
    }
    if failed { Err(Failure::silent(ERROR)) } else { Ok(()) }
}
