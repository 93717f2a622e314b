//! `auth import`. `QUORATE_REFERENCE` names an etcd to run these tests against.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use client::{Client, Config, Credentials};
use lab::testing::ctl::Ctl;
use lab::testing::is_full_size;
use lab::testing::server::{Server, Setup};
use proptest::collection::{btree_map, btree_set};
use proptest::prelude::Strategy;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use proto::etcdserverpb as pb;
use serde_json::{Value, json};

use super::transfer::piped;

const APPLY: &str = "auth import - --apply --delete";
/// Three ranges share a key, so etcd cannot narrow all of them by a grant.
const RANGES: [[&str; 2]; 4] = [["a", ""], ["a", "b"], ["a", "c"], ["b", "d"]];
/// In the order of their numbers in the protocol.
const ACCESS: [&str; 3] = ["read", "write", "readwrite"];

fn start() -> (Server, Ctl) {
    let mut setup = Setup::new();
    if let Ok(etcd) = std::env::var("QUORATE_REFERENCE") {
        setup = setup.after_shell(&format!("shift; set -- '{etcd}' \"$@\""));
    }
    let server = setup.start();
    let ctl = Ctl::at(server.url()).with("--command-timeout=60s").with("--dial-timeout=60s");
    (server, ctl)
}

async fn log_in(server: &Server, user: &str, password: &str) -> Client {
    let login = Credentials::Password { user: user.to_owned(), password: password.to_owned() };
    let config = Config {
        credentials: Some(login),
        dial_timeout: std::time::Duration::from_mins(1),
        ..Config::new(vec![server.url().to_owned()])
    };
    Client::connect(config).await.expect("the password is right")
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Model {
    /// From an index of `RANGES` to an index of `ACCESS`.
    roles: BTreeMap<String, BTreeMap<usize, usize>>,
    users: BTreeMap<String, BTreeSet<String>>,
}

impl Model {
    fn random(runner: &mut TestRunner) -> Self {
        let roles = btree_map("[p-s]", btree_map(0..4_usize, 0..3_usize, 0..4), 2..5);
        let users = btree_map("u/[1-4]", btree_set("[p-s]", 1..3), 2..5);
        let (roles, users) = Strategy::new_tree(&(roles, users), runner).expect("valid").current();
        let mut model = Self { roles, users };
        for held in model.users.values_mut() {
            held.retain(|role| model.roles.contains_key(role));
        }
        model.users.insert("root".to_owned(), ["root".to_owned()].into());
        model
    }

    async fn of_cluster(root: &Client) -> Result<Self, client::Error> {
        let mut model = Self::default();
        for role in root.role_list(pb::AuthRoleListRequest {}).await?.roles {
            let permissions = model.roles.entry(role.clone()).or_default();
            for it in root.role_get(pb::AuthRoleGetRequest { role }).await?.perm {
                let range =
                    RANGES.iter().position(|&[key, end]| it.key == key && it.range_end == end);
                let access = usize::try_from(it.perm_type).expect("a type");
                // etcd may list `readwrite` beside the narrower permission that it has widened.
                let known = permissions.entry(range.expect("a range of a file")).or_insert(access);
                *known = if *known == access { access } else { 2 };
            }
        }
        for name in root.user_list(pb::AuthUserListRequest {}).await?.users {
            let roles = root.user_get(pb::AuthUserGetRequest { name: name.clone() }).await?.roles;
            model.users.insert(name, roles.into_iter().collect());
        }
        Ok(model)
    }

    fn file(&self, root_password: &str) -> String {
        let permission = |(range, access): (&usize, &usize)| match RANGES[*range] {
            [key, ""] => json!({"access": ACCESS[*access], "key": key}),
            ["a", "b"] => json!({"access": ACCESS[*access], "prefix": "a"}),
            [from, to] => json!({"access": ACCESS[*access], "from": from, "to": to}),
        };
        let mut file = json!({});
        for (role, permissions) in &self.roles {
            file["roles"][role] = permissions.iter().map(permission).collect::<Value>();
        }
        for (user, roles) in &self.users {
            let password = if user == "root" { root_password } else { "pass" };
            file["users"][user] = json!({"roles": roles, "password": password});
        }
        yaml_serde::to_string(&file).expect("plain data")
    }

    fn allows(&self, user: &str, key: &str, writes: bool) -> bool {
        self.users[user].iter().flat_map(|role| &self.roles[role]).any(|(range, access)| {
            let [start, end] = RANGES[*range];
            (key == start || (start..end).contains(&key)) && *access != usize::from(!writes)
        })
    }
}

/// Repeats one call for as long as `running` has a sender. Returns the number of calls.
async fn keep_calling(
    client: Client,
    key: &'static str,
    writes: bool,
    is_allowed: bool,
    running: tokio::sync::watch::Receiver<()>,
) -> u64 {
    let mut calls = 0;
    while running.has_changed().is_ok() {
        let error = if writes {
            client.put(pb::PutRequest { key: key.into(), ..Default::default() }).await.err()
        } else {
            client.range(pb::RangeRequest { key: key.into(), ..Default::default() }).await.err()
        };
        match error {
            None => assert!(is_allowed, "{key}: neither file allows this"),
            Some(error) => assert!(!is_allowed && error.is_permission_denied(), "{key}: {error}"),
        }
        calls += 1;
    }
    calls
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn random_files_are_reached_without_a_denial_of_what_both_allow() {
    let (server, ctl) = start();
    ctl.enable_auth();
    let mut runner = TestRunner::deterministic();
    let mut old = Model::default();
    let mut password = "secret".to_owned();
    let mut calls_beside_revocations = 0;
    for round in 0..if is_full_size() { 20 } else { 8 } {
        let new = Model::random(&mut runner);
        let (sender, running) = tokio::sync::watch::channel(());
        let mut callers = Vec::new();
        for user in new.users.keys().filter(|it| *it != "root" && old.users.contains_key(*it)) {
            let client = log_in(&server, user, "pass").await;
            let mut kept = ["a", "a1", "b", "c"].map(|it| [(it, false), (it, true)]).concat();
            kept.retain(|&(key, put)| old.allows(user, key, put) == new.allows(user, key, put));
            for (key, writes) in kept {
                let is_allowed = old.allows(user, key, writes);
                let calls = keep_calling(client.clone(), key, writes, is_allowed, running.clone());
                callers.push((is_allowed, tokio::spawn(calls)));
            }
        }
        let root = ctl.with(&format!("--user=root:{password}"));
        password = format!("secret{}", round / 3);
        let file = new.file(&password);
        let first = piped(&root, &format!("{APPLY} --delete-most"), &file);
        assert_eq!(first.code, Some(0), "{first:?}");
        drop(sender);
        for (is_allowed, caller) in callers {
            let calls = caller.await.unwrap_or_else(|_| panic!("{old:?}\n{new:?}\n{}", first.out));
            if is_allowed && first.out.contains("revoke") {
                calls_beside_revocations += calls;
            }
        }
        let client = log_in(&server, "root", &password).await;
        assert_eq!(Model::of_cluster(&client).await.unwrap(), new);
        let root = ctl.with(&format!("--user=root:{password}"));
        let status = root.ok("auth status");
        assert_eq!(piped(&root, APPLY, &file).out, "No changes.\n");
        assert_eq!(root.ok("auth status"), status);
        old = new;
    }
    println!("{calls_beside_revocations} allowed calls beside revocations");
    assert!(calls_beside_revocations > 0);
}

#[test]
fn a_bad_or_dangerous_file_changes_nothing() {
    let (_server, ctl) = start();
    let root = ctl.enable_auth();
    let file = "users: {a: {roles: [root], password: hunter2}, b: {no-password: true}}";
    assert_eq!(piped(&root, APPLY, file).code, Some(0));
    assert_eq!(piped(&root, APPLY, file).out, "No changes.\n");
    let status = root.ok("auth status");
    for (file, error) in [
        ("users: {}", "confirm with --delete-most"),
        ("user: {a: {}}", "line 1: expected the mappings"),
        ("users: {root: {roles: []}}", "the user root needs"),
        ("users: {a: {}, root: {roles: [root], no-password: true}}", "created with a password"),
        ("users: {b: {password: hunter2}}", "created without a password"),
        ("users: {a: {}, c: {}}", "the new user \"c\" needs a password"),
        ("users:\n  a: {roles: [typo]}", "line 2: add the role \"typo\""),
        ("users:\n  a: {secret: hunter2}", "line 2: a user has"),
        ("users:\n  a: {password: ''}", "line 2: give a password of one line"),
        ("users:\n  a: {password: null}", "line 2: this is what a template"),
        ("users:\n  a: {password: $A_PASSWORD}", "line 2: this is what a template"),
        ("users:\n  a: {password: '{{ a }}'}", "line 2: this is what a template"),
        ("users:\n  a: {password-env: UNSET}", "line 2: the variable \"UNSET\" is not set"),
        ("users:\n  a: {password: hunter2}\n  a: {roles: []}", "line 3: this repeats a name"),
        ("roles:\n  r: [{access: read, prefix: ''}]", "line 2: this permission has an empty"),
        ("roles:\n  r: [{access: read, from: b, to: a}]", "line 2: `from` has to sort"),
    ] {
        let ended = piped(&root, APPLY, file);
        assert!(ended.code == Some(1) && ended.err.contains(error), "{file}: {ended:?}");
        assert!(!format!("{ended:?}").contains("hunter2"));
    }
    let smaller = "users: {b: {}}";
    assert!(piped(&ctl.with("--user=a:hunter2"), APPLY, smaller).err.contains("your user \"a\""));
    assert!(piped(&root, &format!("{APPLY} --rev 1"), smaller).err.contains("revision is not 1"));
    for line in ["auth import - --apply", "auth import - --delete"] {
        assert!(piped(&root, line, smaller).out.contains("delete user \"a\""));
    }
    assert_eq!(root.ok("auth status"), status);
    piped(&root, &format!("{APPLY} --delete-most"), "users: {}");
    assert_eq!(root.ok("user list"), "root\n");
}

#[test]
fn the_file_of_the_manual_closes_a_new_cluster() {
    let (_server, ctl) = start();
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    let page =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides/users-file.md"));
    write("users.yaml", page.unwrap().split("```").nth(1).unwrap().trim_start_matches("yaml"));
    write("root.password", "first\n");
    write("app.password", "\u{feff}from-windows\r\n");
    let line = format!("auth import {}/users.yaml --apply", folder.path().display());
    ctl.ok(&line);
    write("root.password", "second\n");
    let again = ctl.start(&line).wait();
    assert!(again.out == "No changes.\n" && again.err.contains("cannot be compared"), "{again:?}");
    ctl.ok(&format!("{line} --set-passwords"));
    ctl.ok("auth enable");
    ctl.fails(&line, "needs a user with the role root");
    assert_eq!(ctl.with("--user=root:second").ok(&line), "No changes.\n");
    let app = ctl.with("--user=app:from-windows");
    app.ok("put /app/a 1");
    app.fails("put /shared/flags 1", "permission denied");
}

#[test]
fn only_etcdctl_enables_authentication_for_a_root_who_cannot_log_in() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    for password in ["", "null", "${PASSWORD}"] {
        ctl.fails(&format!("user add root:{password}"), "password");
    }
    ctl.ok("user add root --no-password");
    ctl.fails("auth enable", "nobody could log in");
    Ctl::at(server.url()).etcdctl().ok("auth enable");
    ctl.fails("get a", "user name is empty");
}
