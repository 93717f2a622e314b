//! Settings of etcd 3.4 to 3.6 that etcd 3.7 has removed or refuses. They still work here, because command lines, variables
//! and files that were made for these releases have them.
//!
//! The old names are flags of the table, so all three sources read them like any other. [`apply`] then moves their values.

use process::logging::{Level, Notice};
use text::go_values::parse_bool;

use super::features::Feature;
use super::flag::Value;
use super::table;
use super::values::Values;

const GATES: [(&str, Feature); 7] = [
    ("experimental-compact-hash-check-enabled", Feature::CompactHashCheck),
    ("experimental-enable-lease-checkpoint", Feature::LeaseCheckpoint),
    ("experimental-enable-lease-checkpoint-persist", Feature::LeaseCheckpointPersist),
    ("experimental-initial-corrupt-check", Feature::InitialCorruptCheck),
    ("experimental-set-member-localaddr", Feature::SetMemberLocalAddr),
    ("experimental-stop-grpc-service-on-defrag", Feature::StopGRPCServiceOnDefrag),
    ("experimental-txn-mode-write-with-shared-buffer", Feature::TxnModeWriteWithSharedBuffer),
];

/// Old names that are not today's name with a prefix.
const RENAMED: [(&str, &str); 2] = [
    ("experimental-snapshot-catch-up-entries", "snapshot-catchup-entries"),
    ("log-output", "log-outputs"),
];

/// Gives the values of old settings to today's, which take precedence if both are there.
pub(super) fn apply(values: &mut Values, notices: &mut Vec<Notice>) -> Result<(), String> {
    let given = |values: &Values, old: &str| values.is_given(old).then(|| values.value(old));
    let mut gates = values.gates("feature-gates");
    for (old, gate) in GATES {
        if let Some(Value::Bool(on)) = given(values, old) {
            let instead = format!("feature-gates={}={on}", gate.name());
            notices.push(replaced(old, &instead, gates.set_unless_given(gate, on)));
        }
    }
    values.put("feature-gates", Value::Gates(gates));
    let prefixed =
        table::experimental().map(|flag| (flag.name, &flag.name["experimental-".len()..]));
    for (old, new) in prefixed.chain(RENAMED) {
        if let Some(value) = given(values, old) {
            notices.push(replaced(old, new, fill(values, new, value)));
        }
    }
    if parse_bool(&values.text("debug")) == Some(true) {
        let debug = Value::Text("debug".to_owned());
        notices.push(replaced("debug", "log-level=debug", fill(values, "log-level", debug)));
    }
    for (name, old, new) in
        [("logger", "capnslog", "zap"), ("auto-compaction-mode", "", "periodic")]
    {
        if values.text(name) == old {
            values.put(name, Value::Text(new.to_owned()));
            notices.push(replaced(&format!("{name}={old}"), &format!("{name}={new}"), true));
        }
    }
    check_removed(values)
}

fn fill(values: &mut Values, name: &'static str, value: Value) -> bool {
    let is_free = !values.is_given(name);
    if is_free {
        values.put(name, value);
        values.mark(name);
    }
    is_free
}

fn replaced(old: &str, instead: &str, is_used: bool) -> Notice {
    let text = if is_used {
        "etcd 3.7 has removed an option that is used here"
    } else {
        "ignored an old option, because its replacement is set, too"
    };
    let notice = Notice::new(Level::Warn, text).with("option", format!("--{old}"));
    notice.with("use-instead", format!("--{instead}"))
}

/// Refuses removed features without which the process would be something else than what was asked for.
fn check_removed(values: &Values) -> Result<(), String> {
    let proxy = values.text("proxy");
    if matches!(proxy.as_str(), "on" | "true" | "readonly") {
        return Err(format!(
            "proxy={proxy} asks for the v2 proxy, which does not exist here, and this process would become a member \
             instead: remove the setting, and give clients the endpoints of the members"
        ));
    }
    if values.bool("enable-v2") && !values.text("experimental-enable-v2v3").is_empty() {
        return Err("experimental-enable-v2v3 is not supported: clients of v2 would not find the nodes under its prefix. \
                    Remove the setting, and copy the nodes with a client of v2"
            .to_owned());
    }
    Ok(())
}
