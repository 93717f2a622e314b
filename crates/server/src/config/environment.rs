//! Environment variables: `ETCD_` and a flag's name. Empty ones count as unset. A variable and a flag for the same
//! setting are an error.

use std::collections::{BTreeMap, BTreeSet};

use process::logging::{Level, Notice};
use text::suggest;

use super::exit::Exit;
use super::flag::variable;
use super::load::Environment;
use super::values::Values;
use super::{ignored, root, secrets, table};

const PREFIX: &str = "ETCD_";
pub(super) const UNRECOGNIZED: &str = "unrecognized environment variable";

/// Sets the values of all variables whose flags are not set.
///
/// An invalid value is reported only after all variables were checked, so that a conflict with a flag is reported
/// first. Of several invalid values, the last one by flag name is reported.
pub(super) fn apply(
    values: &mut Values,
    environment: &Environment,
    notices: &mut Vec<Notice>,
) -> Result<(), Exit> {
    let mut variables = environment.clone();
    if let Some(value) = variables.remove("ETCD_VERSION").filter(|value| !value.is_empty()) {
        notices.push(
            Notice::new(Level::Warn, "cannot set special environment variable")
                .with("key", "ETCD_VERSION")
                .with("value", value),
        );
    }
    let mut flags: BTreeMap<_, _> = table::all().map(|flag| (flag.name, flag)).collect();
    let shadowed: BTreeSet<_> =
        flags.keys().filter(|name| values.is_given(name)).map(|name| variable(name)).collect();
    flags.retain(|name, _flag| !values.is_given(name));
    let mut used = BTreeSet::new();
    let mut failure = None;
    let has_backup = !values.is_default("backup-url")
        || variables.get(&variable("backup-url")).is_some_and(|url| !url.is_empty());
    for (name, flag) in flags {
        let key = variable(name);
        if root::NEVER_EMPTY.contains(&name) && variables.contains_key(&key) {
            values.mark(name);
        }
        let Some(value) = variables.get(&key).filter(|value| !value.is_empty()) else { continue };
        used.insert(key.clone());
        match values.set(flag, value) {
            Ok(()) => notices.push(
                Notice::new(Level::Info, "recognized and used environment variable")
                    .with("variable-name", key)
                    .with("variable-value", secrets::loggable(name, value)),
            ),
            // etcd 3.7 does not know the variable, so it starts whatever the value is.
            Err(error) if table::is_removed(flag) => {
                notices.push(ignored::notice(key, format!("Its value is invalid: {error}.")));
            }
            // A backup script with the same environment may have `ETCD_BACKUP_RETENTION=5`.
            Err(_) if name.starts_with("backup-") && !has_backup => {
                notices.push(ignored::notice(key, "There is no --backup-url.".to_owned()));
            }
            Err(error) => failure = Some(format!("invalid value {value:?} for {key}: {error}")),
        }
    }
    for (key, value) in variables.iter().filter(|(key, _value)| !used.contains(*key)) {
        if shadowed.contains(key) {
            return Err(Exit::fatal(
                Notice::new(
                    Level::Fatal,
                    "conflicting environment variable is shadowed by corresponding command-line flag \
                     (either unset environment variable or disable flag))",
                )
                .with("environment-variable", key.clone()),
            ));
        }
        // Templates, such as the chart, leave a setting empty if they have no value for it.
        let is_left_empty =
            value.is_empty() && table::own().any(|flag| variable(flag.name) == *key);
        if key.starts_with(PREFIX) && !is_left_empty {
            // Without the value, which may be another program's secret.
            notices.push(
                Notice::new(Level::Warn, UNRECOGNIZED).with("environment-variable", key.clone()),
            );
        }
    }
    failure.map_or(Ok(()), |error| Err(Exit::invalid(error)))
}

/// Returns the variables with the prefix that are no settings, each with what may have been meant.
pub(super) fn unknown(environment: &Environment) -> Vec<String> {
    let mut unknown = Vec::new();
    for key in environment.keys().filter(|key| *key != "ETCD_UNSUPPORTED_ARCH") {
        if let Some(name) = key.strip_prefix(PREFIX)
            && table::all().all(|flag| variable(flag.name) != *key)
        {
            let similar = suggest::similar(&name.replace('_', "-"), table::names());
            let similar: Vec<String> = similar.into_iter().map(variable).collect();
            unknown.push(format!("{key:?}{}", suggest::question(&similar)));
        }
    }
    unknown
}
