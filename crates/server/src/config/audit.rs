//! The settings of the audit log.

use port::logging::Output;
use rpc::go_values::parse_bool;

use super::values::Values;

/// What is recorded, and where.
#[derive(Debug, Clone)]
pub struct Audit {
    /// The output as it was given.
    pub name: String,
    /// The rotation as it was given.
    pub rotation: String,
    /// What both mean.
    pub output: Output,
    /// Reads and watches are recorded if they reach below one of these.
    pub read_prefixes: Vec<String>,
}

/// Returns `None` without `--audit-log`.
pub(super) fn resolve(values: &Values) -> Result<Option<Audit>, String> {
    let (name, rotation) =
        (values.text("audit-log"), values.text("audit-log-rotation-config-json"));
    if name.is_empty() {
        let orphan = ["audit-read-prefixes", "audit-log-rotation-config-json"]
            .into_iter()
            .find(|flag| !values.is_default(flag));
        return orphan.map_or(Ok(None), |flag| Err(format!("--{flag} needs --audit-log")));
    }
    // Whoever takes the flag for a switch would get a file named after the next flag, or `true`.
    if name.starts_with('-')
        || name.contains(',')
        || parse_bool(&name).is_some()
        || matches!(&*name, "on" | "off" | "yes" | "no")
    {
        return Err("--audit-log takes one file, stdout, stderr or systemd/journal".to_owned());
    }
    let output = Output::parse(&name, &rotation)
        .map_err(|error| format!("--audit-log-rotation-config-json: {error}"))?;
    if matches!(output, Output::Rotated(..)) && values.words("log-outputs").contains(&name) {
        return Err(
            "--audit-log needs another file than --log-outputs, because it is rotated".to_owned()
        );
    }
    let prefixes = values.words("audit-read-prefixes");
    let read_prefixes = prefixes
        .iter()
        .map(|prefix| prefix.trim().to_owned())
        .filter(|prefix| !prefix.is_empty())
        .collect();
    Ok(Some(Audit { name, rotation, output, read_prefixes }))
}
