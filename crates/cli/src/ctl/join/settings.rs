//! The settings of the member, read by the server's own code from its file of variables.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use server::config::{self, ClusterState, Config, Environment, members_in};
use tools::env_file;

/// A file of variables, and what a start makes of it.
#[derive(Debug)]
pub(super) struct Settings {
    pub(super) path: PathBuf,
    pub(super) config: Config,
    text: String,
}

impl Settings {
    /// Refuses settings that leave open which member and which directory they mean.
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        let file = path.display();
        let text = fs::read_to_string(path).map_err(|error| {
            let remedy = if error.kind() == io::ErrorKind::PermissionDenied {
                "run the command as root"
            } else {
                "name the file of variables on the member's machine, such as /etc/default/quorate"
            };
            format!("cannot read {file}: {error}; {remedy}")
        })?;
        let config = load(&text).map_err(|cause| format!("{file}: {cause}"))?;
        let is_relative = |dir: &PathBuf| dir.is_relative();
        if is_relative(&config.data_dir) || config.wal_dir.as_ref().is_some_and(is_relative) {
            return Err(format!(
                "with {file}, the place of the data depends on the working directory; set \
                 ETCD_DATA_DIR, and any ETCD_WAL_DIR, to an absolute path"
            ));
        }
        if config.cluster.force_new {
            return Err(format!(
                "with {file}, the member would force a cluster of its own; remove \
                 ETCD_FORCE_NEW_CLUSTER or force-new-cluster"
            ));
        }
        Ok(Self { path: path.to_owned(), config, text })
    }

    /// Returns the text with which the member joins `members`, or `None` if the file is right.
    pub(super) fn joining(&self, members: &str) -> Result<Option<String>, String> {
        let joins = |config: &Config| {
            config.cluster.state == ClusterState::Existing
                && config.initial_members() == members_in(members)
        };
        if joins(&self.config) {
            return Ok(None);
        }
        let variables =
            [("ETCD_INITIAL_CLUSTER", members), ("ETCD_INITIAL_CLUSTER_STATE", "existing")];
        let edited = env_file::with(&self.text, &variables);
        let cause = match load(&edited) {
            Ok(config) if joins(&config) => return Ok(Some(edited)),
            Ok(_) => "a configuration file overrides its variables".to_owned(),
            Err(cause) => cause,
        };
        Err(format!(
            "cannot put the cluster into {}: {cause}. Set these values where the member has them, \
             remove any discovery, and repeat the command:\n  initial-cluster: {members}\n  \
             initial-cluster-state: existing\nThe command edits only variables",
            self.path.display()
        ))
    }

    /// Replaces the file atomically. It may have secrets, so it keeps its owner and mode.
    pub(super) fn write(&self, text: &str) -> Result<(), String> {
        let write = || -> io::Result<()> {
            let path = self.path.canonicalize()?;
            let (old, directory) = (path.metadata()?, path.parent().unwrap_or(&path));
            let mut new = tempfile::NamedTempFile::new_in(directory)?;
            new.write_all(text.as_bytes())?;
            fchown(&new, Some(old.uid()), Some(old.gid()))?;
            new.as_file().set_permissions(old.permissions())?;
            new.as_file().sync_all()?;
            new.persist(&path)?;
            fs::File::open(directory)?.sync_all()
        };
        write().map_err(|error| format!("cannot write {}: {error}", self.path.display()))
    }
}

/// Loads the configuration as `quorate.service` does. This process's variables do not count.
fn load(text: &str) -> Result<Config, String> {
    let assignments = env_file::assignments(text).into_iter();
    let variables: Environment = assignments.map(|it| (it.name, it.value)).collect();
    if variables.keys().any(|name| name.starts_with("export ")) {
        return Err("systemd ignores lines that begin with `export`; remove that word".to_owned());
    }
    if !variables.keys().any(|name| name.starts_with("ETCD_") || name == "QUORATE_ARGS") {
        return Err("it sets no ETCD_* variable; for a YAML file, name a file with the line \
                    ETCD_CONFIG_FILE=PATH"
            .to_owned());
    }
    if variables.get("DAEMON_ARGS").is_some_and(|flags| flags.contains('-')) {
        return Err("only some units pass DAEMON_ARGS; turn its flags into variables".to_owned());
    }
    let flags = variables.get("QUORATE_ARGS").map_or("", String::as_str);
    if flags.contains(['"', '\'', '\\']) {
        return Err("QUORATE_ARGS has quoted words; turn those flags into variables".to_owned());
    }
    let arguments: Vec<String> =
        ["quorate"].into_iter().chain(flags.split_whitespace()).map(str::to_owned).collect();
    let loaded = config::load(&arguments, &variables);
    let config =
        loaded.map_err(|exit| exit.reason().unwrap_or_else(|| exit.stderr.trim().into()))?.config;
    // Debian's unit for etcd sets the host's name, which this command does not see.
    if config.name == "default" && !variables.contains_key("ETCD_NAME") {
        return Err("it does not name the member; set ETCD_NAME".to_owned());
    }
    Ok(config)
}
