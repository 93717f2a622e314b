//! Commands for the user to paste. They have to reach the cluster that this command has reached, and must stay valid when
//! the user appends an option.

use std::sync::OnceLock;

use crate::command::{Values, variable};
use crate::wording::shell_word;

/// The options that choose the cluster. Passwords and tokens are never repeated.
const CONNECTION: [&str; 10] = [
    "endpoints",
    "discovery-srv",
    "discovery-srv-name",
    "insecure-discovery",
    "cacert",
    "cert",
    "key",
    "insecure-transport",
    "insecure-skip-tls-verify",
    "user",
];

/// An option of the connection, as this command has got it.
struct Given {
    name: &'static str,
    /// A word of a shell.
    value: String,
    /// Its variable, if the value is from there. `ctl` refuses an option whose variable is set.
    variable: Option<String>,
}

/// Set once: a process has one command line.
static GIVEN: OnceLock<Vec<Given>> = OnceLock::new();

/// Records `all` options, of which those that are not on the `command_line` are from variables.
///
/// Variables are repeated too, because one may be set for this command alone. After
/// `ETCDCTL_ENDPOINTS=staging quorate ctl revert …`, a command without the variable would change
/// the cluster that the shell exports.
pub(crate) fn remember(command_line: &Values, all: &Values) {
    let given = |name: &'static str| {
        let mut value = all.given(name)?;
        let variable = (!command_line.is_set(name)).then(|| variable(name));
        if name == "user"
            && all.given("password").is_none_or(str::is_empty)
            && let Some((user, _password)) = value.split_once(':')
        {
            // The name alone would hide the password of an exported variable.
            if variable.is_some() {
                return None;
            }
            value = user;
        }
        Some(Given { name, value: shell_word(value), variable })
    };
    GIVEN.get_or_init(|| CONNECTION.into_iter().filter_map(given).collect());
}

/// Returns `quorate ctl COMMAND` with the connection's options, and `arguments`, which are words of a shell.
pub fn ctl(command: &str, arguments: &[String]) -> String {
    let line = line(command, GIVEN.get().into_iter().flatten());
    // After `--`, an option that the user appends would be an argument.
    let has_dash = arguments.iter().any(|word| word.trim_start_matches('\'').starts_with('-'));
    let separator = if has_dash { " --" } else { "" };
    format!("{line}{separator} {}", arguments.join(" ")).trim_end().to_owned()
}

/// Returns the command for the member at `endpoint` alone, which is a word of a shell.
pub(crate) fn ctl_at(command: &str, endpoint: &str) -> String {
    let name = "endpoints";
    let variable = Some(variable(name)).filter(|variable| std::env::var_os(variable).is_some());
    let member = Given { name, value: endpoint.to_owned(), variable };
    let others = GIVEN.get().into_iter().flatten();
    let others = others.filter(|given| given.name != name && !given.name.starts_with("discovery"));
    line(command, [&member].into_iter().chain(others))
}

fn line<'a>(command: &str, connection: impl Iterator<Item = &'a Given>) -> String {
    let mut words = vec!["quorate ctl".to_owned(), command.to_owned()];
    let mut variables = Vec::new();
    for Given { name, value, variable } in connection {
        match variable {
            Some(variable) => variables.push(format!("{variable}={value}")),
            None => words.push(format!("--{name}={value}")),
        }
    }
    [variables, words].concat().join(" ")
}
