//! `downgrade` and its subcommands.

use proto::etcdserverpb::downgrade_request::DowngradeAction;
use tools::command::{Command, Invocation, run};
use tools::exit::Failure;
use tools::printer::Downgraded;
use tools::session::context::Context;

use super::MAINTENANCE;

/// The command.
pub(super) const DOWNGRADE: Command = Command {
    usage: "downgrade <TARGET_VERSION>",
    short: "Downgrade related commands. Use `etcdctl downgrade --help` to see subcommands",
    long: Some("Downgrade related commands"),
    group: MAINTENANCE,
    children: &[
        Command::leaf("cancel", "Cancel the ongoing downgrade action to cluster", run!(cancel)),
        Command::leaf(
            "enable <TARGET_VERSION>",
            "Start a downgrade action to cluster",
            run!(enable),
        ),
        Command::leaf(
            "validate <TARGET_VERSION>",
            "Validate downgrade capability before starting downgrade",
            run!(validate),
        ),
    ],
    ..Command::NONE
};

async fn validate(invocation: Invocation) -> Result<(), Failure> {
    let target = target(&invocation)?;
    ask(&invocation, DowngradeAction::Validate, target).await
}

async fn enable(invocation: Invocation) -> Result<(), Failure> {
    let target = target(&invocation)?;
    ask(&invocation, DowngradeAction::Enable, target).await
}

/// Ignores arguments, as etcdctl does.
async fn cancel(invocation: Invocation) -> Result<(), Failure> {
    ask(&invocation, DowngradeAction::Cancel, String::new()).await
}

async fn ask(
    invocation: &Invocation,
    action: DowngradeAction,
    target: String,
) -> Result<(), Failure> {
    let context = Context::new(invocation)?;
    let answer = context.hurried_client().await?.downgrade(action, target).await?;
    context.show(&Downgraded(action, answer))
}

fn target(invocation: &Invocation) -> Result<String, Failure> {
    match invocation.arguments.as_slice() {
        [] => Err(Failure::bad_arguments("TARGET_VERSION not provided")),
        [target] if target.is_empty() => Err(Failure::bad_arguments("target version not provided")),
        [target] => Ok(target.to_string_lossy().into_owned()),
        _ => Err(Failure::bad_arguments("too many arguments")),
    }
}
