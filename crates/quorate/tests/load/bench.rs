//! `quorate bench` measures, and leaves the cluster as it found it.

use lab::testing::authority::Authority;
use lab::testing::ctl::Ctl;
use lab::testing::server::{Setup, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Returns the operations of a report with their counts.
fn counts(json: &str) -> Vec<(String, u64)> {
    let report: Value = serde_json::from_str(json).expect("a report has it");
    let count = |row: &Value| {
        assert!(
            row["p50_ms"].as_f64() > Some(0.0) && row["p50_ms"].as_f64() <= row["max_ms"].as_f64()
        );
        (
            row["name"].as_str().expect("a report has it").to_owned(),
            row["count"].as_u64().expect("a report has it"),
        )
    };
    report["operations"].as_array().expect("a report has it").iter().map(count).collect()
}

#[test]
fn each_workload_counts_its_operations_and_leaves_only_the_keys_of_others() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    ctl.ok("put /quorate-bench/other kept");
    for (workload, expected) in [
        ("put --keys 6000", &[("put", 40)][..]),
        ("get --keys 150 --serializable", &[("get", 40)]),
        ("txn --keys 5 --threads 2", &[("txn", 40)]),
        ("fill --keys 250 --objects", &[("writing batches", 3)]),
        ("list --keys 150 --limit 60", &[("list", 40)]),
        ("watch --watchers 11", &[("event", 440), ("put", 40)]),
        ("lease --keys 7 --rate 500", &[("keep-alive", 40)]),
    ] {
        let counted =
            counts(&ctl.bench().ok(&format!("{workload} --clients 4 --total 40 -w json")));
        let counted: Vec<_> = counted.iter().map(|(name, count)| (&**name, *count)).collect();
        assert_eq!(counted, expected);
    }
    assert_eq!(ctl.keys(), ["/quorate-bench/other"]);
    assert_eq!(ctl.ok("lease list"), "found 0 leases\n");
}

#[test]
fn a_run_uses_and_keeps_the_keys_of_an_earlier_one() {
    let server = Setup::new().start();
    let (ctl, store) = (Ctl::at(server.url()), "--keys 70 --value-bytes 500 --objects -w json");
    let filled: Value =
        serde_json::from_str(&ctl.bench().ok(&format!("fill --keep {store}"))).unwrap();
    let prefix = filled["prefix"].as_str().unwrap();
    for workload in ["txn", "get"] {
        let report = ctl.bench().ok(&format!("{workload} --total 200 --reuse {prefix} {store}"));
        assert_eq!(counts(&report), [(workload.to_owned(), 200)]);
    }
    let refused = ctl.bench().start(&format!("txn --reuse /other/ {store}")).wait();
    assert!(
        refused.err.contains("--reuse needs the prefix") && !refused.err.contains("del"),
        "{refused:?}"
    );
    assert_eq!(ctl.keys().len(), 70);
}

#[test]
fn the_kubernetes_workload_compacts_only_a_cluster_without_other_keys() {
    let servers = [Setup::new().start(), Setup::new().start()];
    let [empty, used] = servers.each_ref().map(|server| Ctl::at(server.url()));
    let line = "kubernetes --keys 600 --clients 2 --rate 50 --total 300 -w json";
    let runs = [&empty, &used].map(|ctl| ctl.bench().start(line));
    eventually("the run begins", || !used.keys().is_empty());
    used.ok("put other value");
    let [of_empty, of_used] = runs.map(|mut run| run.wait());
    let names = |json: &str| counts(json).into_iter().map(|(name, _)| name).collect::<Vec<_>>();
    assert_eq!(
        names(&of_empty.out),
        [
            "compaction",
            "conflict",
            "create",
            "create with lease",
            "delete",
            "event",
            "get",
            "lease update",
            "list",
            "revision probe",
            "txn"
        ]
    );
    assert_eq!((empty.keys(), empty.ok("lease list")), (Vec::new(), "found 0 leases\n".to_owned()));
    assert_eq!(names(&of_used.out), names(&of_empty.out)[1..]);
    assert!(of_used.err.contains("not compacted"), "{of_used:?}");
    assert_eq!(used.ok("get other --rev 1"), "");
}

#[test]
fn the_kubernetes_workload_reuses_a_store_without_listing_or_growing_it() {
    let server = Setup::new().start();
    let (ctl, store) =
        (Ctl::at(server.url()), "--keys 70 --value-bytes 100 --command-timeout 1m -w json");
    let filled: Value =
        serde_json::from_str(&ctl.bench().ok(&format!("fill --objects --keep {store}"))).unwrap();
    let line = format!("kubernetes --reuse {} {store}", filled["prefix"].as_str().unwrap());
    // The second run creates about 3,600 events.
    for end in ["--rate 200 --duration 2s --compaction-interval 100ms", "--total 20000 --keep"] {
        let report = ctl.bench().ok(&format!("{line} {end}"));
        let has = |operation| counts(&report).iter().any(|(name, _)| name == operation);
        assert!(!has("list") && (has("compaction") || !end.contains("interval")), "{report}");
        let keys = ctl.keys();
        let count = |folder| keys.iter().filter(|key| key.contains(folder)).count();
        assert_eq!((count("/keys/"), count("/nodes/")), (70, 64));
        assert!(count("/transient/") <= 64 && count("/events/") <= 3000);
        assert_eq!(ctl.ok("lease list") != "found 0 leases\n", end.contains("keep"));
    }
}

#[test]
fn the_kubernetes_workload_runs_with_large_values_and_with_frequent_compactions() {
    let server = Setup::new().start();
    for flags in [
        "--keys 5 --value-bytes 1000000",
        "--keys 5000 --value-bytes 100 --compaction-interval 1ms",
    ] {
        let line =
            format!("kubernetes --clients 2 --total 30 --command-timeout 1m -w json {flags}");
        assert!(counts(&Ctl::at(server.url()).bench().ok(&line)).contains(&("list".to_owned(), 1)));
    }
}

#[test]
fn a_cached_get_asks_for_progress_when_no_event_comes() {
    let server = Setup::new().start();
    let bench = Ctl::at(server.url()).bench();
    let line = "kubernetes --cached-gets --keys 5 --clients 1 --total 60 --command-timeout 1m";
    assert!(counts(&bench.ok(&format!("{line} -w json"))).iter().any(|(name, _)| name == "get"));
    bench.fails(&format!("{line} --watchers 0"), "needs --watchers");
}

#[test]
fn an_interrupted_run_removes_its_keys() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    // `timeout` sends its signal twice.
    for signals in [&[Signal::INT][..], &[Signal::HUP], &[Signal::TERM, Signal::TERM]] {
        let mut run = ctl.bench().start("put --duration 1h");
        eventually("a key", || !ctl.keys().is_empty());
        for signal in signals {
            kill_process(Pid::from_child(&run.child), *signal).unwrap();
        }
        assert_eq!((run.wait().code, ctl.keys()), (Some(5), Vec::new()));
    }
}

#[test]
fn a_run_ends_before_the_database_is_full() {
    let server = Setup::new().flag("--quota-backend-bytes=20000000").start();
    let ctl = Ctl::at(server.url());
    ctl.bench().fails("put --duration 1h --value-bytes 20000 --rate 200", "the database uses");
    assert_eq!((ctl.ok("alarm list"), ctl.keys()), (String::new(), Vec::new()));
}

#[test]
fn a_user_needs_only_the_prefix_over_tls() {
    let authority = Authority::new();
    let server = authority.setup(false).start();
    let ctl =
        Ctl::at(server.url()).with(&format!("--cacert={}", authority.path("ca.pem").display()));
    for line in [
        "user add load:secret",
        "role add load",
        "role grant-permission load readwrite --prefix /load/",
        "user grant-role load load",
    ] {
        ctl.ok(line);
    }
    ctl.enable_auth();
    let bench = ctl.with("--user=load:secret").bench();
    bench.fails("put", "--prefix moves it");
    assert!(
        bench.ok("watch --prefix /load/ --watchers 3 --total 5").contains("│     event │    15 │")
    );
}

#[test]
fn failed_requests_and_wrong_flags_fail_the_run() {
    let server = Setup::new().start();
    let bench = Ctl::at(server.url()).bench();
    bench.fails("put --total 2 --value-bytes 1900000", "put: 2 failed, the first with");
    bench.fails("put --clients 0", "--clients must be from 1 to");
    bench.fails("txn --keys 3", "--keys must be from 64 to");
    bench.fails("kubernetes --compaction-interval 0s", "must be positive");
    bench.fails("puts", "unknown command");
}

#[test]
fn the_check_of_memory_reports_it_and_leaves_no_keys() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    let out = ctl.ok("check datascale --auto-compact --auto-defrag");
    assert!(out.contains("Compacted with revision 10002\n"), "{out}");
    assert!(out.contains("PASS: Approximate system memory used : "), "{out}");
    assert_eq!(ctl.ok("get / --prefix"), "");
}
