//! Settings as people have them: made for earlier releases of etcd, and saved by editors and templates.

use super::*;

fn load_bytes(bytes: &[u8]) -> Result<Loaded, Exit> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    load_line(&["--config-file", file.path().to_str().unwrap()])
}

/// Returns the settings that a warning calls ignored.
fn ignored(loaded: &Loaded) -> Vec<&str> {
    let warnings =
        loaded.notices.iter().filter(|notice| notice.message == "a setting has no effect");
    warnings.map(|notice| notice.fields[0].1.as_str().unwrap()).collect()
}

#[test]
fn a_file_reads_the_same_however_it_is_saved() {
    let text = "name: münchen\npre-vote: n\nquota-backend-bytes: 4_000\nmax-wals: 010\ncipher-suites: [\n]\n";
    let utf16 = |bytes: fn(u16) -> [u8; 2]| {
        format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect::<Vec<_>>()
    };
    for bytes in [
        text.into(),
        format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(),
        format!("---\n{text}---\n").into_bytes(),
        format!("{text}---\nname: other\n").into_bytes(),
        format!("{text}...\n---\n[").into_bytes(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ] {
        let config = load_bytes(&bytes).unwrap_or_else(|exit| panic!("{bytes:?}: {exit:?}")).config;
        assert_eq!((config.name.as_str(), config.raft.pre_vote), ("münchen", false));
        assert_eq!((config.store.quota_bytes, config.raft.wals_max), (Some(4000), Some(8)));
    }
    assert!(error_of(&load_bytes(b"name: m\xfcnchen").unwrap_err()).contains("save it as UTF-8"));
    let indented = load_bytes(b" name: a\ndata-dir: b").unwrap_err();
    assert!(error_of(&indented).contains("the same indentation"));
    let lost = load_bytes(b"name: a\n---\nhost-whitelist: a").unwrap_err();
    assert!(error_of(&lost).contains("would have no effect"));
}

#[test]
fn old_names_work_in_flags_variables_and_files_alike() {
    let flags = [
        "--experimental-initial-corrupt-check",
        "--experimental-corrupt-check-time",
        "1m",
        "--debug",
    ];
    let variables = environment(&[
        ("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "true"),
        ("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "1m"),
        ("ETCD_DEBUG", "True"),
    ]);
    let gate = "--feature-gates=CompactHashCheck=true";
    let file = "experimental-initial-corrupt-check: true\nexperimental-corrupt-check-time: 60000000000\n\
                debug: true\nfeature-gates: CompactHashCheck=true";
    for loaded in [
        load_line(&[&flags[..], &[gate]].concat()),
        load(&arguments(&flags), &environment(&[("ETCD_FEATURE_GATES", "CompactHashCheck=true")])),
        load(&arguments(&[gate]), &variables),
        load(&arguments(&["--experimental-compact-hash-check-enabled"]), &variables),
        load_bytes(file.as_bytes()),
    ] {
        let config = loaded.unwrap().config;
        assert_eq!(config.features.to_string(), "CompactHashCheck=true,InitialCorruptCheck=true");
        assert_eq!(config.store.corrupt_check_interval, Some(Duration::from_mins(1)));
        assert_eq!(config.logging.level, logging::Level::Debug);
    }
    let both = load(&arguments(&["--corrupt-check-time=2m"]), &variables).unwrap();
    assert_eq!(both.config.store.corrupt_check_interval, Some(Duration::from_mins(2)));
    assert!(both.notices.iter().any(|notice| notice.message.starts_with("ignored an old option")));
}

#[test]
fn every_setting_that_is_ignored_gets_a_warning() {
    let line =
        ["--proxy=off", "--debug=false", "--enable-pprof", "--feature-gates=PriorityRequest=true"];
    let variables = environment(&[("GOMAXPROCS", "4"), ("ETCD_PROXY_READ_TIMEOUT", "soon")]);
    let expected = [
        "ETCD_PROXY_READ_TIMEOUT",
        "enable-pprof",
        "debug",
        "proxy",
        "PriorityRequest",
        "GOMAXPROCS",
    ];
    assert_eq!(ignored(&load(&arguments(&line), &variables).unwrap()), expected);
    let file = "title: a\nmax-wals: 1\nmax-wals: 2\nsocket-options: {reuse: true, Reuse-Port: true}\n\
                raft-read-timeout: 1\n<<: {other: 1}\nproxy: false\npeer-transport-security:";
    let expected = [
        "title",
        "max-wals",
        "socket-options.reuse",
        "raft-read-timeout",
        "other",
        "--name",
        "proxy",
    ];
    assert_eq!(ignored(&load_file(file).unwrap()), expected);
    assert_eq!(ignored(&load_line(&["--name=a"]).unwrap()), [""; 0]);
}

#[test]
fn removed_features_are_refused_if_the_process_would_be_something_else() {
    for file in ["proxy: on", "proxy: 'readonly'", "enable-v2: true\nexperimental-enable-v2v3: /a"]
    {
        assert!(
            error_of(&load_file(file).unwrap_err()).to_lowercase().contains("remove the setting"),
            "{file}"
        );
    }
    let config = load_file("discovery: http://127.0.0.1:1/token").unwrap().config;
    let refused = crate::start::cluster::discovery::resolved(&config).unwrap_err();
    assert!(refused.to_string().contains("--discovery-endpoints"));
}

#[test]
fn a_log_output_may_be_a_file_url() {
    for url in ["file:///a%20b", "file://localhost/a b", "file:/a b"] {
        let outputs = config(&["--log-outputs", url]).logging.outputs;
        assert_eq!(outputs, [logging::Output::File("/a b".into())], "{url}");
    }
}

#[test]
fn defaults_shrink_with_the_memory_limit_and_flags_do_not() {
    let memory =
        config(&["--memory-limit-bytes=134217728", "--catchup-memory-bytes=9000000"]).memory;
    assert_eq!((memory.value_cache_bytes, memory.answer_memory_bytes), (1_572_864, 16 << 20));
    assert_eq!((memory.write_behind_bytes, memory.catchup_memory_bytes), (1_572_864, 9_000_000));
    assert!(memory.serving_threads <= 2);
}

#[test]
fn every_flag_changes_the_configuration_or_gets_a_warning() {
    let companions = [
        "--discovery-endpoints=a:1 --discovery-token=t --discovery-user=u --discovery-insecure-transport=false",
        "--discovery-srv=a --enable-distributed-tracing --auto-compaction-retention=1",
        "--log-outputs=/a --enable-log-rotation --advertise-client-urls=http://a:1",
        "--backup-url=file:///a",
    ];
    let outcome = |line: &[&str]| {
        let loaded = load_line(line).map_err(|exit| exit.code)?;
        let warnings = loaded.notices.iter().filter(|notice| notice.level == logging::Level::Warn);
        let password = loaded.config.cluster.discovery.as_ref().and_then(|found| {
            match &found.client.credentials {
                Some(client::Credentials::Password { password, .. }) => Some(password),
                _ => None,
            }
        });
        Ok::<_, u8>(format!("{:?} {password:?} {}", loaded.config, warnings.count()))
    };
    for flag in table::all()
        .filter(|flag| !matches!(flag.name, "version" | "config-file" | "check-settings"))
    {
        let samples = [
            "true",
            "false",
            "7",
            "7s",
            "77777777",
            "http://127.0.0.1:7",
            "existing",
            "full",
            "extensive",
            "gone",
            "open",
            "exit",
            "debug",
            "AllAlpha=true",
        ];
        let has_effect = companions.iter().any(|companions| {
            let line: Vec<&str> = companions.split(' ').collect();
            let without = outcome(&line);
            samples.iter().any(|sample| {
                let with = outcome(&[&line[..], &[&format!("--{}={sample}", flag.name)]].concat());
                // Exit code 2 says that the sample is no value of the flag; 1 that the value was looked at.
                with != without && with != Err(2)
            })
        });
        assert!(has_effect, "{}", flag.name);
    }
}
