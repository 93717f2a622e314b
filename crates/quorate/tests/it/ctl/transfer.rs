//! `export`, `import` and `diff`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use lab::testing::ctl::{Ctl, Ended};
use lab::testing::server::Setup;

fn piped(ctl: &Ctl, line: &str, input: &str) -> Ended {
    ctl.spawn(&line.split(' ').collect::<Vec<_>>(), input.as_bytes()).wait()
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
    let shown = piped(&ctl, "import /app/ -", file).out;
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
