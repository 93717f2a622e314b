//! What programs could use in a release is still there: `docs/reference/stability.md`.
//!
//! Each file in `testdata/interfaces` has one entry per line. `cargo xtask release` adds the new
//! commands, flags, RPCs, metrics and chart values. Routes and exit codes are added by hand.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Instant;

use lab::testing::cluster::PAUSE;
use lab::testing::ctl::Ctl;
use lab::testing::http1;
use lab::testing::proxy::proxy;
use lab::testing::server::{Setup, TIMEOUT, free_port};
use rpc::api::method::Method;

use crate::releases::RECORD;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/interfaces");

type Entries = BTreeSet<String>;

fn recorded(file: &str) -> Entries {
    let text = std::fs::read_to_string(format!("{DIRECTORY}/{file}")).expect("the file exists");
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(str::to_owned).collect()
}

fn assert_kept(file: &str, found: &Entries) {
    let lost = &recorded(file) - found;
    assert!(lost.is_empty(), "programs may use these {file} of a release; restore them: {lost:#?}");
}

fn assert_kept_and_record(file: &str, found: &Entries) {
    assert_kept(file, found);
    if std::env::var_os(RECORD).is_some() {
        let text: String = found.iter().flat_map(|entry| [entry, "\n"]).collect();
        std::fs::write(format!("{DIRECTORY}/{file}"), text).expect("the file is writable");
    }
}

/// Adds `command`, and the flags and subcommands that its help lists.
fn add_command(tool: &Ctl, command: &str, found: &mut Entries) {
    found.insert(command.to_owned());
    // The first word is the tool's name.
    let words: Vec<_> = command.split(' ').skip(1).chain(["--help"]).collect();
    let help = tool.ok(&words.join(" "));
    add_flags(command, &help, found);
    let mut heading = "";
    for line in help.lines() {
        if !line.starts_with(' ') {
            heading = line.trim_end_matches(':');
        } else if heading.to_lowercase().ends_with("commands")
            && let Some(name) = line.split([' ', '\t', ',']).find(|word| !word.is_empty())
            && name != "help"
        {
            add_command(tool, &format!("{command} {name}"), found);
        }
    }
}

fn add_flags(command: &str, help: &str, found: &mut Entries) {
    let mut inherited = false;
    for line in help.lines() {
        inherited |= line == "Global Flags:";
        let indentation = line.len() - line.trim_start().len();
        if inherited || !(2..=6).contains(&indentation) {
            continue;
        }
        for word in line.split_whitespace().take_while(|word| word.starts_with('-')) {
            let flag = word.split([',', '=', '[']).next().expect("a first part");
            if !["-h", "--help"].contains(&flag) {
                found.insert(format!("{command} {flag}"));
            }
        }
    }
}

fn program(name: &'static str) -> Ctl {
    Ctl { name, first: Vec::new(), api: "3" }
}

#[test]
fn no_command_or_flag_is_gone() {
    lab::testing::wait_for_turn();
    let mut found = Entries::new();
    add_flags("server", &program("quorate").ok("help all"), &mut found);
    add_flags("ctl", &Ctl::tool("ctl").ok("options"), &mut found);
    for tool in ["bench", "certs", "ctl", "demo", "gateway", "grpc-proxy", "utl"] {
        add_command(&Ctl::tool(tool), tool, &mut found);
    }
    add_command(&Ctl::tool("ctl").v2(), "ctl-v2", &mut found);
    assert_kept_and_record("commands", &found);
}

#[test]
fn no_exit_code_has_changed() {
    let server = Setup::new().flag("--enable-v2").start();
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("a.json"), r#"{"a":"1"}"#).unwrap();
    let nowhere = format!("http://127.0.0.1:{}", free_port());
    let mut changed = Vec::new();
    for entry in recorded("exit-codes") {
        let line = entry.replace("$URL", server.url()).replace("$NOWHERE", &nowhere);
        let words = line.split(' ').map(|it| it.replace("$DIR", folder.path().to_str().unwrap()));
        let words: Vec<_> = words.collect();
        let words: Vec<_> = words.iter().map(String::as_str).collect();
        let tool = match words[1] {
            "etcd" => program("etcd"),
            "etcdctl" => program("etcdctl"),
            "etcdctl-v2" => program("etcdctl").v2(),
            "etcdutl" => program("etcdutl"),
            "quorate" => program("quorate"),
            other => panic!("{other} is no name of the binary"),
        };
        let ended = tool.spawn(&words[2..], b"").wait();
        if ended.code != Some(words[0].parse().unwrap()) {
            let cause = ended.err.lines().next().unwrap_or_default();
            changed.push(format!("{entry}: now {:?}: {cause}", ended.code));
        }
    }
    assert!(changed.is_empty(), "scripts may depend on these exit codes: {changed:#?}");
}

#[test]
fn no_rpc_is_gone() {
    let found = Method::ALL.iter().map(|it| format!("{} {}", it.path(), it.kind().label()));
    assert_kept_and_record("rpcs", &found.collect());
}

#[tokio::test]
async fn no_route_is_gone() {
    let metrics = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let flag = format!("--listen-metrics-urls=http://{metrics}");
    let member = Setup::new().flag("--enable-v2").flag(flag).start();
    let (proxy, _client) = proxy(member.url(), &[]).await;
    let mut found = Entries::new();
    for entry in recorded("routes") {
        let [port, method, path, _status] = entry.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{entry} is not PORT METHOD PATH STATUS");
        };
        let address = match port {
            "client" => member.address(),
            "metrics" => metrics,
            "proxy" => proxy.address(),
            other => panic!("{other} is no port"),
        };
        // A route of the gateway refuses this body, and so changes nothing.
        let body = if method == "POST" { "no JSON" } else { "" };
        let head = format!("{method} {path} HTTP/1.1\r\nHost: {address}");
        let status = http1::request(address, &head, body).await.status;
        found.insert(format!("{port} {method} {path} {status}"));
    }
    assert_kept("routes", &found);
}

/// Adds each metric with its type, and with the name of each of its labels.
fn add_metrics(process: &str, page: &str, found: &mut Entries) {
    let mut family = "";
    for line in page.lines() {
        if let Some(typed) = line.strip_prefix("# TYPE ") {
            family = typed;
            found.insert(format!("{process} {family}"));
        } else if !line.starts_with('#') {
            for before_value in line.rsplit("=\"").skip(1) {
                let label = before_value.rsplit(['{', ',']).next().expect("a last part");
                found.insert(format!("{process} {family} {label}"));
            }
        }
    }
}

/// The metrics about peers are etcd's, and `metrics.rs` compares them with a record of etcd.
#[tokio::test]
async fn no_metric_or_label_is_gone() {
    let backup = tempfile::tempdir().unwrap();
    let setup = Setup::new().flag("--audit-log=stdout").flag("--metrics=extensive");
    let member = setup.flag(format!("--backup-url={}", backup.path().display())).start();
    let (proxy, client) = proxy(member.url(), &[]).await;
    client.put("k", "v").await.unwrap();
    let alarm = r#"{"action":"ACTIVATE","memberID":"1","alarm":"NOSPACE"}"#;
    assert_eq!(http1::post(member.address(), "/v3/maintenance/alarm", alarm).await.status, 200);
    let mut found = Entries::new();
    // Some series appear after the start, such as that of the cluster's version.
    let deadline = Instant::now() + TIMEOUT;
    loop {
        add_metrics("member", &http1::get(member.address(), "/metrics").await.body, &mut found);
        add_metrics("proxy", &http1::get(proxy.address(), "/proxy/metrics").await.body, &mut found);
        if recorded("metrics").is_subset(&found) || Instant::now() > deadline {
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    assert_kept_and_record("metrics", &found);
}

fn add_values(prefix: &str, values: &serde_json::Value, found: &mut Entries) {
    for (name, value) in values.as_object().into_iter().flatten() {
        found.insert(format!("{prefix}{name}"));
        add_values(&format!("{prefix}{name}."), value, found);
    }
}

#[test]
fn no_chart_value_is_gone() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/chart/quorate/values.yaml");
    let values = yaml_serde::from_slice(&std::fs::read(path).unwrap()).unwrap();
    let mut found = Entries::new();
    add_values("", &values, &mut found);
    assert_kept_and_record("chart-values", &found);
}
