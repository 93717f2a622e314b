//! What members write to their logs: errors, and snapshots that they installed.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::Value;

/// Errors that clusters of etcd alone log, too, under the same faults.
const ALLOWED: &[Allowed] = &[
    Allowed {
        message: "failed to update storage version",
        error: "missing term information",
        reason: "a new member of etcd decides on the cluster version before it has committed its first term to its database, \
                 if it starts slowly; it looks again four seconds later",
    },
    Allowed {
        message: "setting up serving from embedded etcd failed.",
        error: "closed",
        reason: "etcd 3.7 says so whenever it is stopped",
    },
];

/// A kind of error: equal messages, and equal errors but for numbers in them.
struct Allowed {
    message: &'static str,
    /// A part of the error; empty for any.
    error: &'static str,
    /// Not shown: why etcd says so.
    #[expect(dead_code, reason = "for who reads the table")]
    reason: &'static str,
}

/// Errors, and how often each was logged.
pub type Problems = BTreeMap<String, usize>;

/// Returns the errors in a member's log that are not `ALLOWED`.
pub fn problems(log: &Path) -> Result<Problems> {
    let text = std::fs::read(log).with_context(|| format!("reading {}", log.display()))?;
    let mut problems = Problems::new();
    for line in String::from_utf8_lossy(&text).lines() {
        if let Some(problem) = problem(line) {
            *problems.entry(problem).or_default() += 1;
        }
    }
    Ok(problems)
}

/// How many snapshots of another member a member has installed.
pub fn snapshots_installed(log: &Path) -> usize {
    // Who says this as a message of its own has nothing before it.
    let text = std::fs::read(log).unwrap_or_default();
    String::from_utf8_lossy(&text).matches("\"msg\":\"applied snapshot\"").count()
}

/// Returns what a line complains of; `None` if it is no problem, or an allowed one.
fn problem(line: &str) -> Option<String> {
    let Ok(value) = serde_json::from_str::<Value>(line) else {
        let is_bad = ["panic:", "fatal error:", "panicked at"].iter().any(|bad| line.contains(bad));
        return is_bad.then(|| line.to_owned());
    };
    let level = value["level"].as_str()?;
    if !["error", "dpanic", "panic", "fatal"].contains(&level) {
        return None;
    }
    let message = value["msg"].as_str().unwrap_or_default();
    let error = value["error"].as_str().unwrap_or_default();
    let is_allowed = ALLOWED.iter().any(|allowed| {
        level == "error" && allowed.message == message && error.contains(allowed.error)
    });
    (!is_allowed).then(|| format!("{level}: {message}: {}", without_numbers(error)))
}

/// Puts `#` for each word with a digit in it, so that equal errors look equal.
fn without_numbers(text: &str) -> String {
    let words = text
        .split(' ')
        .map(|word| if word.contains(|each: char| each.is_ascii_digit()) { "#" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_problems_and_warnings_are_not() {
        let line = |level: &str| format!(r#"{{"level":"{level}","msg":"m","error":"at 10 ms"}}"#);
        assert_eq!(problem(&line("error")).as_deref(), Some("error: m: at # ms"));
        assert_eq!(problem(&line("fatal")).as_deref(), Some("fatal: m: at # ms"));
        assert_eq!(problem(&line("warn")), None);
        let known = r#"{"level":"error","msg":"failed to update storage version","error":"missing term information"}"#;
        assert_eq!(problem(known), None);
        assert!(problem(&known.replace("missing", "wrong")).is_some());
        assert_eq!(problem("panic: oh").as_deref(), Some("panic: oh"));
        assert_eq!(problem("exit status 2"), None);
    }
}
