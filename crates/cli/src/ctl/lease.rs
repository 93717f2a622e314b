//! `lease` and its subcommands.

use tools::command::{Command, Flag, Invocation, run};
use tools::exit::{BAD_CONNECTION, ERROR, Failure};
use tools::go;
use tools::printer::{Format, Revoked, TimeToLive};
use tools::session::context::Context;
use tools::session::print;

use super::KEY_VALUE;

const KEYS: Flag = Flag::switch("keys", "Get keys attached to this lease");
const ONCE: Flag = Flag::switch(
    "once",
    "Resets the keep-alive time to its original value and cobrautl.Exits immediately",
);

/// The command.
pub(super) const LEASE: Command = Command {
    usage: "lease <subcommand>",
    short: "Lease related commands. Use `etcdctl lease --help` to see subcommands",
    long: Some("Lease related commands"),
    group: KEY_VALUE,
    children: &[
        Command::leaf("grant <ttl>", "Creates leases", run!(grant)),
        Command::leaf(
            "keep-alive [options] <leaseID>",
            "Keeps leases alive (renew)",
            run!(keep_alive),
        )
        .flags(&[ONCE]),
        Command::leaf("list", "List all active leases", run!(list)),
        super::prune::PRUNE,
        Command::leaf("revoke <leaseID>", "Revokes leases", run!(revoke)),
        Command::leaf(
            "timetolive <leaseID> [options]",
            "Get lease information",
            run!(time_to_live),
        )
        .flags(&[KEYS]),
    ],
    ..Command::NONE
};

async fn grant(invocation: Invocation) -> Result<(), Failure> {
    let [ttl] = invocation.texts("lease grant command needs TTL argument")?;
    let ttl = go::parse_int(&ttl)
        .map_err(|error| Failure::bad_arguments(format!("bad TTL ({error})")))?;
    let context = Context::new(&invocation)?;
    let answer = context.hurried_client().await?.lease_grant(ttl).await;
    let answer =
        answer.map_err(|error| Failure::new(ERROR, format!("failed to grant lease ({error})")))?;
    context.show(&answer)
}

async fn revoke(invocation: Invocation) -> Result<(), Failure> {
    let id = lease_id(&invocation, "lease revoke command needs 1 argument")?;
    let context = Context::new(&invocation)?;
    let answer = context.hurried_client().await?.lease_revoke(id).await;
    let answer =
        answer.map_err(|error| Failure::new(ERROR, format!("failed to revoke lease ({error})")))?;
    context.show(&Revoked(id, answer))
}

async fn time_to_live(invocation: Invocation) -> Result<(), Failure> {
    let text = "lease timetolive command needs lease ID as argument";
    let (id, keys) = (lease_id(&invocation, text)?, invocation.values.bool(&KEYS));
    let context = Context::new(&invocation)?;
    let answer = context.waiting_client().await?.lease_time_to_live(id, keys).await;
    let answer = answer.map_err(|error| Failure::new(BAD_CONNECTION, error))?;
    context.show(&TimeToLive(answer, keys))
}

async fn list(invocation: Invocation) -> Result<(), Failure> {
    let context = Context::new(&invocation)?;
    let answer = context.waiting_client().await?.lease_leases().await;
    let answer = answer.map_err(|error| Failure::new(BAD_CONNECTION, error))?;
    context.show(&answer)
}

async fn keep_alive(invocation: Invocation) -> Result<(), Failure> {
    let id = lease_id(&invocation, "lease keep-alive command needs lease ID as argument")?;
    let context = Context::new(&invocation)?;
    let client = context.waiting_client().await?;
    if invocation.values.bool(&ONCE) {
        let answer = client.lease_keep_alive_once(id).await;
        let answer = answer.map_err(|error| Failure::new(BAD_CONNECTION, error))?;
        return context.show(&answer);
    }
    let mut keep_alive = client.lease_keep_alive(id);
    while let Some(answer) = keep_alive.next().await {
        context.show(&answer)?;
    }
    if let Some(error) = keep_alive.failure() {
        let text = format!("lease {id:016x} was not renewed in time ({error})");
        return Err(Failure::new(BAD_CONNECTION, text));
    }
    if context.printer.format == Format::Simple {
        print(&format!("lease {id:016x} expired or revoked.\n"))?;
    }
    Ok(())
}

fn lease_id(invocation: &Invocation, missing: &str) -> Result<i64, Failure> {
    let [text] = invocation.texts(missing)?;
    go::parse_hex(&text).map_err(|error| {
        Failure::bad_arguments(format!("bad lease ID arg ({error}), expecting ID in Hex"))
    })
}
