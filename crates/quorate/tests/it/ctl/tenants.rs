//! A shared cluster: limits, suspensions, leaked leases and the exact restore.

use std::fs;
use std::process::Command;
use std::time::Duration;

use client::{Client, Config};
use futures_util::future::join_all;
use lab::testing::cluster::Cluster;
use lab::testing::ctl::Ctl;
use lab::testing::http1;
use lab::testing::server::{Server, Setup, binary, eventually};
use proto::etcdserverpb as pb;
use serde_json::Value;

use super::transfer::piped;
use super::{endpoints, member};

fn start() -> (Server, Ctl) {
    let server = Setup::new().start();
    let ctl = patient(server.url());
    (server, ctl)
}

fn patient(endpoints: &str) -> Ctl {
    Ctl::at(endpoints).with("--command-timeout=60s").with("--dial-timeout=60s")
}

async fn connect(server: &Server) -> Client {
    let config = Config::new(vec![server.url().to_owned()]);
    Client::connect(Config { dial_timeout: Duration::from_mins(1), ..config })
        .await
        .expect("it runs")
}

fn json(ctl: &Ctl, line: &str) -> Value {
    serde_json::from_str(&ctl.ok(&format!("{line} -w json"))).expect("JSON")
}

/// Returns the row of `prefix list` once the prefix is counted.
fn usage(ctl: &Ctl, prefix: &str) -> Value {
    let list = || json(ctl, &format!("prefix list {prefix}"));
    eventually("the end of the count", || list()["isCounting"] == false);
    list()["prefixes"][0].clone()
}

fn grant(ctl: &Ctl) -> String {
    ctl.ok("lease grant 1000").split(' ').nth(1).expect("an ID").to_owned()
}

fn put(key: String, bytes: usize) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: vec![b'v'; bytes].into(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_tenants_that_flood_get_errors() {
    const LIMIT: u64 = 4 << 20;
    const VALUE_BYTES: usize = 16 << 10;
    let cluster = Cluster::start(3).await;
    let ctl = patient(&endpoints(&cluster, 0));
    ctl.ok(&format!("prefix limit /t/*/ --bytes {LIMIT} --keys 1000"));
    let clients = join_all((0..3).map(|number| connect(member(&cluster, number)))).await;
    let flood = async |writer: usize| {
        let (client, creates) = (&clients[writer % 3], writer.is_multiple_of(2));
        for number in 0.. {
            let key = if creates { format!("/t/new/{writer}.{number}") } else { "/t/old/k".into() };
            if let Err(error) = client.put(put(key, VALUE_BYTES)).await {
                return assert!(error.to_string().contains("has reached"), "{error}");
            }
        }
    };
    let quiet = async |writer: usize| {
        for tenant in (writer..1000).step_by(20) {
            let put = put(format!("/t/{tenant}/k"), 100);
            clients[writer % 3].put(put).await.expect("another tenant's limit does no harm");
        }
    };
    tokio::join!(join_all((0..120).map(flood)), join_all((0..20).map(quiet)));
    // Each flood has 60 writes in flight, and a follower applies a little later than the leader.
    let overshoot = 2 * 60 * (VALUE_BYTES as u64 + 100);
    for (prefix, refused_at) in [("/t/new/", LIMIT / 5 * 4), ("/t/old/", LIMIT)] {
        let bytes = || usage(&ctl, prefix)["bytes"].as_u64().expect("a number");
        eventually("the last write", || bytes() >= refused_at);
        assert!(bytes() < refused_at + overshoot, "{prefix} has {}", bytes());
        assert_eq!(usage(&ctl, prefix)["refusals"], 60);
    }
    assert_eq!(ctl.ok("alarm list"), "");
    assert_eq!(json(&ctl, "prefix list")["prefixes"].as_array().expect("rows").len(), 1002);

    ctl.ok("del /t/new/ --prefix");
    let revision = json(&ctl, "get k")["header"]["revision"].clone();
    let first = patient(member(&cluster, 0).url());
    first.ok(&format!("compact --physical {revision}"));
    first.ok("put /t/old/k again");
    first.ok("put /t/new/k again");
}

#[tokio::test]
async fn a_limit_says_what_it_would_refuse_and_bad_rules_change_nothing() {
    let (server, ctl) = start();
    for key in ["/t/a/1", "/t/a/2", "/t/\"b\n/1"] {
        ctl.ok(&format!("put {key} v"));
    }
    for (line, cause) in [
        ("prefix limit /t/*/ --keys 2", "\"/t/a/\" has"),
        ("prefix limit /t/* --keys 9", "must end with a slash"),
        ("prefix limit /t/a*/ --keys 9", "a whole segment"),
        ("prefix limit /t/*/ --keys 0", "give `none`"),
        ("prefix limit /t/*/ --bytes much", "a size such as"),
        ("prefix remove /t/*/", "no rule has this pattern"),
    ] {
        ctl.fails(line, cause);
    }
    assert_eq!(json(&ctl, "get k")["header"]["revision"], 4);

    ctl.ok("prefix limit /t/*/ --keys 2 --force");
    ctl.ok("prefix limit /t/*/ --bytes 1MiB");
    assert_eq!(usage(&ctl, "/t/a/")["state"], "no new keys");
    ctl.fails("put /t/a/3 v", "etcdserver: prefix \"/t/a/\" has reached its limit of 2 keys");
    ctl.fails("lock /t/a/lock true", "has reached its limit");
    ctl.ok("put /t/a/2 update");
    assert!(ctl.start("doctor").wait().out.contains("at or near a limit: /t/a/ (no new keys)"));
    let metrics = http1::get(server.address(), "/metrics").await.body;
    for line in [r#"_keys{prefix="/t/\"b\n/"} 1"#, r#"_refusals_total{prefix="/t/a/"} 2"#] {
        assert!(metrics.contains(line), "{line} in {metrics}");
    }

    // No tool takes the rule for data.
    assert!(!ctl.ok("export ").contains("quorate"));
    let ended = piped(&ctl, "txn", "\ndel \"\" --prefix\n\n\n");
    assert!(ended.err.contains("includes the limits"), "{ended:?}");
    let deleted = ctl.ok("del  --prefix --prev-kv");
    assert!(deleted.starts_with("3\n") && !deleted.contains("quorate"), "{deleted}");
    assert_eq!(usage(&ctl, "/t/a/")["keysLimit"], 2);
    ctl.ok("prefix remove /t/*/");
    assert_eq!(ctl.ok("prefix list"), "No prefix has a limit.\n");
}

const TENANTS: &str = "
roles:
  a: [{access: readwrite, prefix: /t/a/}]
  all: [{access: readwrite, keys: all}]
users:
  a: {roles: [a], password: secret-a}
  wide: {roles: [all], password: secret-w}
limits:
  /t/*/: {bytes: 1MiB, keys: 1}
";

fn with_tenants() -> (Server, Ctl, Ctl) {
    let (server, ctl) = start();
    let ended = piped(&ctl, "auth import - --apply", TENANTS);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let root = ctl.enable_auth();
    (server, ctl, root)
}

#[test]
fn a_tenant_sees_its_own_usage_and_cannot_change_rules() {
    let (_server, ctl, root) = with_tenants();
    let (tenant, wide) = (ctl.with("--user=a:secret-a"), ctl.with("--user=wide:secret-w"));
    root.ok("put /t/b/1 v");
    tenant.ok("put /t/a/1 v");
    tenant.fails("put /t/b/2 v", "permission denied");
    assert_eq!(usage(&root, "/t/b/")["refusals"], 0);
    assert_eq!(json(&tenant, "du /t/a/")["limited"][0]["keysLimit"], 1);
    tenant.fails("du /t/", "the permission to read the whole prefix");
    wide.fails("du", "root");
    wide.fails("prefix remove /t/*/", "the role root");
    assert_eq!(wide.ok("del  --prefix"), "2\n");

    let import = |file: &str| piped(&root, "auth import - --apply --delete", file).out;
    assert_eq!(import(TENANTS), "No changes.\n");
    let kept = piped(&root, "auth import - --apply", &TENANTS.replace("bytes: 1MiB, ", "")).out;
    assert!(kept.starts_with("No changes.") && kept.contains("no own limit of bytes"), "{kept}");
    let without_section = TENANTS.split_once("limits:").expect("the section").0;
    assert_eq!(import(without_section), "No changes.\n");
    assert!(import(&format!("{without_section}limits: {{}}")).contains("remove the rule"));
}

#[test]
fn a_suspension_ends_streams_and_keeps_calls_out_of_the_log() {
    let (_server, ctl, root) = with_tenants();
    let tenant = ctl.with("--user=a:secret-a");
    let mut watch = tenant.start("watch /t/a/ --prefix --rev 1");
    let mut renewal = tenant.start(&format!(
        "lease keep-alive {}",
        tenant.ok("lease grant 6").split(' ').nth(1).expect("an ID")
    ));
    tenant.ok("put /t/a/1 before");
    watch.wait_for("before", 1);
    renewal.wait_for("keepalived", 1);
    root.fails("user suspend root", "root cannot be suspended");
    root.fails("user suspend nobody", "user name not found");
    root.ok("user suspend a");
    root.ok("put /t/a/1 after");
    let watched = watch.wait();
    assert!(!watched.out.contains("after") && watched.err.contains("suspended"), "{watched:?}");
    renewal.wait();
    let index =
        || json(&root, "endpoint status")[0]["Status"]["raftIndex"].as_u64().expect("a number");
    // Each command of root logs in, which is one entry. The lease may expire meanwhile.
    let before = index();
    for line in ["put /t/a/1 v", "get /t/a/1", "lease grant 5", "member list", "del /t/a/1"] {
        tenant.fails(line, "user is suspended");
    }
    assert!(index() - before <= 3);
    assert!(root.ok("prefix list").contains("Suspended users: a"));
    root.ok("user resume a");
    tenant.ok("put /t/a/1 again");
    root.fails("user resume a", "is not suspended");
}

#[test]
fn prune_spares_leases_that_have_keys_or_are_renewed() {
    let (_server, ctl) = start();
    let [leaked, with_key, renewed] = [(); 3].map(|()| grant(&ctl));
    ctl.ok(&format!("put k v --lease {with_key}"));
    let prune = |flags: &str| {
        ctl.ok(&format!("lease keep-alive --once {renewed}"));
        json(&ctl, &format!("lease prune --idle 5s{flags}"))
    };
    eventually("an idle lease", || prune("")["leaked"] == 1);
    assert_eq!(json(&ctl, "lease prune --apply")["leaked"], 0);
    assert!(ctl.ok("lease list").contains(&leaked));
    assert_eq!(prune(" --apply")["leaked"], 1);
    let left = ctl.ok("lease list");
    assert!(!left.contains(&leaked) && left.contains(&with_key) && left.contains(&renewed));
}

#[test]
fn an_exact_revert_restores_a_prefix_from_each_source_and_spares_locks() {
    let folder = tempfile::tempdir().expect("a directory");
    let [backup, snapshot] = ["backup", "s.db"].map(|name| folder.path().join(name));
    fs::create_dir(&backup).expect("a directory");
    let (url, snapshot) = (format!("file://{}", backup.display()), snapshot.display());
    let server = Setup::new().flag(format!("--backup-url={url}")).start();
    let ctl = patient(server.url());
    let lease = grant(&ctl);
    for line in ["put /a/kept 1", "put /a/changed 1", "put /a/deleted 1", "put /b/other 1"] {
        ctl.ok(line);
    }
    ctl.ok(&format!("put /a/released 1 --lease {lease}"));
    ctl.ok("del /a/released");
    ctl.ok(&format!("put /a/lock 1 --lease {lease}"));
    ctl.ok("put /b/other 2");
    ctl.ok(&format!("snapshot save {snapshot}"));
    let harm = || {
        for line in ["put /a/changed 2", "del /a/deleted", "put /a/newer 2", "del /a/released"] {
            ctl.ok(line);
        }
    };
    let revert = "revert /a/ --prefix --to-revision 6";
    harm();
    assert!(ctl.ok(&format!("{revert} --overwrite --apply")).contains("\"/a/newer\""));
    ctl.fails("revert /a --prefix --to-revision 6 --exact --apply", "a neighbor");
    let everything =
        ctl.spawn(&["revert", "", "--prefix", "--to-revision=6", "--exact"], b"").wait();
    assert_eq!(everything.code, Some(128));
    ctl.fails("revert /a/ --prefix --to-revision 1 --exact --apply", "nothing to bring back");
    harm();
    ctl.ok("prefix limit /a/ --bytes 100 --force");
    eventually("the count", || usage(&ctl, "/a/")["state"] == "full");
    ctl.fails(&format!("{revert} --exact --apply"), "raise the limit");
    ctl.ok("prefix remove /a/");
    assert_eq!(ctl.ok("get /a/newer --print-value-only"), "2\n", "nothing was deleted");

    for source in [String::new(), format!(" --snapshot {snapshot}"), format!(" --backup-url {url}")]
    {
        harm();
        if !source.is_empty() {
            ctl.ok(&format!("compact {}", json(&ctl, "get k")["header"]["revision"]));
        }
        let exact = format!("{revert} --exact{source}");
        eventually("the source has the revision", || ctl.start(&exact).wait().code == Some(0));
        let report = json(&ctl, &format!("{exact} --apply"));
        assert_eq!((&report["deleted"]["count"], &report["held"]["count"]), (&1.into(), &2.into()));
        assert!(report["equalAt"].is_i64(), "{report}");
        let all = ctl.ok("get / --prefix").replace('\n', " ");
        assert_eq!(all, "/a/changed 1 /a/deleted 1 /a/kept 1 /a/lock 1 /b/other 2 ");
    }

    ctl.ok(&format!("put /a/kept 1 --lease {lease}"));
    ctl.fails(&format!("{revert} --exact --apply --snapshot {snapshot}"), "hold them with a lease");

    let export = format!("export /b/ --snapshot {snapshot}");
    assert_eq!(ctl.ok(&format!("{export} --rev 6")), "{\n  \"other\": \"1\"\n}\n");
    ctl.fails(&format!("{export} --rev 99"), "has the revisions 1 to 9");
    let mut bytes = fs::read(snapshot.to_string()).expect("it was saved");
    *bytes.last_mut().expect("a checksum") ^= 1;
    fs::write(snapshot.to_string(), bytes).expect("it is writable");
    ctl.fails(&format!("{revert} --exact --apply --snapshot {snapshot}"), "damaged or incomplete");
}

/// Joins the manual's blocks of commands that are marked for `suite`.
fn blocks(suite: &str) -> String {
    let mut script = String::new();
    for page in ["guides/share.md", "runbooks/full-prefix.md"] {
        let page = fs::read_to_string(format!("{}/../../docs/{page}", env!("CARGO_MANIFEST_DIR")));
        for marked in page.expect("the page exists").split(&format!("<!-- {suite}: ")).skip(1) {
            let block = marked.split("```").nth(1).and_then(|it| it.strip_prefix("sh\n"));
            let block = block.expect("a block follows its mark");
            let indentation = block.len() - block.trim_start().len();
            script.extend(block.split_inclusive('\n').filter_map(|line| line.get(indentation..)));
        }
    }
    script
}

#[test]
fn the_commands_of_the_manual_work() {
    let (server, ctl) = start();
    let root = ctl.enable_auth();
    let folder = tempfile::tempdir().expect("a directory");
    std::os::unix::fs::symlink(binary(), folder.path().join("quorate")).expect("a link");
    let script = format!("PATH={}:$PATH\n{}", folder.path().display(), blocks("tenants"));
    let mut shell = Command::new("/bin/sh");
    shell.args(["-ec", &script]).current_dir(&folder).env("ETCDCTL_ENDPOINTS", server.url());
    shell.env("ETCDCTL_USER", "root:secret").env("ETCDCTL_COMMAND_TIMEOUT", "60s");
    let ended = shell.output().expect("a shell");
    assert!(ended.status.success(), "{ended:?}");
    assert_eq!(usage(&root, "/tenants/shop/")["keysLimit"], 100_000);
}

#[test]
fn a_revert_finds_its_keys_among_newer_ones() {
    let (_server, ctl) = start();
    for key in ["a", "c", "e"] {
        ctl.ok(&format!("put /app/{key} old"));
    }
    for key in ["b1", "b2", "b3", "b4", "c", "d1", "d2", "d3"] {
        ctl.ok(&format!("put /app/{key} new"));
    }
    ctl.ok("del /app/a");
    ctl.ok("revert /app/ --prefix --to-revision 4 --overwrite --apply");
    let values = ctl.ok("get /app/ --prefix --print-value-only");
    assert_eq!(values.replace('\n', " "), "old new new new new old new new new old ");
    assert_eq!(json(&ctl, "get /app/e")["kvs"][0]["version"], 1);
}
