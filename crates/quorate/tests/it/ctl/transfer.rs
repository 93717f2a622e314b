//! `export`, `import` and `diff`.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use lab::testing::ctl::{Ctl, Ended};
use lab::testing::server::{Setup, binary};

pub(super) fn piped(ctl: &Ctl, line: &str, input: &str) -> Ended {
    ctl.spawn(&line.split(' ').collect::<Vec<_>>(), input.as_bytes()).wait()
}

/// Runs `script` in `folder`, which is also searched for programs.
fn shell(folder: &Path, script: &str) {
    let mut command = Command::new("/bin/sh");
    command.args(["-ec", script]).current_dir(folder).env_clear().env("PATH", ".:/usr/bin:/bin");
    let output = command.output().expect("the shell runs");
    assert!(output.status.success(), "{script}: {output:?}");
}

fn numbered(count: usize) -> String {
    (0..count).map(|number| format!("\"{number:03}\": {number}")).collect::<Vec<_>>().join(",")
}

#[test]
fn an_import_shows_its_changes_and_overwrites_no_later_write() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    for line in ["put /app/a old", "put /app/extra 1", "put /apple 1"] {
        ctl.ok(line);
    }
    let file = r#"{"a": "new", "secrets/b": "hunter2"}"#;
    let shown = piped(&ctl, "import /app/ - --show-values", file).out;
    assert!(
        shown.starts_with("update /app/a\n    -old\n    +new\n") && !shown.contains("hunter2"),
        "{shown}"
    );
    assert!(shown.contains("is atomic") && shown.contains("--apply --rev 4"), "{shown}");
    ctl.ok("put /app/a concurrent");
    let before = ctl.ok("export /");
    for (line, input, error) in [
        (
            "import /app/ - --apply --rev 4",
            file,
            "\"/app/a\" has changed since revision 4. Nothing was written",
        ),
        ("import /app/ - --apply --rev 4", r#"{"a": "old"}"#, "has changed since revision 4"),
        ("import /app - --apply --delete", file, "ends with a separator"),
        ("import /app/ - --apply --delete", "{}", "all would be deleted"),
        ("import /app/ - --apply", &format!("{{{}", numbered(300)), "the file ends"),
        (
            "import /app/ - --apply --atomic",
            &format!("{{{}}}", numbered(300)),
            "too many operations",
        ),
        (
            "import /app/ - --apply",
            &format!("{{{}, \"z\": \"{}\"}}", numbered(300), "x".repeat(1_700_000)),
            "\"/app/z\"",
        ),
    ] {
        let ended = piped(&ctl, line, input);
        assert!(ended.code != Some(0) && ended.err.contains(error), "{line}: {}", ended.err);
        assert_eq!(ctl.ok("export /"), before, "{line}");
    }
    for (line, differs) in [("import /app/ - --apply", 1), ("import /app/ - --apply --delete", 0)] {
        assert_eq!(piped(&ctl, line, file).code, Some(0));
        assert_eq!(piped(&ctl, "diff /app/ -", file).code, Some(differs));
    }
    assert_eq!(piped(&ctl, "diff /app/ -", "{").code, Some(2));
}

#[test]
fn an_export_has_one_revision_in_every_format() {
    let (server, folder) = (Setup::new().start(), tempfile::tempdir().unwrap());
    let ctl = Ctl::at(server.url());
    let written =
        piped(&ctl, "import /a/ - --apply", &format!("{{{}, \"e\": \"\"}}", numbered(200)));
    assert!(written.out.contains("not atomic: it takes 2 transactions"), "{written:?}");
    let expected = ctl.ok("export /a/");
    ctl.ok("put /a/../x 1");
    ctl.fails(
        &format!("export /a/ {}/refused/", folder.path().display()),
        "cannot export \"/a/../x\"",
    );
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    for name in ["b.json", "b.yaml", "b/"] {
        let path = folder.path().join(name).display().to_string();
        ctl.ok(&format!("export /a/ {path} --rev 3"));
        ctl.fails(&format!("export /other/ {path}"), &path);
        ctl.fails(&format!("export /mistyped/ {path} --overwrite"), &path);
        ctl.ok(&format!("import /{name}/ {path} --apply"));
        assert_eq!(ctl.ok(&format!("export /{name}/")), expected);
    }
}

#[test]
fn keys_with_a_lease_stay_with_it() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    let granted = ctl.ok("lease grant 600");
    let lease = granted.split(' ').nth(1).unwrap();
    for key in ["/a/1", "/a/2"] {
        ctl.ok(&format!("put {key} old --lease {lease}"));
    }
    assert_eq!(ctl.ok("export /a/"), "{}\n");
    piped(&ctl, "import /a/ - --apply --delete", r#"{"1": "new"}"#);
    assert_eq!(ctl.ok("get /a/ --prefix --print-value-only"), "new\nold\n");
    ctl.ok(&format!("lease revoke {lease}"));
    assert_eq!(ctl.ok("get /a/ --prefix"), "");
}

#[test]
fn an_export_keeps_existing_modes_and_hides_what_it_creates() {
    let (server, folder) = (Setup::new().start(), tempfile::tempdir().unwrap());
    let (ctl, file) = (Ctl::at(server.url()), folder.path().join("b/c.json"));
    ctl.ok("put /a/b/c.json 1");
    for path in [folder.path(), &file] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o750)).unwrap();
        ctl.ok(&format!("export /a/ {} --overwrite", path.display()));
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o750);
    }
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    assert_eq!(folder.path().join("b").metadata().unwrap().permissions().mode() & 0o777, 0o700);
    assert_eq!(fs::read_to_string(file).unwrap(), ctl.ok("export /a/"));
}

#[test]
fn deleting_most_keys_needs_an_order_and_can_be_undone() {
    let server = Setup::new().start();
    let folder = tempfile::tempdir().unwrap();
    symlink(binary(), folder.path().join("quorate")).unwrap();
    let ctl = Ctl::at(server.url());
    for key in ["/level", "/registry/a", "/cafés/a"] {
        ctl.ok(&format!("put {key} old"));
    }
    let before = ctl.ok("export /");
    let file = r#"{"level": "new", "added": 1}"#;
    assert!(piped(&ctl, "import / - --delete --apply", file).err.contains("deletes 2 of 3 keys"));
    assert!(piped(&ctl, "import /café - --delete --apply", file).err.contains("a separator"));
    assert!(piped(&ctl, "import / - --delete", file).out.contains("--rev 4 --delete-most"));
    for line in ["import / - --delete --delete-most", "import /new/ -", "import /café -"] {
        assert_eq!(ctl.ok("export /"), before);
        let written = piped(&ctl, &format!("{line} --apply"), file).out;
        assert_ne!(ctl.ok("export /"), before);
        shell(folder.path(), written.lines().find(|it| it.contains("&&")).unwrap());
    }
    assert_eq!(ctl.ok("export /"), before);
}

#[test]
fn what_would_stop_an_import_halfway_is_found_before_the_first_write() {
    let server = Setup::new().flag("--quota-backend-bytes=4000000").start();
    let ctl = Ctl::at(server.url()).with("--command-timeout=60s");
    let refused = |ctl: &Ctl, options: &str, entries: &str, error: &str| {
        let before = ctl.ok("export /a/");
        let ended = piped(ctl, &format!("import /a/ - {options}"), &format!("{{{entries}}}"));
        assert!(ended.code == Some(1) && ended.err.contains(error), "{options}: {}", ended.err);
        assert_eq!(ctl.ok("export /a/"), before);
    };
    let many = numbered(400);
    ctl.ok("put /a/398 old");
    ctl.ok("put /a/z old");
    let changes = ["put /a/399 created", "put /a/398 changed", "put /a/z changed", "del /a/z"];
    for (revision, change) in (3..).zip(changes) {
        ctl.ok(change);
        refused(&ctl, &format!("--apply --delete --rev {revision}"), &many, "has changed since");
    }
    let large = |name: u8, bytes: usize| format!("\"-{name}\": \"{}\",", "x".repeat(bytes));
    let too_much: String = (0..5).map(|name| large(name, 900_000)).collect();
    for options in ["--apply", "--apply=false"] {
        refused(&ctl, options, &too_much, "of its quota");
        refused(&ctl, options, &large(0, 1_700_000), "too large");
        refused(&ctl, &format!("{options} --atomic"), &many, "too many operations");
    }
    refused(&ctl, "--apply --max-txn-ops 200", &(large(0, 1_100_000) + &many), "too many");
    for line in ["role add r", "user add u:p", "user grant-role u r"] {
        ctl.ok(line);
    }
    ctl.ok("role grant-permission r read /a/ --prefix");
    ctl.ok("role grant-permission r write /a/0 /a/399");
    let root = ctl.enable_auth();
    refused(&ctl.with("--user=u:p"), "--apply", &many, "permission denied");
    let fitting = format!("{{{}{}{many}}}", large(0, 1_500_000), large(1, 1_500_000));
    assert_eq!(piped(&root, "import /a/ - --apply", &fitting).code, Some(0));
}

#[test]
fn secrets_stay_out_of_the_output() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    let file = r#"{"level": "verbose", "db": {"password": "hunter2", "url": "pg://u:hunter2@h/"},
        "pem": "-----BEGIN EC PRIVATE KEY-----\nhunter2", "file": "api-key: hunter2",
        "env": [{"name": "DB_PASSWORD", "value": "hunter2"}], "pass": "hunter2",
        "dsn": "u:hunter2@tcp(h)/", "binary": "\u0000hunter2"}"#;
    for line in [
        "import /a/ -",
        "diff /a/ -",
        "import /a/ - --show-values",
        "diff /a/ - -w json --show-values",
        "import /a/ - --apply",
    ] {
        let ended = format!("{:?}", piped(&ctl, line, file));
        assert!(ended.contains("/a/pem") && !ended.contains("hunter2"), "{ended}");
        assert_eq!(ended.contains("verbose"), line.contains("--show-values"));
    }
    assert_eq!(piped(&ctl, "diff /b/ - --show-secrets", file).out.matches("hunter2").count(), 7);
}

#[test]
fn a_checkout_publishes_no_personal_or_ignored_files() {
    let server = Setup::new().start();
    let folder = tempfile::tempdir().unwrap();
    let ctl = Ctl::at(server.url());
    shell(
        folder.path(),
        "git init -q c; printf 'local\\nout/' >c/.gitignore; mkdir -p c/.github c/out",
    );
    shell(&folder.path().join("c"), "touch .env .github/a a a~ local out/a README.md");
    let line = format!("import /a/ {}/c --apply --delete", folder.path().display());
    let notes = ctl.start(&format!("{line} --exclude *.md")).wait().err;
    assert_eq!(ctl.keys(), ["/a/a"]);
    for name in [".env", ".github", "a~", "local", "out", "README.md"] {
        assert!(notes.contains(name), "{notes}");
    }
    ctl.ok(&format!("{line} --all-files"));
    ctl.ok(&line);
    assert_eq!(ctl.keys().len(), 8);
    // A folder that is ignored as a whole was named on purpose.
    ctl.ok(&format!("import /b/ {}/c/out --apply", folder.path().display()));
    assert_eq!(ctl.keys().len(), 9);
    // A checkout further down has its rules too.
    ctl.ok(&format!("import /c/ {} --apply", folder.path().display()));
    assert_eq!(ctl.keys()[9..], ["/c/c/README.md", "/c/c/a"]);
    // So has a folder behind a link.
    shell(&folder.path().join("c"), "mkdir -p d/v2; touch d/v2/a d/v2/local; ln -s v2 d/now");
    ctl.ok(&format!("import /d/ {}/c/d --apply", folder.path().display()));
    assert_eq!(ctl.keys()[11..], ["/d/now/a", "/d/v2/a"]);
    // A link does not publish what is ignored under its own name.
    shell(
        &folder.path().join("c/d"),
        "mkdir out; touch out/a; ln -s out/a v2/local .; ln -s out b",
    );
    ctl.ok(&format!("import /d/ {}/c/d --apply", folder.path().display()));
    assert_eq!(ctl.keys()[11..], ["/d/now/a", "/d/v2/a"]);
}

#[test]
fn an_offered_command_reaches_the_cluster_of_its_dry_run() {
    let (staging, production) = (Setup::new().start(), Setup::new().start());
    let folder = tempfile::tempdir().unwrap();
    symlink(binary(), folder.path().join("quorate")).unwrap();
    let script = format!(
        r#"export ETCDCTL_ENDPOINTS={}; echo '{{"k": 1}}' >keys.json
           ETCDCTL_ENDPOINTS={} quorate ctl import /a/ keys.json >dry 2>&1
           eval "$(grep 'quorate ctl import' dry)""#,
        production.url(),
        staging.url()
    );
    shell(folder.path(), &script);
    assert_eq!(Ctl::at(staging.url()).keys(), ["/a/k"]);
    assert_eq!(Ctl::at(production.url()).keys(), [""; 0]);
}

#[test]
fn an_export_in_a_checkout_is_read_whole() {
    let server = Setup::new().start();
    let folder = tempfile::tempdir().unwrap();
    symlink(binary(), folder.path().join("quorate")).unwrap();
    let file = r#"{".lock": 1, ".env": 2, "a~": 3, ".gitignore": 4, ".b/c": 5}"#;
    assert_eq!(piped(&Ctl::at(server.url()), "import /a/ - --apply", file).code, Some(0));
    let ctl = format!("quorate ctl --endpoints={}", server.url());
    let script = format!(
        "git init -q; echo backups/ >.gitignore; mkdir backups
         {ctl} export /a/ tracked/; git add tracked; {ctl} export /a/ backups/monday/
         GIT_DIR=.git {ctl} import /t/ tracked --apply; {ctl} import /b/ backups/monday --apply
         PATH=. {ctl} import /n/ tracked --apply 2>&1 | grep 'only Git can tell'
         PATH=. {ctl} import /n/ tracked --apply --all-files
         for copy in /t/ /b/ /n/; do {ctl} export /a/ | {ctl} diff $copy -; done"
    );
    shell(folder.path(), &script);
}

#[test]
fn a_deletion_spares_exactly_the_keys_of_skipped_and_excluded_files() {
    let server = Setup::new().start();
    let folder = tempfile::tempdir().unwrap();
    let ctl = Ctl::at(server.url());
    let file = r#"{"..b": 1, ".env": 1, "a": 1, "old/gone": 1, "state/no-file": 1}"#;
    assert_eq!(piped(&ctl, "import /a/ - --apply", file).code, Some(0));
    shell(folder.path(), "git init -q; mkdir old; touch ..b .env a old/gone~ private");
    let path = folder.path().display();
    let line = format!("import /a/ {path} --apply --delete --exclude /state/,{path}/private");
    let notes = ctl.start(&line).wait().err;
    assert!(notes.contains("are skipped: ..b, .env, state/no-file."), "{notes}");
    assert_eq!(ctl.keys(), ["/a/..b", "/a/.env", "/a/a", "/a/state/no-file"]);
}

#[test]
fn the_output_of_get_goes_back_to_its_place_unless_it_is_incomplete() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    let empty = ctl.ok("get /a/ --prefix -w json");
    piped(&ctl, "import /a/ - --apply", r#"{"list": [1, "$base64:/w=="], "tls": {}}"#);
    assert!(piped(&ctl, "import /a/ -", r#"{"list": [1]}"#).err.contains("--delete: list/1"));
    let before = ctl.ok("export /");
    for option in ["--limit 1", "--keys-only"] {
        let dump = ctl.ok(&format!("get /a/ --prefix -w json {option}"));
        assert!(
            piped(&ctl, "import /a/ - --apply --format etcd", &dump).err.contains("get without")
        );
    }
    let dump = ctl.ok("get /a/ --prefix -w json");
    ctl.ok("del /a/ --prefix");
    for input in [empty, dump] {
        assert!(piped(&ctl, "import /a/ - --apply", &input).err.contains("--format etcd"));
        assert_eq!(piped(&ctl, "import /a/ - --apply --format etcd", &input).code, Some(0));
    }
    assert_eq!(ctl.ok("export /"), before);
    assert_eq!(ctl.start("diff /a/ - --no-such-flag").wait().code, Some(2));
}

#[test]
fn an_export_to_a_descriptor_keeps_the_file_behind_it() {
    let server = Setup::new().start();
    let folder = tempfile::tempdir().unwrap();
    symlink(binary(), folder.path().join("quorate")).unwrap();
    Ctl::at(server.url()).ok("put /a/b 1");
    let export = format!("quorate ctl --endpoints={} export /a/ --format yaml", server.url());
    shell(folder.path(), &format!("echo old >log; {export} --overwrite /dev/stdout >>log"));
    shell(folder.path(), &format!("! {export} --overwrite /dev/fd/3 3>>log"));
    assert_eq!(fs::read_to_string(folder.path().join("log")).unwrap(), "old\n\"b\": \"1\"\n");
}

#[test]
fn exports_of_release_0_10_are_read_as_before() {
    let server = Setup::new().start();
    let ctl = Ctl::at(server.url());
    let folder = tempfile::tempdir().unwrap();
    shell(folder.path(), concat!("cp -R '", env!("CARGO_MANIFEST_DIR"), "/testdata/exports/.' ."));
    shell(folder.path(), "git init -q");
    let expected = fs::read_to_string(folder.path().join("0.10.0.json")).unwrap();
    for name in ["0.10.0.json", "0.10.0.yaml", "0.10.0"] {
        ctl.ok(&format!("import /{name}/ {} --apply", folder.path().join(name).display()));
        assert_eq!(ctl.ok(&format!("export /{name}/")), expected);
    }
}
