//! The command `help`.

use super::{UTILITY, complain, print};
use crate::command::{Command, Invocation, Path, help, usage};
use crate::exit::{ERROR, Failure};

pub const HELP: Command = Command {
    usage: "help [command]",
    short: "Help about any command",
    long: Some(
        "Help provides help for any command in the application.\n\
         Simply type etcdctl help [path to command] for full details.",
    ),
    group: UTILITY,
    run: Some(|invocation| Box::pin(async move { show_help(&invocation) })),
    ..Command::NONE
};

fn show_help(invocation: &Invocation) -> Result<(), Failure> {
    let (path, rest) = Path::find(invocation.path.top(), &invocation.arguments);
    if let Some(unknown) = rest.first().filter(|_| path.command().run.is_none()) {
        let unknown = unknown.to_string_lossy();
        complain(&format!("Unknown help topic [`{unknown}`]\n{}", usage(&path)))?;
        return Err(Failure::silent(ERROR));
    }
    print(&help(&path))
}
