//! Where root's password comes from, and where it must not appear.

use lab::testing::ctl::Ctl;
use lab::testing::http1;
use lab::testing::server::Setup;
use tempfile::NamedTempFile;

use super::as_root;

const SECRET: &str = "hunter2";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_output_has_a_password_or_the_value_of_an_unknown_variable() {
    let setup = || Setup::new().flag("--log-level=debug").flag("--audit-log=stderr");
    for setup in [
        setup().flag("--initial-root-password=hunter2").flag("--discovery-password=hunter2"),
        setup().flag("-initial-root-password").flag(SECRET).variable("ETCD_OTHER", SECRET),
        setup()
            .variable("ETCD_INITIAL_ROOT_PASSWORD", "hunter2\n")
            .variable("ETCD_ROOT_PASSWORD", SECRET),
    ] {
        let server = setup.start();
        as_root(&server, SECRET);
        let variables = http1::get(server.address(), "/debug/vars").await.body;
        assert!(variables.contains("cmdline") && !variables.contains(SECRET), "{variables}");
        server.wait_for_line(r#""method":"AuthEnable""#);
        assert!(!server.log().contains(SECRET), "{}", server.log());
    }
    let table = Ctl::tool("--check-settings").ok("--initial-root-password=hunter2");
    assert!(table.contains("(hidden)") && !table.contains(SECRET), "{table}");
}

#[test]
fn a_password_file_may_be_saved_by_any_editor() {
    let utf16: Vec<u8> = "\u{feff}größe\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in ["größe".as_bytes(), "\u{feff}größe\r\n".as_bytes(), &utf16] {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        let flag = format!("--initial-root-password-file={}", file.path().display());
        as_root(&Setup::new().flag(flag).start(), "größe");
    }
}

#[test]
fn a_mistake_stops_the_start_and_shows_no_password() {
    let flags = |line: &str| line.split(' ').fold(Setup::new(), Setup::flag);
    let variable = |name: &str, value: &str| Setup::new().variable(name, value);
    let files = ["name: a", "initial-root-password:", "initial-root-password: 0x10"].map(|text| {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        file
    });
    let file = |number: usize| {
        Setup::exact(vec![format!("--config-file={}", files[number].path().display())])
    };
    for (setup, text) in [
        (variable("ETCD_ROOT_PASSWORD", SECRET), "rename it to ETCD_INITIAL_ROOT_PASSWORD"),
        (variable("ETCD_ROOT_PASSWORD_FILE", "a"), "ETCD_INITIAL_ROOT_PASSWORD_FILE"),
        (variable("ETCD_INITAL_ROOT_PASSWORD", SECRET), "did you mean"),
        (variable("ETCD_INITIAL_ROOT_PASSWORD", ""), "would be open"),
        (variable("ETCD_INITIAL_ROOT_PASSWORD", &SECRET.repeat(11)), "1 to 72 bytes"),
        (flags("--initial-root-password="), "would be open"),
        (flags("--initial-root-password --enable-v2"), "another flag"),
        (flags("--initial-cluster-token --initial-root-password=hunter2"), "needs a"),
        (flags("--initial-cluster-token -initial-root-cert-auth"), "needs a"),
        (flags("--initial-root-password=my hunter2"), "quotes"),
        (flags("---initial-root-password=hunter2"), "flag"),
        (flags("--initial-root-password=hunter2 --initial-root-password-file=a"), "only one"),
        (flags("--initial-root-password-file=/no/file"), "no such file"),
        (flags("--initial-root-password-file=/dev/null"), "1 to 72 bytes"),
        (flags("--initial-root-password-file=/dev/zero"), "1 to 72 bytes"),
        (flags("--initial-root-cert-auth"), "needs --client-cert-auth"),
        (file(0).variable("ETCD_INITIAL_ROOT_PASSWORD", SECRET), "would have no effect"),
        (file(1), "would be open"),
        (file(2), "in quotes"),
    ] {
        let mut process = setup.spawn();
        assert_ne!(process.wait_code(), 0);
        let log = process.log();
        assert!(log.contains(text) && !log.contains(SECRET), "{text}: {log}");
    }
}

#[test]
fn the_password_of_bitnami_stops_only_an_open_cluster() {
    let data = tempfile::TempDir::new().unwrap();
    let plain = Setup::new().data_dir(data.path());
    let with_variable = plain.clone().variable("ETCD_ROOT_PASSWORD", SECRET);
    assert_eq!(with_variable.spawn().wait_code(), 1);
    assert!(!data.path().join("member").exists());
    plain.start().kill();
    let mut open = with_variable.spawn();
    assert_eq!(open.wait_code(), 1);
    assert!(!open.serves() && open.log().contains("would have no effect"), "{}", open.log());
    plain.flag(super::ROOT).start().kill();
    as_root(&with_variable.start(), "secret");
}

#[test]
fn variables_for_scripts_do_not_stop_the_start() {
    let setup = Setup::new()
        .variable("ETCD_BACKUP_RETENTION", "5")
        .variable("ETCD_ROOT_PASSWORD", SECRET)
        .variable("ETCD_DAEMON_USER", "etcd");
    let server = setup.start();
    server.wait_for_line("There is no --backup-url");
    Ctl::at(server.url()).ok("user add root:hunter2");
    let mut with_backup = setup.variable("ETCD_BACKUP_URL", "file:///unused").spawn();
    assert_eq!(with_backup.wait_code(), 1);
    with_backup.wait_for_line("give it a unit");
}
