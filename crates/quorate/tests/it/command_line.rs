//! What people read who call the binary by its own name. Under etcd's names it speaks as etcd's programs do:
//! `crates/tools/tests`, `crates/server/src/config/tests.rs`, `interop/clients/etcdctl`.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use lab::testing::server::binary;

/// Exit code, standard output and standard error of the binary, called `name`.
fn run(name: &str, line: &[&str]) -> (Option<i32>, String, String) {
    let mut command = Command::new(binary());
    let output = command.arg0(name).args(line).env_clear().output().expect("the binary runs");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn a_mistake_gets_one_line_that_leads_on() {
    let mistakes: [(&[&str], i32, &str); 11] = [
        (
            &["put", "a", "b"],
            1,
            "quorate: unknown command \"put\"; did you mean 'quorate ctl put'? See 'quorate --help'.",
        ),
        (&["nonsense"], 1, "quorate: unknown command \"nonsense\". See 'quorate --help'."),
        (&["help", "nonsense"], 1, "quorate: no help on \"nonsense\". See 'quorate --help'."),
        (
            &["--listen-client-url=x"],
            2,
            "quorate: unknown flag --listen-client-url; did you mean --listen-client-urls? See 'quorate --help'.",
        ),
        (&["--name"], 2, "quorate: --name needs a value. See 'quorate help name'."),
        (
            &["--max-txn-ops=many"],
            2,
            "quorate: invalid value \"many\" for --max-txn-ops: parse error. See 'quorate help max-txn-ops'.",
        ),
        (
            &["ctl", "gte"],
            1,
            "quorate ctl: unknown command \"gte\"; did you mean 'quorate ctl get'? See 'quorate ctl --help'.",
        ),
        (
            &["ctl", "lease", "gramt"],
            1,
            "quorate ctl lease: unknown command \"gramt\"; did you mean 'quorate ctl lease grant'? \
             See 'quorate ctl lease --help'.",
        ),
        (
            &["ctl", "put", "--laese=1", "a", "b"],
            1,
            "quorate ctl put: unknown flag: --laese; did you mean --lease? See 'quorate ctl put --help'.",
        ),
        (
            &["ctl", "get"],
            128,
            "Error: get command needs one argument as key and an optional argument as range_end. \
             See 'quorate ctl get --help'.",
        ),
        (
            &["utl", "defrag"],
            1,
            "quorate utl defrag: required flag(s) \"data-dir\" not set. See 'quorate utl defrag --help'.",
        ),
    ];
    for (line, code, text) in mistakes {
        assert_eq!(run("quorate", line), (Some(code), String::new(), format!("{text}\n")));
    }
}

#[test]
fn help_names_the_commands_that_can_be_typed() {
    for line in [&["--help"][..], &["help"], &["-h"]] {
        let (code, out, err) = run("quorate", line);
        assert_eq!((code, err.as_str()), (Some(0), ""), "{line:?}");
        assert!(out.starts_with("Quorate: ") && out.contains("quorate ctl put"), "{out}");
    }
    let lines: [&[&str]; 5] = [
        &["ctl", "--help"],
        &["help", "ctl"],
        &["help", "ctl", "snapshot", "save"],
        &["help", "utl"],
        &["ctl", "options"],
    ];
    for line in lines {
        let (code, out, err) = run("quorate", line);
        assert_eq!((code, err.as_str()), (Some(0), ""), "{line:?}");
        assert!(!out.contains("etcdctl") && !out.contains("etcdutl"), "{out}");
    }
    let (_, out, _) = run("quorate", &["help", "member"]);
    assert!(out.starts_with("Member:\n  --name 'default'\n"), "{out}");
}

#[test]
fn etcds_names_bring_etcds_texts() {
    let (code, _, err) = run("etcd", &["--no-such-flag"]);
    assert_eq!(code, Some(2));
    assert!(err.starts_with("flag provided but not defined: -no-such-flag\nUsage:"), "{err}");
    let (code, _, err) = run("etcd", &["ctl"]);
    assert!(code == Some(1) && err.contains("\\\"ctl\\\" is not a valid flag"), "{err}");
    let (_, out, _) = run("etcdctl", &["--help"]);
    assert!(out.contains("  etcdctl [command]\n"), "{out}");
    let (_, _, err) = run("etcdutl", &["snapshoot"]);
    assert!(err.contains("unknown command \"snapshoot\" for \"etcdutl\""), "{err}");
}

#[test]
fn etcds_names_may_have_a_suffix() {
    assert_eq!(run("etcd-v3.6.0", &["--version"]), run("etcd", &["--version"]));
    assert_eq!(run("etcdctl3", &["member", "--help"]), run("etcdctl", &["member", "--help"]));
    assert_eq!(run("etcdutl-3.6", &["version"]), run("etcdutl", &["version"]));
    assert_eq!(run("etcd-new", &["ctl", "--help"]), run("quorate", &["ctl", "--help"]));
}

#[test]
fn envtest_finds_its_flag_under_each_name() {
    for name in ["etcd", "etcd-v3.6.0", "quorate"] {
        let (_, out, _) = run(name, &["--help"]);
        assert!(out.lines().any(|line| line.trim().starts_with("--unsafe-no-fsync ")), "{out}");
    }
}
