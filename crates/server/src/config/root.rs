//! The settings that close a cluster from its first request.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use machine::{ROOT, check_new_password};
use process::logging::{Level, Notice, io_text};
use service::InitialRoot;

use super::load::Environment;
use super::values::Values;
use super::{Url, table};

pub(super) const PASSWORD: &str = "initial-root-password";
pub(super) const PASSWORD_FILE: &str = "initial-root-password-file";
pub(super) const CERT_AUTH: &str = "initial-root-cert-auth";

/// Settings that count as given even if they are empty. A template whose secret is missing must not
/// start an open cluster.
pub(super) const NEVER_EMPTY: [&str; 2] = [PASSWORD, PASSWORD_FILE];

/// Enough for the longest password in any encoding.
const FILE_BYTES_MAX: u64 = 1024;

/// The first administrator.
#[derive(Debug, Clone)]
pub struct Root {
    /// What the services add.
    pub user: Arc<InitialRoot>,
    /// Where the password is from.
    pub password_file: Option<PathBuf>,
    /// Whether a certificate identifies the user.
    pub cert_auth: bool,
}

/// Returns `None` if no setting asks for a root. Reads the password's file.
pub(super) fn resolve(values: &Values) -> Result<Option<Root>, String> {
    let password_file = values.path(PASSWORD_FILE);
    let cert_auth = values.bool(CERT_AUTH);
    let password = match (values.text(PASSWORD).as_str(), &password_file) {
        ("", None) => None,
        (text, None) => Some(checked(text).map_err(|error| format!("--{PASSWORD}: {error}"))?),
        ("", Some(path)) => {
            let failed = |error| format!("--{PASSWORD_FILE} {}: {error}", path.display());
            Some(read(path).map_err(failed)?)
        }
        (_, Some(_)) => return Err(format!("set only one of --{PASSWORD} and --{PASSWORD_FILE}")),
    };
    if cert_auth {
        check_certificate_is_accepted(values)?;
    } else if password.is_none() {
        let Some(name) = NEVER_EMPTY.iter().find(|name| values.is_given(name)) else {
            return Ok(None);
        };
        return Err(format!(
            "--{name} is empty, so the cluster would be open; give it a value, or remove it"
        ));
    }
    let user = Arc::new(InitialRoot::new(password, cert_auth));
    Ok(Some(Root { user, password_file, cert_auth }))
}

fn read(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|error| format!("{}; name a file that the member can read", io_text(&error)))?;
    checked(&text::file::decode(&bytes).ok_or("the file has no text; save the password as UTF-8")?)
}

fn checked(text: &str) -> Result<String, String> {
    let password = text::file::without_blank_end(text);
    check_new_password(password)?;
    let flag = password.strip_prefix("--").and_then(|rest| rest.split('=').next());
    if flag.and_then(table::find).is_some() {
        return Err("another flag stands in the place of the password; give a password".to_owned());
    }
    Ok(password.to_owned())
}

/// Refuses settings that would lock `root` out.
fn check_certificate_is_accepted(values: &Values) -> Result<(), String> {
    let has_tls = values.urls("listen-client-urls").iter().any(Url::is_secure);
    if !has_tls || !values.bool("client-cert-auth") {
        return Err(format!(
            "--{CERT_AUTH} needs --client-cert-auth, and https in --listen-client-urls"
        ));
    }
    let allowed = "client-cert-allowed-cn";
    if !values.is_default(allowed) && !values.words(allowed).iter().any(|name| name == ROOT) {
        return Err(format!("--{CERT_AUTH} needs {ROOT} among the clients' allowed-cn"));
    }
    Ok(())
}

/// Returns the refusal of an open cluster, if nothing acts on the password of Bitnami's image.
///
/// Obeying the variable would hide that the rest of that image is missing: the member would serve
/// an empty store outside of the volume.
pub(super) fn bitnami_refusal(
    values: &Values,
    environment: &Environment,
    notices: &mut Vec<Notice>,
) -> Option<String> {
    const DATA: &str = "Bitnami's image keeps its data in /bitnami/etcd/data: set ETCD_DATA_DIR, \
                        or use the image that replaces Bitnami's";
    let is_set = |key: &str| environment.get(key).is_some_and(|value| !value.is_empty());
    // The image's own scripts export this variable. They add root themselves.
    if is_set("ETCD_DAEMON_USER") {
        return None;
    }
    if is_set("ALLOW_NONE_AUTHENTICATION") && values.is_default("data-dir") {
        notices.push(Notice::new(Level::Warn, DATA));
    }
    let has_root = [PASSWORD, PASSWORD_FILE, CERT_AUTH].iter().any(|it| !values.is_default(it));
    for name in ["ROOT_PASSWORD", "ROOT_PASSWORD_FILE"] {
        if !has_root && is_set(&format!("ETCD_{name}")) {
            let warning = format!("with ETCD_{name}, this member exits if authentication is off");
            notices.push(Notice::new(Level::Warn, warning));
            return Some(format!(
                "ETCD_{name} would have no effect, and the cluster would be open: rename it to \
                 ETCD_INITIAL_{name}, or remove it. {DATA}"
            ));
        }
    }
    None
}
