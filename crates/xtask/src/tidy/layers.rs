//! Layers inside a crate: a module imports only from its own layer and from lower ones.

use super::{Text, sources};

/// The layers of a crate.
struct Crate {
    name: &'static str,
    /// Top-level modules, from the lowest layer to the highest.
    layers: &'static [&'static [&'static str]],
}

const LAYERS: [Crate; 8] = [
    Crate {
        name: "machine",
        layers: &[
            &[
                "alarm",
                "fault_hooks",
                "nesting",
                "request_kind",
                "revision",
                "rules",
                "slice",
                "stats",
                "wire",
            ],
            &["outcome"],
            &["fault", "label", "lease", "marks", "membership"],
            &["schema"],
            &["origin"],
            &["changed_keys", "command", "committed", "database", "quota"],
            &["auth"],
            &["mvcc"],
            &["recovery_pipeline"],
            &["options"],
            &["apply", "checkpoint"],
            &["commit"],
            &["backend_job", "proposed", "recover", "replay", "unread_reply"],
            &["snapshot"],
            &["reader"],
            &["machine", "rewrite", "watch"],
            &["import"],
            &["salvage"],
        ],
    },
    Crate {
        name: "node",
        layers: &[
            &[
                "event",
                "fault_injection",
                "health_status",
                "observer",
                "request_id",
                "site",
                "standby",
                "split_watch",
                "status",
            ],
            &["clock", "effects"],
            &["consensus", "leadership"],
            &[
                "apply_queue",
                "config",
                "identity_exchange",
                "message_filter",
                "internal",
                "requests",
                "snapshot",
                "wal_jobs",
            ],
            &["health", "scrub"],
            &["backend_scheduler"],
            &["node", "open"],
            &["repair"],
            &["promotion"],
            &["startup"],
        ],
    },
    Crate {
        name: "rpc",
        layers: &[
            &["future", "histogram", "pressure", "waiting"],
            &["budget"],
            &["api"],
            &["fair_queue"],
        ],
    },
    Crate {
        name: "service",
        layers: &[
            &["fault_injection", "into_status", "peer_activity", "redact", "requests", "signal"],
            &["runtime", "stats"],
            &["node_client", "queues", "worker_pool"],
            &["options"],
            &["activity", "audit", "credentials", "disk_gets"],
            &["context"],
            &["hashes", "health", "password", "records", "trail"],
            &["v2_users"],
            &["admission"],
            &["leader_request", "recording", "response", "snapshot", "write"],
            &["cluster", "corruption", "slow_log", "watch"],
            &["auth", "inspect", "kv", "lease", "maintenance", "repair", "standby"],
            &["recipes", "split_watch", "v2"],
            &["services"],
        ],
    },
    Crate {
        name: "port",
        layers: &[&["config", "system"], &["metrics", "tls"], &["http"], &["grpc"], &["listen"]],
    },
    Crate {
        name: "server",
        layers: &[
            &["config", "dry_run", "jwt"],
            &["inspection"],
            &["audit", "metrics", "milestones"],
            &["runtime"],
            &["http"],
            &["availability", "client_port", "listeners", "shared"],
            &["peer"],
            &["node_options"],
            &["start"],
            &["server"],
        ],
    },
    Crate {
        name: "tools",
        layers: &[
            &["exit", "go", "program"],
            &["command", "printer"],
            &["progress", "wording"],
            &["env_file", "offer"],
            &["session"],
            &["job", "times"],
            &["backup_flags"],
            &["inspect"],
            &["bench", "certs", "console", "transfer"],
        ],
    },
    Crate { name: "cli", layers: &[&["completion"], &["proxy", "utl"], &["demo"], &["ctl"]] },
];

/// Returns the imports that go up, and the modules that have no layer.
pub(super) fn check(files: &[Text]) -> Vec<String> {
    let mut findings = Vec::new();
    for Crate { name, layers } in &LAYERS {
        let root = format!("crates/{name}/src/");
        for file in files {
            let Some(path) = file.path.strip_prefix(&root) else { continue };
            let is_code = file.has_extension("rs") && sources::production_lines(file) > 0;
            if path != "lib.rs" && is_code {
                check_file(file, path, layers, &mut findings);
            }
        }
    }
    findings
}

fn check_file(file: &Text, path: &str, layers: &[&[&str]], findings: &mut Vec<String>) {
    let layer_of = |module: &str| layers.iter().position(|layer| layer.contains(&module));
    let module = path.split(['/', '.']).next().unwrap_or_default();
    let Some(own) = layer_of(module) else {
        findings.push(format!("{}: `{module}` has no layer in `LAYERS`", file.path));
        return;
    };
    for (index, line) in sources::production(file).enumerate() {
        for used in imported(line, depth(path)) {
            if layer_of(used).is_some_and(|layer| layer > own) {
                let line_number = index + 1;
                findings.push(format!(
                    "{}:{line_number}: `{module}` may not import from `{used}`, a higher layer",
                    file.path
                ));
            }
        }
    }
}

/// Returns how many modules lead from the crate's root to the one in the file `path`.
fn depth(path: &str) -> usize {
    path.trim_end_matches("/mod.rs").split('/').count()
}

/// Returns the top-level modules that a line of code names, as `crate::x`, `crate::{x, y::z}`, or by `super` from a module at
/// `depth`.
fn imported(line: &str, depth: usize) -> Vec<&str> {
    let code = line.split("//").next().unwrap_or_default();
    let from_root = "super::".repeat(depth);
    let mut modules = Vec::new();
    for root in ["crate::", &from_root] {
        for rest in code.split(root).skip(1) {
            match rest.strip_prefix('{') {
                Some(list) => modules.extend(first_level(list)),
                None => modules.extend(identifier(rest)),
            }
        }
    }
    modules
}

/// Returns the first identifiers of the items in a list that ends with `}`.
fn first_level(list: &str) -> Vec<&str> {
    let mut nesting = 0;
    let mut starts = vec![0];
    for (index, character) in list.char_indices() {
        match character {
            '{' => nesting += 1,
            '}' if nesting == 0 => break,
            '}' => nesting -= 1,
            ',' if nesting == 0 => starts.push(index + 1),
            _ => {}
        }
    }
    starts.into_iter().filter_map(|start| identifier(list[start..].trim_start())).collect()
}

fn identifier(text: &str) -> Option<&str> {
    let end = text.find(|character: char| !character.is_alphanumeric() && character != '_');
    Some(&text[..end.unwrap_or(text.len())]).filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_one(path: &str, content: &str) -> Vec<String> {
        check(&[Text { path: path.to_owned(), content: content.to_owned() }])
    }

    #[test]
    fn imports_go_down() {
        assert_eq!(check_one("crates/port/src/grpc/call.rs", "use crate::http::X;"), [""; 0]);
        assert_eq!(check_one("crates/port/src/http/mod.rs", "use crate::grpc::X;").len(), 1);
        assert_eq!(check_one("crates/port/src/http/mod.rs", "    super::grpc::f();").len(), 1);
        assert_eq!(check_one("crates/port/src/http/json.rs", "use super::grpc::X;"), [""; 0]);
        let test = "#[cfg(test)]\nmod tests {\n    use crate::grpc::X;\n}\n";
        assert_eq!(check_one("crates/port/src/http/mod.rs", test), [""; 0]);
    }

    #[test]
    fn every_module_has_a_layer() {
        assert_eq!(check_one("crates/server/src/unheard_of.rs", "fn f() {}").len(), 1);
        assert_eq!(check_one("crates/storage/src/unheard_of.rs", "fn f() {}"), [""; 0]);
    }

    #[test]
    fn modules_are_found_in_lists() {
        assert_eq!(imported("use crate::{a, b::{c, d}, e_f::g};", 1), ["a", "b", "e_f"]);
        assert_eq!(
            imported("let x = crate::a::f(super::super::b::g()); // crate::c", 2),
            ["a", "b"]
        );
    }
}
