//! Commands for the user to paste. They have to reach the cluster that this command has reached, and must stay valid when
//! the user appends an option.

use std::sync::OnceLock;

use crate::command::Values;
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

/// Set once: a process has one command line.
static OPTIONS: OnceLock<Vec<(&str, String)>> = OnceLock::new();

/// Records the options of the command line. Those of the environment reach the next command by themselves.
pub(crate) fn remember(values: &Values) {
    let option = |name: &'static str| {
        let value = values.given(name)?;
        let has_password = name == "user" && !values.is_set("password");
        let value = value.split_once(':').filter(|_| has_password).map_or(value, |(user, _)| user);
        Some((name, format!(" --{name}={}", shell_word(value))))
    };
    OPTIONS.get_or_init(|| CONNECTION.into_iter().filter_map(option).collect());
}

/// Returns `quorate ctl COMMAND` with the connection's options, and `arguments`, which are words of a shell.
pub fn ctl(command: &str, arguments: &[String]) -> String {
    let options: String =
        OPTIONS.get().into_iter().flatten().map(|(_, text)| text.as_str()).collect();
    // After `--`, an option that the user appends would be an argument.
    let has_dash = arguments.iter().any(|word| word.trim_start_matches('\'').starts_with('-'));
    let separator = if has_dash { " --" } else { "" };
    format!("quorate ctl {command}{options}{separator} {}", arguments.join(" "))
        .trim_end()
        .to_owned()
}

/// Returns the command for the member at `endpoint` alone, which is a word of a shell.
pub(crate) fn ctl_at(command: &str, endpoint: &str) -> String {
    let options = OPTIONS.get().into_iter().flatten();
    let others = options.filter(|(name, _)| *name != "endpoints" && !name.starts_with("discovery"));
    let others: String = others.map(|(_, text)| text.as_str()).collect();
    // `ctl` refuses an option whose variable is set.
    if std::env::var_os("ETCDCTL_ENDPOINTS").is_some() {
        return format!("ETCDCTL_ENDPOINTS={endpoint} quorate ctl {command}{others}");
    }
    format!("quorate ctl {command} --endpoints={endpoint}{others}")
}
