//! `alarm` and its subcommands.

use tools::command::{Command, Invocation, run};
use tools::exit::Failure;
use tools::session::context::Context;

use super::MAINTENANCE;

/// The command.
pub(super) const ALARM: Command = Command {
    usage: "alarm <subcommand>",
    short: "Alarm related commands. Use `etcdctl alarm --help` to see subcommands",
    long: Some("Alarm related commands"),
    group: MAINTENANCE,
    children: &[
        Command::leaf("disarm", "Disarms all alarms", run!(disarm)),
        Command::leaf("list", "Lists all alarms", run!(list)),
    ],
    ..Command::NONE
};

async fn disarm(invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.texts("alarm disarm command accepts no arguments")?;
    let context = Context::new(&invocation)?;
    let answer = context.hurried_client().await?.alarm_disarm_all().await?;
    context.show(&answer)
}

async fn list(invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.texts("alarm list command accepts no arguments")?;
    let context = Context::new(&invocation)?;
    let answer = context.hurried_client().await?.alarm_list().await?;
    context.show(&answer)
}
