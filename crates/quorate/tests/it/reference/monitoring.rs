//! The pages of the metrics and of the alerts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Instant;

use lab::testing::cluster::PAUSE;
use lab::testing::ctl::Ctl;
use lab::testing::http1;
use lab::testing::proxy::proxy;
use lab::testing::server::{Setup, TIMEOUT};
use serde_json::Value;

use super::{MARKER, ROOT, page, paragraph, preformatted, read, table};
use crate::metrics::{Family, omitted, parse, recorded};

const OWN: &str = "quorate_";

/// Adds the names of Quorate's own metrics that the sources below `path` have as strings.
fn add_defined(path: &Path, names: &mut BTreeSet<String>) {
    for entry in path.read_dir().into_iter().flatten() {
        add_defined(&entry.expect("readable").path(), names);
    }
    let source = std::fs::read_to_string(path).unwrap_or_default();
    let is_name = |text: &&str| text.chars().all(|it| it.is_ascii_lowercase() || it == '_');
    let strings = source.split('"').filter(|text| text.starts_with(OWN));
    names.extend(strings.filter(is_name).map(str::to_owned));
}

#[tokio::test]
async fn the_page_of_the_metrics_is_current() {
    let mut missing = BTreeSet::new();
    for name in ["port", "proxy", "server"] {
        add_defined(&Path::new(ROOT).join("crates").join(name).join("src"), &mut missing);
    }
    // The written part has the metrics that appear only after a failure.
    let committed = read("docs/reference/metrics.md");
    let written = committed.split(MARKER).next().unwrap_or_default();
    missing.retain(|name| !written.contains(&format!("\n| `{name}` |")));

    let backup = tempfile::tempdir().unwrap();
    let setup = Setup::new().flag("--audit-log=stdout");
    let member = setup.flag(format!("--backup-url={}", backup.path().display())).start();
    for line in ["prefix limit /a/ --bytes 1MiB --keys 9", "put /a/key value"] {
        Ctl::at(member.url()).with("--command-timeout=60s").ok(line);
    }
    let (proxy, _client) = proxy(member.url(), &[]).await;
    let deadline = Instant::now() + TIMEOUT;
    let (of_member, of_proxy) = loop {
        let of_member = parse(&http1::get(member.address(), "/metrics").await.body);
        let of_proxy = parse(&http1::get(proxy.address(), "/proxy/metrics").await.body);
        let is_served = |name: &String| of_member.contains_key(name) || of_proxy.contains_key(name);
        if missing.iter().all(is_served) {
            break (of_member, of_proxy);
        }
        let missing: Vec<_> = missing.iter().filter(|name| !is_served(name)).collect();
        assert!(Instant::now() < deadline, "enable here, or describe in the page: {missing:?}");
        tokio::time::sleep(PAUSE).await;
    };

    // The tests of `metrics.rs` compare members with this record, also members with peers.
    let omitted = omitted();
    let of_etcd = recorded().into_iter().filter(|(name, _)| !omitted.contains(name));
    let of_etcd = of_etcd.map(|(name, it)| (name.to_owned(), it.family)).collect();
    let (backup, audit) = ("quorate_backup_", "quorate_audit_");
    let prefix = "quorate_prefix_";
    let is_always = |name: &str| ![backup, audit, prefix].iter().any(|it| name.starts_with(it));
    let sections = [
        section("Every member", &of_member, |name| name.starts_with(OWN) && is_always(name)),
        section("Members with a continuous backup", &of_member, |name| name.starts_with(backup)),
        section("Members with an audit log", &of_member, |name| name.starts_with(audit)),
        section("Prefixes that rules cover", &of_member, |name| name.starts_with(prefix)),
        section("The gRPC proxy", &of_proxy, |name| name.contains("_proxy_")),
        section("Metrics with etcd's names", &of_etcd, |_| true),
    ];
    page("metrics", &sections);
}

fn section(title: &str, all: &BTreeMap<String, Family>, has: impl Fn(&str) -> bool) -> String {
    let rows = all.iter().filter(|(name, _)| has(name)).map(|(name, family)| {
        let labels: Vec<_> = family.labels.iter().map(|label| format!("`{label}`")).collect();
        let by = if labels.is_empty() { "" } else { " by " };
        let help = family.help.replace("(not recorded)", "");
        [name.clone(), format!("{}{by}{}", family.kind, labels.join(", ")), help]
    });
    format!("## {title}\n\n{}", table(["metric", "type", "meaning"], &rows.collect::<Vec<_>>()))
}

#[test]
fn each_alert_has_a_runbook_and_the_page_of_the_alerts_is_current() {
    let file: Value = yaml_serde::from_str(&read("packaging/monitoring/alerts.yaml")).unwrap();
    let groups = file["groups"].as_array().unwrap();
    let mut blocks = Vec::new();
    for rule in groups.iter().flat_map(|group| group["rules"].as_array().unwrap()) {
        let field = |path| rule.pointer(path).and_then(Value::as_str).unwrap_or_default();
        let name = field("/alert");
        // A template may choose between runbooks.
        let pieces = field("/annotations/runbook").split(['{', '}']);
        let runbooks: Vec<_> = pieces.filter(|it| it.starts_with("docs/runbooks/")).collect();
        assert!(!runbooks.is_empty(), "{name} lacks the annotation `runbook`");
        for path in &runbooks {
            assert!(Path::new(ROOT).join(path).is_file(), "{name}: {path} does not exist");
        }
        let when = match field("/for") {
            "" => "as soon as this expression holds".to_owned(),
            time => format!("when this expression has held for {time}"),
        };
        blocks.extend([
            format!("## {name}"),
            paragraph(field("/annotations/description")),
            paragraph(&format!("Runbook: {}.", runbooks.join(" or "))),
            paragraph(&format!("Severity: {}. Fires {when}:", field("/labels/severity"))),
            preformatted(field("/expr")),
        ]);
    }
    page("alerts", &blocks);
}
