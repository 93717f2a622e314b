//! The part of `--check-settings` that reads the files which the settings name. It writes nothing, and takes no lock or port.

use std::error::Error;
use std::io;
use std::path::Path;

use port::config::TlsInfo;
use port::logging::Output;
use port::tls::{ClientTls, Endpoint, ServerTls};
use storage::datadir::DataDir;
use storage::disk::Disk as _;
use storage::os::OsDisk;

use crate::config::{Config, TokenKind, Url};
use crate::jwt::WebTokens;

/// Returns the first error that a start would meet in certificates, keys, permissions, addresses and the list of initial members.
pub(crate) fn check(config: &Config) -> Result<(), Box<dyn Error>> {
    let (urls, tls) = (&config.urls, &config.tls);
    let is_generated = |info: &TlsInfo| info.auto && info.is_empty();
    let client_urls = [&urls.listen_client, &urls.listen_client_http, &urls.listen_metrics];
    if client_urls.into_iter().flatten().any(Url::is_secure) && !is_generated(&tls.client) {
        ServerTls::new(&tls.client, tls, Endpoint::Client)?;
    }
    if !is_generated(&tls.peer) {
        ClientTls::new(&tls.peer, tls, None)?;
        if urls.listen_peer.iter().any(Url::is_secure) {
            ServerTls::new(&tls.peer, tls, Endpoint::Peer)?;
        }
    }
    if let TokenKind::Jwt(options) = &config.auth.token {
        WebTokens::new(options)?;
    }
    let key_files = config.backup.iter().map(|backup| &backup.key_file);
    for path in key_files.chain(config.restore.iter().map(|restore| &restore.key_file)) {
        backup::Keys::read(path.as_deref())?;
    }
    let data_dir = DataDir::locate(&config.data_dir, config.wal_dir.as_deref());
    check_writable(&config.data_dir, Missing::Created)?;
    check_writable(data_dir.wal(), Missing::Created)?;
    let audit = config.monitoring.audit.iter().map(|audit| &audit.output);
    for output in config.logging.outputs.iter().chain(audit) {
        match output {
            Output::File(path) | Output::Rotated(path, _) if path.is_dir() => {
                let path = path.display();
                return Err(
                    format!("cannot write to {path}: it is a directory; name a file").into()
                );
            }
            Output::File(path) => check_writable(path, Missing::Refused)?,
            Output::Rotated(path, _) => check_writable(path, Missing::Created)?,
            Output::Stderr | Output::Stdout | Output::Journal => {}
        }
    }
    config.monitoring.audit.iter().try_for_each(|it| crate::audit::check_rotation(&it.output))?;
    check_addresses(config)?;
    let discovers = config.cluster.discovery.is_some() || config.cluster.discovery_srv.is_some();
    // A member that has a log ignores the list.
    if !discovers && !storage::wal::exists(&OsDisk, data_dir.wal())? {
        config.bootstrap_members()?;
    }
    Ok(())
}

/// Fails if two kinds of listeners have the same address.
fn check_addresses(config: &Config) -> Result<(), String> {
    let mut earlier: Vec<(&str, &Url)> = Vec::new();
    for (flag, urls) in [
        ("--listen-peer-urls", &config.urls.listen_peer),
        ("--listen-client-urls", &config.urls.listen_client),
        ("--listen-client-http-urls", &config.urls.listen_client_http),
        ("--listen-metrics-urls", &config.urls.listen_metrics),
    ] {
        for (other, taken) in &earlier {
            if urls.iter().any(|url| overlap(url, taken)) && !config.http.reuse_port {
                let port = taken.port();
                return Err(format!("{other} and {flag} both have port {port}; change one"));
            }
        }
        earlier.extend(urls.iter().map(|url| (flag, url)));
    }
    Ok(())
}

fn overlap(one: &Url, other: &Url) -> bool {
    let hosts = [one, other].map(|url| url.host().replace("localhost", "127.0.0.1"));
    let has_wildcard = hosts.iter().any(|host| matches!(&**host, "0.0.0.0" | "::"));
    // With port 0, the system picks a free one.
    let has_port = |url: &Url| !url.is_unix() && url.port() != 0 && url.port() == one.port();
    has_port(one) && has_port(other) && (has_wildcard || hosts[0] == hosts[1])
}

/// What a start does about missing directories above a path.
#[derive(Clone, Copy, PartialEq)]
enum Missing {
    Created,
    Refused,
}

fn check_writable(path: &Path, missing: Missing) -> Result<(), String> {
    let check = || {
        for (level, place) in std::path::absolute(path)?.ancestors().enumerate() {
            if place.try_exists()? {
                return OsDisk.check_writable(place);
            }
            if level > 0 && missing == Missing::Refused {
                break;
            }
        }
        Err(io::Error::other("its directory does not exist"))
    };
    check().map_err(|error| {
        format!(
            "cannot write to {}: {error}; correct the path, or run the check as the member's user",
            path.display()
        )
    })
}
