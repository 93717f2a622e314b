//! The settings of the audit log.

use std::path::Path;

use process::logging::Output;
use text::go_values::parse_bool;

use super::values::Values;

const OUTPUTS: &str = "--audit-log takes one file, stdout, stderr or systemd/journal";
const ROTATION_KEYS: [&str; 5] = ["maxsize", "maxage", "maxbackups", "localtime", "compress"];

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
    /// Probable mistakes with which the log still works.
    pub warnings: Vec<String>,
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
        return Err(OUTPUTS.to_owned());
    }
    let output = Output::parse(&name, &rotation)
        .map_err(|error| format!("--audit-log-rotation-config-json: {error}"))?;
    if matches!(output, Output::Rotated(..)) && values.words("log-outputs").contains(&name) {
        return Err(
            "--audit-log needs another file than --log-outputs, because it is rotated".to_owned()
        );
    }
    let mut warnings = ignored_rotation(&rotation);
    if resembles_output(&name) {
        let text = format!("{OUTPUTS}; if you mean a file, write ./{name}");
        // A member that already records into such a file has to start after an upgrade.
        if !Path::new(&name).exists() {
            return Err(text);
        }
        warnings.push(text);
    }
    let prefixes = values.words("audit-read-prefixes");
    let read_prefixes = prefixes
        .iter()
        .map(|prefix| prefix.trim().to_owned())
        .filter(|prefix| !prefix.is_empty())
        .collect();
    Ok(Some(Audit { name, rotation, output, read_prefixes, warnings }))
}

/// Returns whether the name of a file was probably meant as another kind of output.
fn resembles_output(name: &str) -> bool {
    let lower = name.trim().to_ascii_lowercase();
    match &*lower {
        "stdout" | "stderr" | "systemd/journal" | "default" => lower != name,
        "journal" | "journald" | "systemd" | "systemd/journald" | "systemd-journal"
        | "systemd-journald" | "syslog" | "console" | "none" | "on" | "off" | "yes" | "no" => true,
        _ => name.contains("://") && !name.starts_with("file:"),
    }
}

/// Names each part of the rotation that has no effect.
fn ignored_rotation(json: &str) -> Vec<String> {
    let warning = |part: &str| {
        let keys = ROTATION_KEYS.join(", ");
        format!("--audit-log-rotation-config-json ignores {part}; the keys are {keys}")
    };
    let Ok(serde_json::Value::Object(given)) = serde_json::from_str(json) else {
        return vec![warning("a value that is no JSON object")];
    };
    let mut warnings = Vec::new();
    for key in given.keys() {
        if !ROTATION_KEYS.iter().any(|known| known.eq_ignore_ascii_case(key)) {
            warnings.push(warning(&format!("the unknown key {key:?}")));
        }
    }
    warnings
}
