//! Rules about the members' settings.

use super::{Case, Finding, groups, warning};
use crate::inspect::cluster::Reading;
use crate::inspect::health::Moment;
use crate::inspect::name::escaped;

/// Makes a finding for each setting that must be equal on all members, and is not.
pub(super) fn differences(moment: Moment<'_>) -> Vec<Finding> {
    let mut values = Vec::new();
    for (member, reading) in moment.now.up() {
        // etcd reports its quota too. That of a learner stops nothing.
        if let Some(quota) = moment.figures(reading).quota_bytes
            && !member.listed.is_learner
        {
            values.push(("quota-backend-bytes", (format!("{quota:.0}"), member.name())));
        }
        for setting in reading.info.iter().flat_map(|info| &info.equal_settings) {
            values.push((&setting.name, (escaped(setting.value.as_bytes()), member.name())));
        }
    }
    let remedy = "Give all members the same value, and restart one member at a time.";
    let mut findings = Vec::new();
    for (name, values) in groups(values) {
        let each = groups(values);
        if each.len() > 1 {
            let each = each.iter().map(|(value, names)| format!("{value} on {}", names.join(", ")));
            let each = each.collect::<Vec<_>>().join("; ");
            let text = format!("--{} differs: {each}", escaped(name.as_bytes()));
            findings.push(warning("settings", text, remedy));
        }
    }
    findings
}

pub(super) fn no_fsync(Case { reading, .. }: &Case<'_>) -> Option<Finding> {
    let remedy = "Remove --unsafe-no-fsync, and restart the member.";
    let found = warning("no-fsync", "A power cut can destroy its data", remedy);
    reading.info.as_ref().ok()?.skips_fsync.then_some(found)
}

pub(super) fn value<'a>(reading: &'a Reading, name: &str) -> Option<&'a str> {
    let settings = &reading.info.as_ref().ok()?.equal_settings;
    settings.iter().find(|setting| setting.name == name).map(|setting| &*setting.value)
}
