//! Where the workspace is, and how its tools talk.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use serde_json::Value;

/// Returns the root directory of the workspace.
pub fn root() -> PathBuf {
    let lab = Path::new(env!("CARGO_MANIFEST_DIR"));
    // `crates/lab` is two levels below the root.
    lab.ancestors().nth(2).unwrap_or(lab).to_path_buf()
}

/// Runs `command` and returns what it prints.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("starting {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    String::from_utf8(output.stdout).with_context(|| format!("output of {command:?}"))
}

/// Returns the elements of an array, none of anything else.
pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Prints the progress of a tool.
#[expect(clippy::print_stdout, reason = "the output of a command line tool")]
pub fn say(text: &str) {
    println!("{text}");
}

/// Prints a warning or an error.
#[expect(clippy::print_stderr, reason = "the errors of a command line tool")]
pub fn warn(text: &str) {
    eprintln!("{text}");
}

/// Runs `work` on the calling thread, where it may spawn local tasks.
pub fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, work)
}

/// Gives the calling thread the least priority.
pub fn least_priority() -> Result<()> {
    Ok(rustix::process::setpriority_process(None, 19)?)
}

/// Returns the end of a server's log, for an error message.
pub fn end_of_log(path: &Path) -> String {
    let log = std::fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(&log[log.len().saturating_sub(4000)..]).into_owned()
}

/// Parses the value of an option like `--duration`.
pub fn duration(text: &str) -> Result<Duration> {
    let seconds = [('s', 1), ('m', 60), ('h', 3600)].into_iter().find_map(|(unit, seconds)| {
        text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(seconds)
    });
    seconds.map(Duration::from_secs).context("expected a time like 90s, 10m or 2h")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_has_a_unit() {
        for (text, seconds) in [("90s", 90), ("10m", 600), ("2h", 7200)] {
            assert_eq!(duration(text).unwrap(), Duration::from_secs(seconds));
        }
        for bad in ["", "s", "10", "10d", "-1s", "9999999999999999999h"] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }
}
