//! The rules of `doctor`, and values as text.

mod split;

use std::rc::Rc;
use std::time::Instant;

use proptest::prelude::*;
use proto::etcdserverpb::{self as pb, StatusResponse};
use proto::quoratepb::{CertificateFile, InfoResponse, RevocationList, Setting};

use super::Problem;
use super::calls::undo;
use super::cluster::{Member, Reading, Survey};
use super::health::{Health, Moment};
use super::metrics::{self, Metrics};
use super::name::{Name, escaped};
use super::rules::Severity::{self, Critical, Warning};
use super::value::{Secrets, TEXT_BYTES_MAX, Value};

const NOW_MS: i64 = 1_800_000_000_000;
const DAY_MS: i64 = 86_400_000;
const GB: i64 = 1_000_000_000;

/// What a member answers. Lines that are added to `page` add to its metrics.
struct Answers {
    status: StatusResponse,
    members: Vec<pb::Member>,
    info: InfoResponse,
    page: Vec<String>,
    is_etcd: bool,
    is_down: bool,
}

impl Answers {
    fn healthy(member_id: u64) -> Self {
        let header = Some(pb::ResponseHeader {
            cluster_id: 7,
            member_id,
            revision: 1500,
            ..Default::default()
        });
        let status = StatusResponse {
            header,
            leader: 1,
            raft_index: 9000,
            raft_applied_index: 8990,
            db_size: 2 * GB,
            db_size_in_use: GB,
            db_size_quota: 8 * GB,
            ..Default::default()
        };
        let certificates =
            vec![CertificateFile { path: "member.crt".into(), expires_ms: NOW_MS + 90 * DAY_MS }];
        let open_urls = vec!["http://10.0.0.1:2379".into()];
        let info = InfoResponse {
            time_ms: NOW_MS,
            heartbeat_interval_ms: 100,
            is_auth_enabled: true,
            equal_settings: vec![Setting { name: "election-timeout".into(), value: "1000".into() }],
            open_urls,
            certificates,
            ..Default::default()
        };
        let mut answers = Self {
            status,
            members: Vec::new(),
            info,
            page: Vec::new(),
            is_etcd: false,
            is_down: false,
        };
        for (name, value) in [
            (metrics::KEYS, 1000),
            (metrics::COMPACTED, 0),
            (metrics::SLOW_WATCHERS, 0),
            (metrics::STARTED, NOW_MS / 1000 - 900),
        ] {
            answers.add(name, value);
        }
        for peer in 1..=5 {
            answers.add(&format!("{}{{Remote=\"{peer}\"}}", metrics::ACTIVE_PEERS), 1);
        }
        answers.observe(metrics::FSYNC, 0.004, 100_000);
        answers.observe(metrics::ROUND_TRIP, 0.004, 100_000);
        answers
    }

    fn add(&mut self, name: &str, value: i64) {
        self.page.push(format!("{name} {value}"));
    }

    fn observe(&mut self, name: &str, seconds: f64, count: i64) {
        for bound in ["0.004", "0.016", "0.256", "0.512", "+Inf"]
            .into_iter()
            .filter(|bound| bound.parse::<f64>().unwrap() >= seconds)
        {
            self.add(&format!("{name}{{To=\"a\",le=\"{bound}\"}}"), count);
        }
    }

    fn member(&self, time_ms: i64) -> Member {
        let (id, problem) = (self.status.header.unwrap().member_id, || Problem("no".into()));
        let reading = Reading {
            endpoint: "10.0.0.1:2379".into(),
            time_ms,
            status: self.status.clone(),
            members: self.members.clone(),
            metrics: Metrics::parse(&self.page.join("\n")),
            info: (!self.is_etcd).then(|| self.info.clone()).ok_or_else(problem),
            is_auth_enabled: Some(self.info.is_auth_enabled),
        };
        Member {
            listed: pb::Member { id, name: format!("m{id}"), ..Default::default() },
            reading: (!self.is_down).then_some(reading).ok_or_else(problem),
        }
    }
}

/// Surveys twice. What `change` observes happens in between; all else holds for both.
fn health(size: u64, change: impl Fn(&mut [Answers])) -> Health {
    let [mut before, mut now] =
        [(); 2].map(|()| (1..=size).map(Answers::healthy).collect::<Vec<_>>());
    change(&mut now);
    for (before, now) in before.iter_mut().zip(&now) {
        before.page.retain(|line| line.contains("_bucket"));
        before.page.extend(now.page.iter().filter(|line| !line.contains("_bucket")).cloned());
    }
    between(&before, &now)
}

fn between(before: &[Answers], now: &[Answers]) -> Health {
    Moment::last_of(&[survey(NOW_MS - 2000, before), survey(NOW_MS, now)]).health()
}

fn survey(time_ms: i64, all: &[Answers]) -> Rc<Survey> {
    let members: Vec<_> = all.iter().map(|answers| answers.member(time_ms)).collect();
    let answers = members.iter().filter_map(|member| member.reading.clone().ok()).collect();
    Rc::new(Survey {
        ended: Instant::now(),
        time_ms,
        members,
        given: Vec::new(),
        answers,
        apart: Vec::new(),
    })
}

fn rules(size: u64, change: impl Fn(&mut [Answers])) -> Vec<(&'static str, Severity)> {
    let Health { findings, .. } = health(size, change);
    for finding in &findings {
        assert!(finding.severity == Warning || finding.runbook.is_some(), "{finding:?}");
    }
    findings.iter().map(|finding| (finding.rule, finding.severity)).collect()
}

#[test]
fn no_rule_fires_on_a_healthy_cluster_or_on_missing_metrics() {
    assert_eq!(rules(3, |all| all[2].is_etcd = true), []);
    let blind = health(3, |all| all[0].page.clear());
    assert_eq!((blind.findings.len(), blind.members[0].figures.fsync_p99_ms), (0, None));
    assert!(blind.notes[0].starts_with("Not checked on m1: disk, network"), "{:?}", blind.notes);
    assert_eq!(blind.summary, "3 of 3 voters are up; the cluster tolerates one failure");
}

#[test]
fn each_rule_fires_alone_in_its_case() {
    type Change = fn(&mut Answers);
    let cases: [(&str, Severity, Change); 25] = [
        ("member-down", Critical, |it| it.is_down = true),
        ("cut-off", Critical, |it| it.status.leader = 0),
        ("alarm", Critical, |it| it.status.errors.push("memberID:1 alarm:NOSPACE".into())),
        ("alarm", Critical, |it| it.status.errors.push("memberID:1 alarm:CORRUPT".into())),
        ("quota", Warning, |it| it.add(metrics::LIVE_BYTES, 7 * GB)),
        ("quota", Critical, |it| {
            (it.is_etcd, it.status.db_size, it.status.db_size_in_use) = (true, 8 * GB, 7 * GB)
        }),
        ("history", Warning, |it| it.add(metrics::KEYS, -300)),
        ("free-space", Warning, |it| it.status.db_size = 5 * GB),
        ("free-space", Warning, |it| (it.is_etcd, it.status.db_size) = (true, 3 * GB)),
        ("slow-disk", Warning, |it| it.observe(metrics::FSYNC, 0.1, 2)),
        ("slow-network", Warning, |it| it.observe(metrics::ROUND_TRIP, 0.3, 200)),
        ("lag", Warning, |it| it.status.raft_applied_index = 3000),
        ("leader-changes", Warning, |it| it.info.leader_changes_last_hour = 4),
        ("slow-watchers", Warning, |it| it.add(metrics::SLOW_WATCHERS, 1)),
        ("certificate", Warning, |it| it.info.certificates[0].expires_ms = NOW_MS + 29 * DAY_MS),
        ("certificate", Critical, |it| it.info.certificates[0].expires_ms = NOW_MS - 1),
        ("backup", Warning, |it| it.add(metrics::BACKUP, NOW_MS / 1000 - 301)),
        ("open-access", Warning, |it| it.info.is_auth_enabled = false),
        ("open-access", Warning, |it| (it.is_etcd, it.info.is_auth_enabled) = (true, false)),
        ("browsers", Warning, |it| {
            (it.info.is_auth_enabled, it.info.allows_any_origin, it.info.open_urls[0]) =
                (false, true, "http://[::1]:1".into())
        }),
        ("open-peer-port", Warning, |it| it.info.open_peer_urls = vec!["http://0.0.0.0:1".into()]),
        ("no-fsync", Warning, |it| it.info.skips_fsync = true),
        ("settings", Warning, |it| it.info.equal_settings[0].value = "5000".into()),
        ("settings", Warning, |it| (it.is_etcd, it.status.db_size_quota) = (true, 7 * GB)),
        ("revocation", Warning, |it| {
            it.info.revocation_lists.push(RevocationList { kept: 1, ..Default::default() })
        }),
    ];
    for (rule, severity, change) in cases {
        assert_eq!(rules(3, |all| change(&mut all[1])), [(rule, severity)]);
    }
    assert_eq!(rules(1, |all| all[0].status.leader = 0), [("no-leader", Critical)]);
    assert_eq!(rules(4, |_| ()), [("even-voters", Warning)]);
    assert_eq!(rules(5, |all| all[4].is_down = true), [("member-down", Warning)]);
}

#[test]
fn a_day_without_a_compaction_is_reported_unless_a_retention_is_set() {
    let found = |retention: &str, compacted_at| {
        rules(1, |all| {
            all[0].status.header.as_mut().unwrap().revision = 20_000;
            all[0].add(metrics::KEYS, 15_000);
            all[0].add(metrics::STARTED, -2 * 86_400);
            all[0].add(metrics::COMPACTED_AT, compacted_at);
            let name = "auto-compaction-retention".into();
            all[0].info.equal_settings.push(Setting { name, value: retention.into() });
        })
    };
    assert_eq!(found("unset", 0), [("no-compaction", Warning)]);
    assert_eq!((found("72h0m0s", 0), found("unset", NOW_MS / 1000 - 300)), (vec![], vec![]));
}

#[test]
fn no_compaction_is_offered_for_a_full_quota_without_history() {
    let command = |is_etcd, keys| {
        let Health { mut findings, .. } = health(1, |all| {
            all[0].status.errors.push("memberID:1 alarm:NOSPACE".into());
            (all[0].status.db_size, all[0].status.db_size_in_use) = (8 * GB, 8 * GB);
            all[0].is_etcd = is_etcd;
            all[0].add(metrics::KEYS, keys);
        });
        findings.remove(0).command.unwrap_or_default()
    };
    assert_eq!((&*command(false, 0), &*command(true, 490)), ("quorate ctl du", ""));
    assert!(command(true, 0).contains("compact"));
}

#[test]
fn the_json_of_a_finding_names_its_runbook_or_null() {
    let Health { findings, .. } = health(4, |all| {
        all[0].status.errors.push("memberID:1 alarm:NOSPACE".into());
        all[0].status.errors.push("memberID:1 alarm:CORRUPT".into());
    });
    let runbooks = findings.iter().map(|it| serde_json::json!(it)["runbook"].to_string());
    assert_eq!(
        runbooks.collect::<Vec<_>>(),
        [r#""docs/runbooks/nospace.md""#, r#""docs/runbooks/corrupt.md""#, "null"]
    );
}

#[test]
fn the_backup_is_unknown_while_a_member_cannot_be_checked() {
    assert_eq!(health(3, |_| ()).backup.summary, "Backup: none is configured");
    let Health { backup, .. } = health(3, |all| {
        all[0].page.clear();
        all[2].is_down = true;
    });
    assert!(backup.summary.starts_with("Backup: unknown, because m1, m3 cannot"), "{backup:?}");
}

#[test]
fn the_backup_is_credited_only_to_members_that_have_stored_one() {
    let Health { backup, .. } = health(3, |all| {
        all[0].add(metrics::BACKUP, 0);
        all[1].add(metrics::BACKUP, 1);
    });
    assert!(backup.summary.ends_with("by m2"), "{backup:?}");
}

#[test]
fn one_slow_sync_is_shown_but_is_no_finding() {
    let Health { findings, members, .. } = health(1, |all| all[0].observe(metrics::FSYNC, 0.5, 1));
    assert!(findings.is_empty() && members[0].figures.fsync_p99_ms > Some(256.0));
}

#[test]
fn earlier_syncs_do_not_count_for_an_idle_member_or_after_a_restart_or_a_failed_scrape() {
    let changes: [fn(&mut Answers); 3] = [
        |before| before.observe(metrics::FSYNC, 0.5, 9000),
        |before| before.add(metrics::STARTED, -60),
        |before| before.page.clear(),
    ];
    for change in changes {
        let [mut before, mut now] = [1, 1].map(Answers::healthy);
        change(&mut before);
        now.observe(metrics::FSYNC, 0.5, 9000);
        let Health { findings, members, notes, .. } = between(&[before], &[now]);
        assert_eq!((findings.len(), members[0].figures.fsync_p99_ms), (0, None));
        assert!(notes.concat().contains("Not checked on m1: slow-disk"), "{notes:?}");
    }
}

#[test]
fn members_share_a_finding_and_keep_their_figures() {
    let Health { findings, .. } = health(3, |all| {
        for (answers, watchers) in all.iter_mut().zip([4, 7, 4]) {
            answers.add(metrics::SLOW_WATCHERS, watchers);
        }
    });
    assert_eq!(findings[0].members, ["m1", "m2", "m3"]);
    assert_eq!(findings[0].text, "Watchers are behind: 4 (m1, m3); 7 (m2)");
}

#[test]
fn a_stalled_voter_is_no_spare_and_names_its_successor() {
    let Health { summary, findings, .. } = health(3, |all| {
        all[0].add(r#"quorate_member_health{state="stalled"}"#, 1);
        all[0].add(r#"quorate_leader_last_handover_age_seconds{reason="stalled",to="2"}"#, 13);
        all[0].add(metrics::OLDEST_JOB, 14);
    });
    assert_eq!(summary, "3 of 3 voters are up; one more failure stops the cluster; m1 is stalled");
    assert_eq!(
        findings.iter().map(|finding| &finding.text).collect::<Vec<_>>(),
        [
            "The disk is stalled: a sync or read has been running for 14 s; transferred leadership to m2 at 2027-01-15T07:59:47Z"
        ]
    );
}

#[test]
fn stalled_disks_are_no_reason_to_force_a_new_cluster() {
    let Health { findings, .. } = health(3, |all| {
        for answers in all.iter_mut() {
            answers.status.leader = 0;
        }
        all[1].add(r#"quorate_member_health{state="stalled"}"#, 1);
    });
    let found = findings.iter().find(|finding| finding.rule == "no-leader").expect("found");
    assert!(found.remedy.contains("stalled disk") && !found.remedy.contains("force"), "{found:?}");
}

#[test]
fn only_recent_repairs_of_damage_are_reported() {
    let Health { findings, .. } = health(3, |all| {
        for (age, cause, ms) in
            [(0, "database", 120_000), (1, "removal", DAY_MS), (2, "disk", 8 * DAY_MS)]
        {
            let labels = format!(r#"{{age="{age}",cause="{cause}",source="http://m2:2380"}}"#);
            all[0].add(&format!("{}{labels}", metrics::REPAIRS), (NOW_MS - ms) / 1000);
        }
    });
    assert_eq!(
        findings.iter().map(|finding| &finding.text).collect::<Vec<_>>(),
        [
            "The member has repaired itself: lost its database 2 minutes ago (source: http://m2:2380)"
        ]
    );
}

#[test]
fn a_voter_that_is_cut_off_is_no_spare() {
    let Health { summary, members, .. } = health(3, |all| all[1].status.leader = 0);
    assert_eq!(
        (&*summary, members[1].role),
        ("2 of 3 voters are up; one more failure stops the cluster", "leaderless")
    );
}

fn object(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/testdata/kubernetes/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn shown(value: &[u8]) -> Value {
    Secrets::default().value(&Name::of(b"key"), value)
}

#[test]
fn objects_of_kubernetes_have_their_kind_and_the_names_of_their_fields() {
    for (name, format, part) in [
        (
            "pod",
            "v1 Pod",
            "  creationTimestamp: 2026-12-20T09:14:03Z\n  labels:\n    app: checkout\n    tier: backend\nspec:\n",
        ),
        ("pod", "v1 Pod", "      limits:\n        memory: 512Mi\n"),
        (
            "pod",
            "v1 Pod",
            "  tolerations:\n  - key: node.kubernetes.io/not-ready\n    operator: Exists\n    tolerationSeconds: 300\n",
        ),
        ("deployment", "apps/v1 Deployment", "spec:\n  replicas: 6\n"),
        ("lease", "coordination.k8s.io/v1 Lease", "  renewTime: 2026-12-20T09:14:03.25Z\n"),
        (
            "configmap",
            "v1 ConfigMap",
            "  app.ini: |\n    [cart]\n    items = 50\n  mode: live\nbinaryData:\n  logo: fffe0001 (4 bytes",
        ),
    ] {
        let value = shown(&object(name));
        assert!(
            value.format == format && value.text.contains(part),
            "{}\n{}",
            value.format,
            value.text
        );
    }
}

/// A field of protobuf with fewer than 128 bytes.
fn field(number: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    [&[number << 3 | 2, u8::try_from(content.len()).unwrap()][..], &content].concat()
}

#[test]
fn objects_of_kubernetes_have_lists_and_only_the_zeros_that_were_set() {
    let volume = field(1, &[&field(1, &[b"tmp"]), &field(2, &[&field(2, &[])])]);
    let ports = field(6, &[b"\x10\x00\x18\x50"]);
    let first = field(2, &[&field(1, &[b"db"]), &field(4, &[b"-v"]), &field(4, &[]), &ports]);
    let pod = field(2, &[&volume, &first, &field(2, &[&field(1, &[b"side"]), &field(8, &[])])]);
    let spec = field(2, &[b"\x08\x00", &field(3, &[&pod]), b"\xf8\x07\x05"]);
    let of_kind = |kind: &[u8]| {
        let kind = field(1, &[&field(1, &[b"apps/v1"]), &field(2, &[kind])]);
        let object = field(2, &[&field(1, &[&field(1, &[b"shop"])]), &spec]);
        shown(&[b"k8s\0", &kind[..], &object].concat()).text
    };
    let expected = [
        "metadata:",
        "  name: shop",
        "spec:",
        "  replicas: 0",
        "  template:",
        "    spec:",
        "      volumes:",
        "      - name: tmp",
        "        emptyDir: {}",
        "      containers:",
        "      - name: db",
        "        args:",
        "        - -v",
        "        - \"\"",
        "        ports:",
        "        - containerPort: 80",
        "      - name: side",
        "  127: 5",
    ];
    assert_eq!(of_kind(b"StatefulSet").lines().collect::<Vec<_>>(), expected);
    assert!(of_kind(b"Future").starts_with("metadata:\n  name: shop\n2:\n  3:\n"));
}

#[test]
fn secrets_are_in_no_value_and_no_difference_unless_they_are_asked_for() {
    let cases: [(&str, &[u8]); 12] = [
        ("a", br#"{"name":"x","m":[{"manifest":{"kind":"Secret","data":{"p":"planted"}}}]}"#),
        ("a", br#"{"type":"ADDED","object":{"kind":"Secret","data":"planted"}}"#),
        ("a", br#"{"manifest":"{\"kind\":\"Secret\",\"data\":\"planted\"}"}"#),
        ("/registry/secrets/a", b"planted"),
        ("/vault/a", b"planted"),
        ("\0v2n\0vault\0a", b"planted"),
        ("\0v2uroot", b"planted"),
        ("a", b"k8s:enc:aescbc:v1:planted"),
        ("a", &object("secret")),
        ("a", br#"{"data":"planted", "kind" : "Secret"}"#),
        ("a", br#"{"kind":"List","items":[{"kind":"Secret","data":"planted"}]}"#),
        ("a", b"data: planted\r\nkind: 'Secret'\r\n"),
    ];
    for (key, value) in cases.map(|(key, value)| (Name::of(key.as_bytes()), value)) {
        for are_shown in [false, true] {
            let secrets = Secrets { are_shown, prefixes: vec!["/vault/".into()] };
            let all = (
                secrets.value(&key, value),
                secrets.difference(&key, Some(value), Some(b"plain")),
                secrets.difference(&key, None, Some(value)),
            );
            assert_eq!(format!("{all:?}").contains("planted"), are_shown, "{key:?}");
        }
    }
    assert_eq!(shown(br#"{"kind":"Gateway","refs":[{"kind":"Secret"}]}"#).format, "JSON");
}

#[test]
fn json_is_indented_without_changing_it() {
    let text = shown(br#" {"a":[],"a" :[1.10,18446744073709551617],"b":{"\"{,":"\\"}}"#).text;
    assert_eq!(
        text,
        "{\n  \"a\": [],\n  \"a\": [\n    1.10,\n    18446744073709551617\n  ],\n  \"b\": {\n    \"\\\"{,\": \"\\\\\"\n  }\n}"
    );
    let deep = shown(&[b"[".repeat(700_000), b"]".repeat(700_000)].concat());
    assert!(deep.is_cut && deep.text.len() <= TEXT_BYTES_MAX && deep.editable.is_none());
}

#[test]
fn names_stay_text_in_terminals_and_in_commands() {
    assert_eq!(escaped(b"\x1b[2J\n\xff\xe2\x80\xae\"\xc3\xa4"), "\\x1b[2J\\n\\xff\\u202e\"\u{e4}");
    assert_eq!(
        undo(b"-a'$(b)/", b"-a'$(b)0", 8).unwrap(),
        r"quorate ctl revert --to-revision 7 --prefix -- '-a'\''$(b)/'"
    );
    assert_eq!([&b"a\nb"[..], b"\xff", b"a\\'"].map(|key| undo(key, b"", 8)), [None, None, None]);
    assert_eq!(shown(b"a\r\nb\n").editable, None, "a text field would drop the CR");
}

proptest! {
    #[test]
    fn any_value_becomes_printable_text(
        start in prop::sample::select(vec![object("pod"), object("configmap"), br#"{"a":[{"b":"c\""},[]],"d":1}"#.to_vec()]),
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..6),
    ) {
        let mut value = start.clone();
        for (place, byte) in changes {
            *place.get_mut(&mut value) = byte;
        }
        let difference = Secrets::default().difference(&Name::default(), Some(&start), Some(&value));
        let Value { format, text, .. } = shown(&value);
        prop_assert!(![format, text, difference.lines.concat()].concat().contains(|it: char| it.is_control() && !"\n\t".contains(it)));
    }
}
