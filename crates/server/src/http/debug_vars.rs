//! `/debug/vars`: the command line, limits and raft's status as JSON.

use process::usage;
use serde_json::json;

use super::serving::Serving;
use crate::config::loggable_arguments;

/// Flags whose values give access to this cluster or to others.
const SECRET_FLAGS: [&str; 5] = [
    "auth-token",
    "discovery-password",
    "discovery-token",
    "discovery-user",
    "initial-cluster-token",
];

/// Returns the response to `/debug/vars`.
pub(super) fn text(serving: &Serving) -> String {
    let process = usage::stats();
    let status = serving.services.status();
    let arguments: Vec<String> = std::env::args().collect();
    let variables = json!({
        "cmdline": without_secrets(loggable_arguments(&arguments).into_iter()),
        "file_descriptor_limit": process.max_fds,
        "memstats": { "Sys": process.resident_bytes },
        "raft.status": {
            "id": format!("{:x}", status.member()),
            "term": status.term(),
            "lead": format!("{:x}", status.leader()),
            "commit": status.commit_index(),
            "applied": status.applied_index(),
        },
    });
    format!("{variables:#}\n")
}

/// Hides the values of secret flags: every client of a listener can read the command line here.
fn without_secrets(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let mut value_is_secret = false;
    let hidden = |argument: String| {
        if std::mem::take(&mut value_is_secret) {
            return "<hidden>".to_owned();
        }
        let flag = argument.strip_prefix('-').map(|flag| flag.strip_prefix('-').unwrap_or(flag));
        let (name, value) = flag.and_then(|flag| flag.split_once('=')).unzip();
        if !SECRET_FLAGS.contains(&name.or(flag).unwrap_or_default()) {
            return argument;
        }
        value_is_secret = value.is_none();
        match name {
            Some(name) => format!("--{name}=<hidden>"),
            None => argument,
        }
    };
    arguments.map(hidden).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_on_the_command_line_are_hidden() {
        let shown = |line: &str| without_secrets(line.split(' ').map(str::to_owned)).join(" ");
        assert_eq!(
            shown("etcd --name a -initial-cluster-token=x --auth-token jwt,x --name=auth-token"),
            "etcd --name a --initial-cluster-token=<hidden> --auth-token <hidden> --name=auth-token"
        );
    }
}
