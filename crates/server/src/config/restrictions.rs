//! Settings that restrict access or protect data either take effect, or the start is refused.
//!
//! etcd ignores them in many cases, often without a word. The member then runs, and admits everybody, or serves an empty store.

use std::path::absolute;

use port::config::TlsInfo;
use process::logging::{Level, Notice};
use serde_json::Value as Json;
use text::suggest;

use super::document::Node;
use super::flag::{Value, variable};
use super::load::Environment;
use super::values::Values;
use super::{Config, Url, data_dir, root, table};

/// The flags about the certificates of clients and of peers, and the other names that people give them in files.
const CERTIFICATES: [([&str; 2], &[&str]); 5] = [
    (["client-cert-auth", "peer-client-cert-auth"], &["cert-auth"]),
    (
        ["trusted-ca-file", "peer-trusted-ca-file"],
        &["ca-file", "peer-ca-file", "client-ca-file", "client-trusted-ca-file", "trusted-ca"],
    ),
    (["client-crl-file", "peer-crl-file"], &["crl-file"]),
    (["client-cert-allowed-cn", "peer-cert-allowed-cn"], &["allowed-cn", "cert-allowed-cn"]),
    (
        ["client-cert-allowed-hostname", "peer-cert-allowed-hostname"],
        &["allowed-hostname", "cert-allowed-hostname"],
    ),
];

/// The other flags that restrict access.
const OTHERS: [&str; 7] = [
    "cors",
    "host-whitelist",
    "tls-min-version",
    "cipher-suites",
    root::PASSWORD,
    root::PASSWORD_FILE,
    root::CERT_AUTH,
];

/// The flags that protect data.
const DATA: [&str; 8] = [
    "data-dir",
    "auto-repair",
    "backup-url",
    "backup-key-file",
    "backup-interval",
    "backup-retention",
    "restore-from-backup",
    "restore-from-url",
];

/// Other names that people give some of those.
const DATA_ALIASES: [(&str, &str); 3] = [
    ("data-dir", "data-directory"),
    ("backup-key-file", "backup-key"),
    ("restore-from-backup", "restore-backup"),
];

fn flags() -> impl Iterator<Item = &'static str> {
    CERTIFICATES.iter().flat_map(|(flags, _)| *flags).chain(OTHERS).chain(DATA)
}

/// Returns whether `flag` restricts anything. A CA alone already makes certificates required.
fn is_in_force(values: &Values, flag: &str) -> bool {
    if DATA.contains(&flag) {
        // Whoever has run on the default directory must not be sent to another, empty one.
        let is_in_use = flag == "data-dir" && data_dir::has_member(&data_dir::path(values));
        return is_in_use
            || values.is_given(flag) && values.value(flag) != Value::Text(String::new());
    }
    let by_authority = flag.strip_suffix("client-cert-auth");
    !values.is_default(flag)
        || by_authority.is_some_and(|side| !values.is_default(&format!("{side}trusted-ca-file")))
}

/// Returns whether `text` would lift the restriction of `flag` or leave its default.
fn is_lenient(flag: &str, text: &str) -> bool {
    if DATA.contains(&flag) {
        // A retention of 0 keeps everything.
        return matches!(text, "" | "null");
    }
    let lenient = ["", "*", "[]", "null", "false", "f", "0", "n", "no", "off", "tls1.2"];
    lenient.contains(&text.to_lowercase().as_str())
}

/// Returns whether `word` is `name`, in any case and with any separators, or with a few wrong letters.
fn resembles(word: &str, name: &str) -> bool {
    if DATA_ALIASES.iter().any(|(flag, alias)| *flag == name && resembles(word, alias)) {
        return true;
    }
    let letters = |text: &str| text.replace(['-', '_', '.', ' '], "").to_lowercase();
    let (word, name) = (letters(word), letters(name));
    let typos_max = (name.len() / 7).min(2);
    let sorted = |text: &str| {
        let mut bytes = text.as_bytes().to_vec();
        bytes.sort_unstable();
        bytes
    };
    // Two exchanged letters are one typo, and two edits.
    let typos_max = if typos_max == 1 && sorted(&word) == sorted(&name) { 2 } else { typos_max };
    word.len() <= name.len() + typos_max && suggest::distance(&word, &name) <= typos_max
}

/// Returns the flags of which the entry at `path` may be meant to set one.
fn meant_by(path: &[&str]) -> Vec<&'static str> {
    let Some((key, groups)) = path.split_last() else { return Vec::new() };
    let key = key.strip_prefix("ETCD_").unwrap_or(key);
    let is_key = |name: &&str| resembles(key, name);
    let Some((flags, _)) = CERTIFICATES.iter().find(|(a, b)| a.iter().chain(*b).any(is_key)) else {
        return OTHERS.into_iter().chain(DATA).filter(is_key).collect();
    };
    let mentions = |keys: &[&str], word| keys.iter().any(|key| key.to_lowercase().contains(word));
    if mentions(path, "peer") {
        vec![flags[1]]
    } else if groups.is_empty() || mentions(groups, "client") {
        vec![flags[0]]
    } else {
        // An unknown group may hold an anchor for either side.
        flags.to_vec()
    }
}

/// Refuses a file with a restriction that is misspelled, misplaced or replaced, and so missing in `values`.
pub(super) fn check_file(document: &Node, values: &Values) -> Result<(), String> {
    let mut result = Ok(());
    document.visit(&[], &mut |path, value: Json| {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let meant = meant_by(path);
        if let Some(flag) = meant.first()
            && result.is_ok()
            && !is_lenient(flag, &text)
            && !meant.iter().any(|flag| is_in_force(values, flag))
        {
            let remedy = match super::file::key_of(flag) {
                Some(key) => {
                    let key = key.replace('.', ":, and indented below it ");
                    format!("it has to be {key}, and each key may occur only once")
                }
                None => format!("a file has no such key, so use --{flag} and no file"),
            };
            let key = path.join(".");
            result = Err(format!("{key} in the configuration file would have no effect: {remedy}"));
        }
    });
    result
}

/// Refuses restrictions in flags and variables unless the file, which replaces those, has the same.
pub(super) fn check_replaced(
    line: &Values,
    environment: &Environment,
    file: &Values,
) -> Result<(), String> {
    for flag in flags() {
        let is_dropped = |source: &Values| {
            let differs = source.value(flag) != file.value(flag);
            let is_contradicted = match flag {
                // Units set these two for every member, and a file is the way to override them.
                "auto-repair" => false,
                "data-dir" => {
                    let [ignored, used] = [source, file].map(data_dir::path);
                    if absolute(&ignored).ok() == absolute(&used).ok() {
                        return false;
                    }
                    data_dir::has_member(&ignored) && !data_dir::has_member(&used)
                }
                _ => differs && (DATA.contains(&flag) || !file.is_default(flag)),
            };
            // Without `--cors=*`, a member admits less.
            let opens = flag == "cors" && source.words(flag) == ["*"];
            !source.is_default(flag) && !opens && (is_contradicted || !is_in_force(file, flag))
        };
        let is_variable_dropped = |text: &String| {
            let mut parsed = Values::default();
            match table::find(flag).map(|known| parsed.set(known, text)) {
                Some(Ok(())) => is_dropped(&parsed),
                // Nothing to compare: the text is invalid, or only files have this setting.
                Some(Err(_)) | None => !is_in_force(file, flag),
            }
        };
        let text = environment.get(&variable(flag)).filter(|text| !is_lenient(flag, text));
        let name = if is_for_script(file, flag) && file.is_default(flag) {
            continue;
        } else if is_dropped(line) {
            format!("--{flag}")
        } else if text.is_some_and(is_variable_dropped) {
            variable(flag)
        } else {
            continue;
        };
        return Err(format!(
            "{name} would have no effect, because the configuration file replaces it: set this value in the file, or remove it"
        ));
    }
    check_variables(environment, file)
}

/// Returns whether a variable like that of `flag` may belong to a backup script, because the member has no backup.
fn is_for_script(values: &Values, flag: &str) -> bool {
    flag.starts_with("backup-") && flag != "backup-url" && !is_in_force(values, "backup-url")
}

/// Refuses a misspelled variable whose restriction is missing in `values`.
pub(super) fn check_variables(environment: &Environment, values: &Values) -> Result<(), String> {
    let is_known = |key: &str| table::all().any(|flag| variable(flag.name) == key);
    for (key, text) in environment {
        // Quorate's own settings begin with `ETCD_` too, which people do not expect.
        let word = key.strip_prefix("ETCD_").or_else(|| key.strip_prefix("QUORATE_"));
        let Some(word) = word else { continue };
        if let Some(flag) = flags().find(|flag| resembles(word, flag))
            && !is_lenient(flag, text)
            && !is_for_script(values, flag)
            && !is_known(key)
            && !is_in_force(values, flag)
        {
            let remedy = if is_known(&variable(flag)) {
                format!("did you mean {}?", variable(flag))
            } else {
                "only a configuration file has this setting".to_owned()
            };
            return Err(format!("{key} would have no effect: {remedy}"));
        }
    }
    Ok(())
}

/// Refuses restrictions on certificates that no listener would apply.
pub(super) fn check_listeners(config: &Config, notices: &mut Vec<Notice>) -> Result<(), String> {
    let urls = &config.urls;
    let clients = [&urls.listen_client, &urls.listen_client_http, &urls.listen_metrics];
    let has_tls = clients.into_iter().flatten().any(Url::is_secure);
    check_side(&config.tls.client, false, has_tls)?;
    let peers_have_tls = urls.listen_peer.iter().any(Url::is_secure);
    check_side(&config.tls.peer, true, peers_have_tls)?;
    // A certificate without any URL for it asks for TLS in vain.
    let TlsInfo { cert_file, auto, .. } = &config.tls.client;
    let unused = [("cert-file", cert_file.is_some()), ("auto-tls", *auto)];
    let unused = unused.into_iter().find_map(|(flag, is_set)| (is_set && !has_tls).then_some(flag));
    let client_flag = given(&config.tls.client, false).next().or(unused);
    check_plain_urls(client_flag, urls.listen_client.iter().chain(&urls.listen_client_http))?;
    // While members change to TLS one by one, those without it need these files to reach the rest.
    let peer_flag = given(&config.tls.peer, true)
        .find(|flag| peers_have_tls || !["peer-trusted-ca-file", "peer-crl-file"].contains(flag));
    check_plain_urls(peer_flag, urls.listen_peer.iter())?;
    if given(&config.tls.peer, true).next().is_some() {
        for url in urls.listen_peer.iter().filter(|url| !url.is_secure()) {
            let text = "scheme is http or unix; certificates of peers are not checked on this URL";
            notices.push(Notice::new(Level::Warn, text).with("peer-url", url.as_str()));
        }
    }
    Ok(())
}

/// Refuses a URL at which other machines would bypass the TLS that `flag` asks for.
fn check_plain_urls<'a>(
    flag: Option<&str>,
    mut urls: impl Iterator<Item = &'a Url>,
) -> Result<(), String> {
    let open = urls.find(|url| !url.is_secure() && !url.is_local());
    let (Some(flag), Some(url)) = (flag, open) else { return Ok(()) };
    Err(format!(
        "--{flag} would have no effect at {url}, which admits everyone. Use https there, or a \
         loopback address. Probes can use --listen-metrics-urls"
    ))
}

fn check_side(info: &TlsInfo, is_peer: bool, has_tls: bool) -> Result<(), String> {
    let Some(flag) = given(info, is_peer).next() else { return Ok(()) };
    let (peer, side) = if is_peer { ("peer-", "peer") } else { ("", "client") };
    let reason = if info.auto && info.is_empty() {
        format!(
            "--{peer}auto-tls verifies no certificates. Use --{peer}cert-file and --{peer}key-file instead"
        )
    } else if !has_tls && is_peer && !info.client_cert_auth {
        // The other flags apply to outgoing connections, too. Members need that while they change to TLS one by one.
        return Ok(());
    } else if !has_tls {
        format!("no URL in --listen-{side}-urls has TLS. Use https, or remove the setting")
    } else if !info.requires_client_certificate() {
        format!("no certificates are asked for. Set --{peer}trusted-ca-file")
    } else {
        return Ok(());
    };
    Err(format!("--{flag} would have no effect: {reason}"))
}

/// Returns the flags about the other side's certificates that are set.
fn given(info: &TlsInfo, is_peer: bool) -> impl Iterator<Item = &'static str> {
    let set = [
        info.client_cert_auth,
        info.trusted_ca_file.is_some(),
        info.crl_file.is_some(),
        info.allowed_cns.iter().any(|name| !name.is_empty()),
        info.allowed_hostnames.iter().any(|name| !name.is_empty()),
    ];
    let flags = CERTIFICATES.iter().map(move |(flags, _)| flags[usize::from(is_peer)]);
    flags.zip(set).filter_map(|(flag, is_set)| is_set.then_some(flag))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::super::{Config, load};

    const HTTPS: &str =
        "--listen-client-urls=https://127.0.0.1:1 --advertise-client-urls=https://127.0.0.1:1";
    const PEER_HTTPS: &str = "--listen-peer-urls=https://127.0.0.1:2";
    const URLS: &str = "listen-client-urls: https://127.0.0.1:1\n";
    const PAIR: &str = "cert-file: c, key-file: k";

    /// Loads flags and variables in `words`, with a file unless `file` is empty.
    fn loaded(words: &str, file: &str) -> Result<Config, String> {
        let (flags, variables): (Vec<_>, Vec<_>) =
            words.split_whitespace().partition(|word| word.starts_with('-'));
        let mut arguments: Vec<_> =
            ["etcd"].iter().chain(&flags).map(ToString::to_string).collect();
        let mut temporary = tempfile::NamedTempFile::new().unwrap();
        if !file.is_empty() {
            temporary.write_all(file.as_bytes()).unwrap();
            arguments.push(format!("--config-file={}", temporary.path().display()));
        }
        let variables = variables.iter().filter_map(|word| word.split_once('='));
        let environment =
            variables.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        load(&arguments, &environment)
            .map(|loaded| loaded.config)
            .map_err(|exit| format!("{exit:?}"))
    }

    fn assert_refused(words: &str, file: &str, setting: &str, reason: &str) {
        let error = loaded(words, file).err().unwrap_or_else(|| panic!("{words} {file} starts"));
        let is_named = error.contains(setting) && error.contains("would have no effect");
        assert!(is_named && error.contains(reason), "{words} {file}: {error}");
    }

    #[test]
    fn only_local_urls_and_metrics_may_lack_the_tls_that_checks_certificates() {
        let flags = "--cert-file=c --key-file=k --client-cert-auth --trusted-ca-file=a \
            --advertise-client-urls=https://a:1 --listen-metrics-urls=http://0.0.0.0:3";
        let beside = |url| format!("{flags} --listen-client-urls=https://0.0.0.0:1,{url}");
        for url in ["http://127.0.0.1:2", "http://localhost:2", "http://[::1]:2", "unix://a:2"] {
            loaded(&beside(url), "").unwrap();
        }
        assert_refused(&beside("http://0.0.0.0:2"), "", "--client-cert-auth", "admits everyone");
        let plain = "--cert-file=c --key-file=k --listen-client-urls=http://0.0.0.0:2 \
            --advertise-client-urls=http://a:2";
        assert_refused(plain, "", "--cert-file", "admits everyone");
        let peers = "--peer-cert-file=c --peer-key-file=k --peer-client-cert-auth \
            --listen-peer-urls=https://0.0.0.0:4,http://10.0.0.1:5";
        assert_refused(peers, "", "--peer-client-cert-auth", "admits everyone");
        let peers = peers.replace("--peer-client-cert-auth", "--peer-trusted-ca-file=a");
        assert_refused(&peers, "", "--peer-trusted-ca-file", "admits everyone");
        let names = "--peer-cert-allowed-cn=a --listen-peer-urls=http://10.0.0.1:5";
        assert_refused(names, "", "--peer-cert-allowed-cn", "admits everyone");
    }

    #[test]
    fn flags_that_no_listener_would_apply_are_refused() {
        let pair = "--cert-file=c --key-file=k";
        for flag in [
            "--client-cert-auth",
            "--trusted-ca-file=a",
            "--client-crl-file=a",
            "--client-cert-allowed-hostname=a",
        ] {
            let name = flag.split('=').next().unwrap();
            assert_refused(&format!("{HTTPS} --auto-tls {flag}"), "", name, "--auto-tls");
            assert_refused(&format!("{pair} {flag}"), "", name, "--listen-client-urls");
        }
        for flag in [
            "--peer-client-cert-auth",
            "--peer-trusted-ca-file=a",
            "--peer-crl-file=a",
            "--peer-cert-allowed-cn=a",
        ] {
            let name = flag.split('=').next().unwrap();
            assert_refused(
                &format!("{PEER_HTTPS} --peer-auto-tls {flag}"),
                "",
                name,
                "--peer-auto-tls",
            );
        }
        assert_refused(
            "--peer-client-cert-auth",
            "",
            "--peer-client-cert-auth",
            "--listen-peer-urls",
        );
        assert_refused(
            &format!("{HTTPS} {pair} --client-crl-file=a"),
            "",
            "--client-crl-file",
            "--trusted-ca-file",
        );
        assert_refused(
            &format!("{PEER_HTTPS} --peer-cert-allowed-cn=a"),
            "",
            "allowed-cn",
            "--peer-trusted-ca-file",
        );
        assert_refused(
            "ETCD_CLIENT_CERTS_AUTH=true",
            "",
            "ETCD_CLIENT_CERTS_AUTH",
            "ETCD_CLIENT_CERT_AUTH?",
        );
        for words in [
            format!("{HTTPS} {pair} --auto-tls --client-cert-auth"),
            format!(
                "{HTTPS} --listen-client-urls=https://127.0.0.1:1,http://127.0.0.1:3 {pair} --client-cert-auth"
            ),
            "--peer-trusted-ca-file=a --peer-cert-file=c --peer-key-file=k".to_owned(),
            format!(
                "{HTTPS} --auto-tls --client-cert-auth=false ETCD_PORT=1 ETCD_CA_FILE=a ETCD_CERTS=b"
            ),
        ] {
            loaded(&words, "").unwrap();
        }
    }

    #[test]
    fn restrictions_that_a_file_would_drop_are_refused() {
        let group = "client-transport-security";
        let right = "client-transport-security:, and indented below it client-cert-auth";
        let dotted = "client-transport-security.client-cert-auth";
        for (text, key, remedy) in [
            (format!("{group}: {{{PAIR}, client-cert-auht: true}}"), "client-cert-auht", right),
            (format!("{group}: {{{PAIR}, client_cert_auth: yes}}"), "client_cert_auth", right),
            (format!("{group}: {{{PAIR}}}\nclient-cert-auth: true"), "client-cert-auth in", right),
            (
                format!("{group}: {{client-cert-auth: true}}\n{group}: {{{PAIR}}}"),
                dotted,
                "only once",
            ),
            (
                format!("{group}: {{{PAIR}, client-cert-auth: true, client-cert-auth: false}}"),
                dotted,
                "only once",
            ),
            (format!("{group}: {{{PAIR}, ca-file: a}}"), "ca-file", "trusted-ca-file"),
            (
                format!("{group}: {{{PAIR}, trusted-ca-file: a, crl-file: a}}"),
                "crl-file",
                "--client-crl-file",
            ),
            (
                "peer-transport-securty: {allowed-cn: [a]}".to_owned(),
                "securty",
                "indented below it allowed-cn",
            ),
            (format!("{dotted}: true"), dotted, right),
            (format!("{group}: {{<<: {{client-cert-auht: true}}}}"), "client-cert-auht", right),
            ("ETCD_CLIENT_CERT_AUTH: true".to_owned(), "ETCD_CLIENT", right),
            ("host-whitelst: a".to_owned(), "host-whitelst", "host-whitelist"),
        ] {
            assert_refused("", &format!("{URLS}{text}"), key, remedy);
        }
        assert_refused("--client-crl-file=a", "name: a", "--client-crl-file", "replaces it");
        assert_refused(
            "ETCD_PEER_CLIENT_CERT_AUTH=true",
            "name: a",
            "ETCD_PEER_CLIENT",
            "replaces it",
        );
        assert_refused(
            "ETCD_CLIENT_CERTS_AUTH=true",
            "name: a",
            "ETCD_CLIENT_CERTS",
            "did you mean",
        );
        loaded("--host-whitelist= --peer-cert-allowed-cn=", "name: a").unwrap();
        loaded("--client-cert-allowed-hostname=", "").unwrap();
        let in_force = format!(
            "{URLS}{group}: {{{PAIR}, trusted-ca-file: a, ca-file: a}}\nclient-cert-auth: true"
        );
        loaded("--client-cert-auth ETCD_TRUSTED_CA_FILE=a", &in_force).unwrap();
        for name in ["--trusted-ca-file", "ETCD_TRUSTED_CA_FILE"] {
            assert_refused(&format!("{name}=b"), &in_force, name, "replaces it");
        }
        let lists = "host-whitelist: a,b\ncors: http://a:1\ntls-min-version: TLS1.3";
        loaded("--host-whitelist=a,b ETCD_CORS=http://a:1 --tls-min-version=TLS1.3", lists)
            .unwrap();
        assert_refused("--host-whitelist=a", lists, "--host-whitelist", "replaces it");
        loaded("ETCD_CLIENT_CERT_AUTH=false", "client-cert-auth: false\ncrl-file:\ncores: 2\n1: 2")
            .unwrap();
    }

    #[test]
    fn own_settings_apply_beside_a_file() {
        let words = "ETCD_BACKUP_URL=/a --backup-key-file=k ETCD_AUTO_REPAIR=full";
        let config = loaded(words, "name: a").unwrap();
        let backup = config.backup.unwrap();
        assert_eq!((backup.location.to_string(), backup.key_file), ("/a".into(), Some("k".into())));
        assert_eq!(config.cluster.auto_repair, node::AutoRepair::Full);
        let overridden = loaded(words, "auto-repair: data\nbackup-url: /a").unwrap();
        assert_eq!(overridden.cluster.auto_repair, node::AutoRepair::Data);
        assert!(loaded(words, "backup-url: ''").unwrap().backup.is_some());
        assert_refused(words, "backup-url: /b", "ETCD_BACKUP_URL", "replaces it");
        let file = "backup-url: /a\nbackup-retention: 168h";
        assert_refused("ETCD_BACKUP_RETENTION=0", file, "ETCD_BACKUP_RETENTION", "replaces it");
        loaded("ETCD_BACKUP_RETENTION=5", "name: a").unwrap();
    }

    #[test]
    fn misspelled_settings_that_protect_data_are_refused() {
        for (words, meant) in [
            ("ETCD_DATADIR=a", "ETCD_DATA_DIR?"),
            ("ETCD_BACKUP_ULR=/a", "ETCD_BACKUP_URL?"),
            ("QUORATE_BACKUP_URL=/a", "ETCD_BACKUP_URL?"),
            ("ETCD_AUTOREPAIR=full", "ETCD_AUTO_REPAIR?"),
            ("ETCD_BACKUP_KEYFILE=k --backup-url=/a", "ETCD_BACKUP_KEY_FILE?"),
            ("ETCD_BACKUP_KEY=k --backup-url=/a", "ETCD_BACKUP_KEY_FILE?"),
            ("ETCD_BACKUP_RETENTIOM=0 --backup-url=/a", "ETCD_BACKUP_RETENTION?"),
            ("ETCD_RESTORE_FROM_BACKUQ=latest", "ETCD_RESTORE_FROM_BACKUP?"),
        ] {
            for file in ["", "name: a"] {
                assert_refused(words, file, words.split('=').next().unwrap(), meant);
            }
        }
        for (file, meant) in [("data_dir: a", "data-dir"), ("backupUrl: /a", "backup-url")] {
            assert_refused("", file, file.split(':').next().unwrap(), meant);
        }
        loaded("ETCD_DATADIR=a --data-dir=a ETCD_BACKUP_DIR=b ETCD_BACKUP_KEYFILE=k", "").unwrap();
    }

    #[test]
    fn a_data_directory_beside_a_file_is_ignored_only_where_that_loses_nothing() {
        let root = tempfile::tempdir().unwrap();
        let [ignored, used] = ["a", "b.etcd"].map(|name| root.path().join(name));
        let words = format!("ETCD_DATA_DIR={}", ignored.display());
        let silent = format!("name: {}/b", root.path().display());
        let explicit = format!("data-dir: {}", used.display());
        assert_refused(&words, &silent, "ETCD_DATA_DIR", "replaces it");
        loaded(&words, &explicit).unwrap();
        std::fs::create_dir_all(ignored.join("member/snap")).unwrap();
        assert_refused(&words, &explicit, "ETCD_DATA_DIR", "replaces it");
        std::fs::create_dir_all(used.join("member/snap")).unwrap();
        for file in [explicit, format!("{silent}\ndata_dir: c"), silent] {
            assert_eq!(loaded(&words, &file).unwrap().data_dir, used);
        }
    }

    #[test]
    fn merge_keys_are_applied_in_the_order_of_etcd() {
        let client = |entries: &str| {
            let anchors = "a: &a {client-cert-auth: true, trusted-ca-file: a}\nb: &b {<<: *a, trusted-ca-file: b}\n";
            let text = format!("{URLS}{anchors}client-transport-security: {{{PAIR}, {entries}}}");
            loaded("", &text).map(|config| config.tls.client)
        };
        for (entries, authority) in [
            ("<<: *a", "a"),
            ("<<: *b", "b"),
            ("<<: [*a, *b]", "a"),
            ("<<: *a, trusted-ca-file: own", "own"),
            ("trusted-ca-file: own, <<: *a", "a"),
        ] {
            let info = client(entries).unwrap();
            assert!(info.client_cert_auth, "{entries}");
            assert_eq!(info.trusted_ca_file, Some(authority.into()), "{entries}");
        }
        assert!(client("<<: 1").unwrap_err().contains("map merge requires map"));
    }
}
