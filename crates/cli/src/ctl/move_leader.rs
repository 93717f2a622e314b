//! `move-leader`.

use client::Client;
use tools::command::{Command, Invocation};
use tools::exit::{ERROR, Failure};
use tools::go;
use tools::printer::LeaderMoved;
use tools::program::is_quorate;
use tools::session::context::Context;

use super::MAINTENANCE;
use super::member::find_id;
use super::race::Race;

/// The command.
pub(super) const MOVE_LEADER: Command = Command {
    usage: "move-leader <transferee-member-id>",
    short: "Transfers leadership to another etcd cluster member.",
    group: MAINTENANCE,
    run: Some(|invocation| Box::pin(run(invocation))),
    ..Command::NONE
};

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let [target] = invocation.texts("move-leader command needs 1 argument")?;
    if !is_quorate() {
        go::parse_unsigned_hex(&target).map_err(Failure::bad_arguments)?;
    }
    let context = Context::new(&invocation)?;
    // The search for the leader and the transfer share one deadline.
    let client = context.hurried_client().await?;
    let target = find_id(&client, &target).await?;
    if client.endpoints().len() > 1 {
        // Waits for the next leader if the last one has just failed.
        client.member_list(true).await?;
    }
    let mut members = Race::new(
        client
            .endpoints()
            .iter()
            .map(async |endpoint| (endpoint, leader_at(&client, endpoint).await)),
    );
    let mut failures = Vec::new();
    while let Some((endpoint, leader)) = members.next().await {
        match leader {
            Ok(Some((member, id))) => {
                let answer = member.move_leader(target).await?;
                return context.show(&LeaderMoved { from: id, to: target, answer });
            }
            Ok(None) => {}
            Err(error) if client.endpoints().len() == 1 => return Err(error.into()),
            Err(error) => failures.push(format!("; {endpoint}: {error}")),
        }
    }
    let text = format!("no leader endpoint given at [{}]", client.endpoints().join(" "));
    if failures.is_empty() {
        return Err(Failure::bad_arguments(text));
    }
    Err(Failure::new(ERROR, text + &failures.concat()))
}

/// Returns a client of the member at `endpoint` and its id, if that member is the leader.
pub(super) async fn leader_at(
    client: &Client,
    endpoint: &str,
) -> Result<Option<(Client, u64)>, client::Error> {
    let member = client.at(endpoint).await?;
    let status = member.status().await?;
    let id = status.header.unwrap_or_default().member_id;
    Ok((id == status.leader).then_some((member, id)))
}
