//! `elect`: campaigns in an election, or observes its leader.

use client::{Client, Election, Observer, Session};
use proto::etcdserverpb::RangeRequest;
use tools::command::{Command, Flag, Invocation};
use tools::exit::{ERROR, Failure};
use tools::session::context::Context;
use tools::session::signal::Interruption;

use super::CONCURRENCY;

const LISTEN: Flag = Flag::switch("listen", "observation mode").short('l');

/// The command.
pub(super) const ELECT: Command = Command {
    usage: "elect <election-name> [proposal]",
    short: "Observes and participates in leader election",
    group: CONCURRENCY,
    flags: &[LISTEN],
    run: Some(|invocation| Box::pin(run(invocation))),
    ..Command::NONE
};

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let name =
        invocation.bytes(0).filter(|_| invocation.arguments.len() <= 2).ok_or_else(|| {
            let text = "elect takes one election name argument and an optional proposal argument";
            Failure::bad_arguments(text)
        })?;
    let context = Context::new(&invocation)?;
    let client = context.client().await?;
    match (invocation.bytes(1), invocation.values.bool(&LISTEN)) {
        (None, false) => Err(Failure::bad_arguments("no proposal argument but -l not set")),
        (Some(_), true) => Err(Failure::bad_arguments("proposal given but -l is set")),
        (None, true) => observe(&context, &client, &name).await,
        (Some(proposal), false) => campaign(&context, &client, &name, proposal).await,
    }
}

async fn observe(context: &Context, client: &Client, name: &[u8]) -> Result<(), Failure> {
    let mut interruption = Interruption::catch()?;
    let mut observer = Observer::new(client, name);
    loop {
        let leader = tokio::select! {
            leader = observer.next() => leader,
            () = interruption.wait() => return Ok(()),
        };
        let lost = |cause| Failure::new(ERROR, format!("elect: observer lost: {cause}"));
        let leader = leader.map_err(lost)?;
        context.show(&leader)?;
    }
}

async fn campaign(
    context: &Context,
    client: &Client,
    name: &[u8],
    proposal: bytes::Bytes,
) -> Result<(), Failure> {
    let session = Session::open(client, None).await?;
    let mut interruption = Interruption::catch()?;
    let mut election = Election::new(&session, name);
    let elected = tokio::select! {
        elected = election.campaign(proposal) => elected.map_err(Failure::from),
        () = interruption.wait() => Err(Failure::new(ERROR, "context canceled")),
    };
    if let Err(failure) = elected {
        // Withdraws the candidacy. If that fails, it ends with the lease.
        drop(election.resign().await);
        return Err(failure);
    }
    let request = RangeRequest { key: election.key().clone(), ..RangeRequest::default() };
    let elected = client.range(request).await?;
    context.show(&elected)?;
    tokio::select! {
        () = interruption.wait() => Ok(election.resign().await?),
        () = election.lost() => Err(Failure::new(ERROR, "elect: session expired")),
    }
}
