//! `quorate certs`, and `--check-settings` on its files. A suite of `interop` runs clusters of etcd and Quorate with them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output};

use lab::testing::ctl::Ctl;
use lab::testing::server::binary;

fn files(directory: &Path) -> BTreeMap<String, String> {
    let entries = fs::read_dir(directory).expect("it exists").map(|entry| entry.expect("readable"));
    entries
        .map(|it| {
            (it.file_name().display().to_string(), fs::read_to_string(it.path()).expect("text"))
        })
        .collect()
}

fn check(directory: &Path, name: &str) -> Output {
    let script = format!("set -a; . ./{name}.env; exec \"$0\" --check-settings");
    Command::new("/bin/sh")
        .args(["-c", &script])
        .arg(binary())
        .env_clear()
        .current_dir(directory)
        .output()
        .expect("it runs")
}

#[test]
fn later_calls_add_and_renew_and_replace_no_key() {
    let directory = tempfile::TempDir::with_prefix("it's a ").unwrap();
    let directory = directory.path();
    let certs = Ctl::tool("certs").with(&format!("--dir={}", directory.display()));
    certs.ok("m1=10.0.0.1 m2=10.0.0.1 m3=fd00::3,etcd.example --client root");
    let first = files(directory);
    assert!(first["m2.env"].contains(
        "=m1=https://10.0.0.1:2380,m2=https://10.0.0.1:2390,m3=https://[fd00::3]:2380\n"
    ));
    assert_eq!(
        fs::metadata(directory.join("root.key")).unwrap().permissions().mode() & 0o777,
        0o600
    );
    for (line, error) in [
        ("m4 m1", "m1 has a certificate"),
        ("m4", "could not reach m4"),
        ("renew m9", "is no command"),
        ("--client a b", "b could be a client or a member"),
        ("--renew m9", "no certificate to renew"),
        ("--renew root", "root is a client"),
        ("a --client A", "named twice"),
        ("--client ../x", "a name begins"),
        ("--client peer-ca", "another file"),
        ("m4=10.0.0.4:2380", "without scheme and port"),
    ] {
        certs.fails(line, error);
    }
    assert!(check(directory, "m3").status.success());
    for flag in ["--log-outputs", "--audit-log", "--data-dir"] {
        Ctl::tool("--check-settings").fails(&format!("{flag}=/dev/null/x"), "cannot write to");
    }
    Ctl::tool("--check-settings").fails("--audit-log=/", "it is a directory");
    Ctl::tool("--check-settings").fails("--listen-metrics-urls=http://127.0.0.1:2379", "both have");
    assert_eq!(files(directory), first);

    assert!(certs.ok("m4=10.0.0.1").contains("member add m4 --peer-urls https://10.0.0.1:2400"));
    certs.ok("--renew m3");
    let now = files(directory);
    assert_eq!(
        first.keys().filter(|name| first[*name] != now[*name]).collect::<Vec<_>>(),
        ["m3-peer.pem", "m3.pem"]
    );
    let chain = client::tls::read_certificates(&directory.join("m3.pem")).unwrap();
    client::x509::Certificate::parse(&chain[0]).unwrap().check_host("etcd.example").unwrap();

    fs::rename(directory.join("client-ca.key"), directory.join("m1.key")).unwrap();
    certs.fails("--client app", "client-ca.key is missing");
    assert_eq!(check(directory, "m1").status.code(), Some(1));
}
