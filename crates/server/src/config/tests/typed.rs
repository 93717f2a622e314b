//! Quorate's own settings mean the same in all sources, and `--check-settings` shows them.

use super::*;

/// Returns the effective value from a flag, a variable and a file; `None` where it is refused.
fn effective(name: &str, text: &str) -> [Option<String>; 3] {
    let variables = environment(&[(&flag::variable(name), text)]);
    let sources = [
        load_line(&["--backup-url=/b", &format!("--{name}={text}")]),
        load(&arguments(&["--backup-url=/b"]), &variables),
        load_file(&format!("backup-url: /b\n{name}: {text}")),
    ];
    sources.map(|loaded| {
        let fields = loaded.ok()?.config.starting_notice(false).fields;
        let (_, value) = fields.iter().find(|(field, _)| *field == name).unwrap();
        Some(value.to_string().replace('"', ""))
    })
}

#[test]
fn all_sources_read_a_value_alike() {
    for (name, text, value) in [
        ("memory-limit-bytes", "1Gi", Some("1073741824")),
        ("memory-limit-bytes", "1.5 GiB", Some("1610612736")),
        ("value-cache-bytes", "20mb", Some("20000000")),
        ("value-cache-bytes", "1_000", Some("1000")),
        ("value-cache-bytes", "1,5GB", None),
        ("value-cache-bytes", "99999999999TiB", None),
        ("backup-retention", "7d", Some("168h0m0s")),
        ("backup-retention", "604800000", None),
        ("scrub-interval", "2 weeks", Some("336h0m0s")),
        ("scrub-interval", "0", Some("0s")),
        ("scrub-interval", "24", None),
        ("disk-stall-timeout", "5s", Some("5s")),
        ("auto-repair", "Off", Some("off")),
        ("auto-repair", "none", None),
        ("zone", "1", Some("1")),
        ("arbiter", "1", Some("true")),
    ] {
        let found = effective(name, text);
        assert_eq!(found.each_ref().map(Option::as_deref), [value; 3], "{name}: {text}");
    }
}

#[test]
fn a_file_keeps_the_forms_of_go_and_yaml() {
    for (name, text, value) in [
        ("disk-stall-timeout", "5000000000", "5s"),
        ("scrub-interval", "-1", "0s"),
        ("value-cache-bytes", "1e6", "1000000"),
        ("arbiter", "yes", "true"),
        ("auto-repair", "''", "data"),
        ("zone", "'01'", "01"),
    ] {
        assert_eq!(effective(name, text)[2].as_deref(), Some(value), "{name}: {text}");
    }
}

#[test]
fn a_unit_that_etcd_would_refuse_gets_the_value_to_write() {
    for (name, text, value) in
        [("quota-backend-bytes", "8GiB", "8589934592"), ("election-timeout", "2s", "2000")]
    {
        let advice = format!("write {value}");
        assert!(load_line(&[&format!("--{name}={text}")]).unwrap_err().stderr.contains(&advice));
        assert!(error_of(&load_file(&format!("{name}: {text}")).unwrap_err()).contains(&advice));
    }
}

#[test]
fn the_first_log_line_has_all_own_settings() {
    let config = config(&[
        "--backup-url=/b",
        "--restore-from-backup=latest",
        "--audit-log=a",
        "--initial-root-password=p",
    ]);
    let fields = config.starting_notice(false).fields;
    for flag in table::own() {
        assert!(fields.iter().any(|(name, _)| *name == flag.name), "{}", flag.name);
    }
}

fn check(line: &[&str], variables: &[(&str, &str)]) -> Exit {
    let line = arguments(&[&["--check-settings"], line].concat());
    load(&line, &environment(variables)).map_or_else(|exit| exit, |loaded| loaded.report.unwrap())
}

#[test]
fn a_check_shows_effective_values_with_their_sources() {
    let exit = check(&["--name=a"], &[("ETCD_ARBITER", "true"), ("ETCD_WAL_DIR", "")]);
    let text = exit.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    for row in [
        "name flag a",
        "arbiter variable true",
        "data-dir default a.etcd",
        "leader-priority default 0",
    ] {
        assert!(text.contains(row), "{row}: {text}");
    }
    assert_eq!(exit.code, 0);
    let variable = environment(&[("ETCD_CHECK_SETTINGS", "true")]);
    assert!(load(&arguments(&[]), &variable).unwrap().report.is_none());
}

#[test]
fn a_file_does_not_replace_the_check() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(b"name: a").unwrap();
    let exit = check(&["--config-file", file.path().to_str().unwrap(), "--name=b"], &[]);
    assert!(exit.stderr.contains("--name"), "{}", exit.stderr);
    assert!(!exit.stderr.contains("--check-settings"), "{}", exit.stderr);
}

#[test]
fn a_check_fails_for_unknown_and_invalid_settings_and_shows_no_secret() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(b"waldir: hunter2").unwrap();
    let path = file.path().to_str().unwrap();
    for (variable, code, text) in [
        (("ETCD_DISCOVERY_USER", "me:hunter2"), 0, ""),
        (("ETCD_DATADIR", "hunter2"), 1, "did you mean ETCD_DATA_DIR?"),
        (("ETCD_WALDIR", "hunter2"), 3, "did you mean ETCD_WAL_DIR?"),
        (("ETCD_CONFIG_FILE", path), 3, "did you mean wal-dir?"),
        (("ETCD_CONFIG", path), 3, "--config-file"),
        (("ETCD_CLIENT_CERT_AUTH", "true"), 1, "client-cert-auth"),
        (("ETCD_DISCOVERY_PASSWORD", "hunter2"), 1, "ETCD_DISCOVERY_PASSWORD"),
    ] {
        let exit = check(&["--discovery-password=hunter2"], &[variable]);
        assert!(exit.code == code && exit.stderr.contains(text), "{exit:?}");
        assert!(!format!("{exit:?}").contains("hunter2"), "{exit:?}");
    }
}
