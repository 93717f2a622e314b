//! `snapshot restore`: the data directory of a new cluster's member.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use machine::Database;
use node::{Bootstrap, InitialMember, Restore, RestoredDatabase};
use server::config::BootstrapError;
use storage::{Disk, Fault, OpenMode, OsDisk, backend};
use tools::command::{Command, Flag, Invocation, Kind};
use tools::exit::{ERROR, Failure};
use tools::go;
use tools::program::is_for_people;
use tools::progress::progress;

use super::beside_log::{Scratch, Source};
use super::digest::DigestCheck;
use super::files::open_file;
use super::new_directory::NewDirectory;
use super::owner::Owner;
use super::packed::with_unpacked;
use super::status::check_exists;

/// Unlike in etcd, 0 has to be given to take effect. The help is etcd's.
const BUMP_REVISION: Flag = Flag::with(
    "bump-revision",
    Kind::Uint,
    "0",
    "How much to increase the latest revision after restore",
);
const DATA_DIR: Flag = Flag::text("data-dir", "Path to the output data directory");
pub(super) const ADVERTISED: Flag = Flag::with(
    "initial-advertise-peer-urls",
    Kind::String,
    "http://localhost:2380",
    "List of this member's peer URLs to advertise to the rest of the cluster",
);
pub(super) const CLUSTER: Flag = Flag::with(
    "initial-cluster",
    Kind::String,
    "default=http://localhost:2380",
    "Initial cluster configuration for restore bootstrap",
);
pub(super) const TOKEN: Flag = Flag::with(
    "initial-cluster-token",
    Kind::String,
    "etcd-cluster",
    "Initial cluster token for the etcd cluster during restore bootstrap",
);
/// Taken for the sake of scripts: nothing is mapped into memory.
const MEMORY_MAP: Flag = Flag::with(
    "initial-memory-map-size",
    Kind::Uint,
    "10737418240",
    "Initial memory map size of the database in bytes. It uses the default value if not defined or defined to 0",
);
const MARK_COMPACTED: Flag = Flag::switch(
    "mark-compacted",
    "Mark the latest revision after restore as the point of scheduled compaction (required if --bump-revision > 0, \
     disallowed otherwise)",
);
pub(super) const NAME: Flag =
    Flag::with("name", Kind::String, "default", "Human-readable name for this member");
const SKIP_HASH_CHECK: Flag = Flag::switch(
    "skip-hash-check",
    "Ignore snapshot integrity hash value (required if copied from data directory)",
);
pub(super) const WAL_DIR: Flag =
    Flag::text("wal-dir", "Path to the WAL directory (use --data-dir if none given)");

pub(crate) const RESTORE: Command = Command {
    usage: "restore <filename> --data-dir {output dir} [options]",
    short: "Restores an etcd member snapshot to an etcd directory",
    flags: &[
        BUMP_REVISION,
        DATA_DIR,
        ADVERTISED,
        CLUSTER,
        TOKEN,
        MEMORY_MAP,
        MARK_COMPACTED,
        NAME,
        SKIP_HASH_CHECK,
        WAL_DIR,
    ],
    run: Some(|invocation| Box::pin(async move { run(&invocation) })),
    ..Command::NONE
};

pub(crate) fn run(invocation: &Invocation) -> Result<(), Failure> {
    let [snapshot] = invocation.arguments.as_slice() else {
        return Err(Failure::bad_arguments("snapshot restore requires exactly one argument"));
    };
    let values = &invocation.values;
    let revision_bump = values.unsigned(&BUMP_REVISION);
    if (revision_bump > 0) != values.bool(&MARK_COMPACTED) {
        let text = "--mark-compacted required if --revision-bump > 0";
        return Err(Failure::bad_arguments(text));
    }
    let given_bump = i64::try_from(revision_bump)
        .map_err(|error| Failure::bad_arguments(format!("--bump-revision: {error}")))?;
    let name = values.text(&NAME);
    let data_dir = match values.text(&DATA_DIR) {
        "" => PathBuf::from(format!("{name}.etcd")),
        path => path.into(),
    };
    let wal_dir = Some(values.text(&WAL_DIR)).filter(|path| !path.is_empty()).map(PathBuf::from);
    let cluster = cluster(invocation)?;
    let snapshot = Path::new(snapshot);
    check_new(&data_dir, wal_dir.as_deref())?;
    check_exists("open", snapshot)?;
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let (mut digest, mut scratch) = (None, Scratch::default());
    let database = with_unpacked(snapshot, |unpacked| {
        if !values.bool(&SKIP_HASH_CHECK) {
            digest = Some(DigestCheck::begin(unpacked, snapshot)?);
        }
        let opened = (!is_in_use(&disk, unpacked)).then(|| open_file(invocation, unpacked));
        let source = Source { disk: &disk, file: unpacked, is_alone: cluster.members.len() == 1 };
        source.read(opened.transpose()?, &mut scratch).map_err(|error| Failure::new(ERROR, error))
    });
    // A wrong digest explains any other failure, so it is the one to report.
    let mut check_digest = || digest.take().map_or(Ok(()), DigestCheck::finish);
    let database = database.or_else(|failure| check_digest().and(Err(failure)))?;
    check_has_state(snapshot, &database)?;
    let revision_bump = if values.is_set(BUMP_REVISION.name) {
        check_bump(&database, given_bump)?;
        given_bump
    } else {
        safe_bump(&database, &cluster).map_err(|fault| Failure::new(ERROR, fault))?
    };
    let shown = data_dir.display().to_string();
    tracing::info!(path = %snapshot.display(), "data-dir" = shown, "restoring snapshot");
    let request = Restore {
        snapshot: &database,
        data_dir: &data_dir,
        wal_dir: wal_dir.as_deref(),
        name,
        cluster: &cluster,
        revision_bump,
    };
    let member = data_dir.join("member");
    let new = [Some(&member), wal_dir.as_ref()].into_iter().flatten();
    let new: Vec<_> = new.filter_map(|path| NewDirectory::at(path)).collect();
    let _owner = Owner::of(&data_dir, &[&member, wal_dir.as_ref().unwrap_or(&member)]);
    let restored = node::restore_database(&disk, &request, &mut progress("restoring"));
    let finished = check_digest().and_then(|()| {
        restored.and_then(RestoredDatabase::finish).map_err(|error| Failure::new(ERROR, error))
    });
    finished.inspect_err(|_failure| new.iter().for_each(NewDirectory::remove))?;
    tracing::info!(path = %snapshot.display(), "data-dir" = shown, "restored snapshot");
    if is_for_people() {
        tracing::info!("start it with: quorate --name {name} --data-dir {shown}");
    }
    Ok(())
}

/// Returns whether `file` is the database of a running member. `etcdutl` restores from such a file
/// too, without waiting for its lock.
fn is_in_use(disk: &Arc<dyn Disk>, file: &Path) -> bool {
    let open = || Database::open(disk, (file, file), OpenMode::Read, backend::Options::default());
    backend::is_database(&**disk, file).unwrap_or(false)
        && matches!(open(), Err(Fault::Locked { .. }))
}

/// Refuses the database of a member that still waits for its first copy. Files in etcd's format pass, as with `etcdutl`.
fn check_has_state(file: &Path, database: &Database) -> Result<(), Failure> {
    if !matches!(database, Database::Ours(_))
        || database.applied().map_err(|fault| Failure::new(ERROR, fault))?.index > 0
    {
        return Ok(());
    }
    let text = format!(
        "{} is empty: its member has applied nothing to it. After a promotion, the earlier data is in member.before-*/snap/db, beside `member` or in it",
        file.display()
    );
    Err(Failure::new(ERROR, text))
}

/// Refuses a raise that is too small for a file of `backup restore`.
///
/// Scripts for etcd always pass a billion. If the backup has revision 1,000,000,017 from an earlier
/// restore, such a script would begin at 1,000,000,004, and watchers would miss the changes between.
/// The raise is not corrected, because etcd's tool may restore other members with the same flags.
fn check_bump(snapshot: &Database, bump: i64) -> Result<(), Failure> {
    let failed = |fault: Fault| Failure::new(ERROR, fault);
    let revision_min = snapshot.restored_revision_min().map_err(failed)?;
    let bump_min = revision_min.saturating_sub(snapshot.last_revision().map_err(failed)?);
    // An exact copy is for reading old revisions.
    if bump == 0 || bump >= bump_min {
        return Ok(());
    }
    let text = format!(
        "--bump-revision {bump} could use revisions again that clients have seen: this file's \
         backup needs at least {bump_min}. Remove --bump-revision and --mark-compacted, or give \
         that number, for all members"
    );
    Err(Failure::new(ERROR, text))
}

/// Returns by how much a restore at this time raises the revision.
pub(super) fn safe_bump(snapshot: &Database, cluster: &Bootstrap) -> Result<i64, Fault> {
    let unix_ms = u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(0);
    Restore::safe_bump(snapshot, cluster, unix_ms)
}

/// Reads the new cluster from the flags, with the checks of a member's first start.
pub(super) fn cluster(invocation: &Invocation) -> Result<Bootstrap, Failure> {
    let values = &invocation.values;
    let mut arguments = vec!["etcd".to_owned()];
    for flag in [&NAME, &CLUSTER, &TOKEN, &ADVERTISED] {
        arguments.push(format!("--{}={}", flag.name, values.text(flag)));
    }
    let loaded = server::config::load(&arguments, &server::config::Environment::new());
    let config = match loaded {
        Ok(loaded) => loaded.config,
        Err(exit) => {
            let mut fields = exit.notices.into_iter().flat_map(|notice| notice.fields);
            let reason = fields.rfind(|(name, _)| *name == "error");
            let reason = reason.map_or(exit.stderr, |(_, reason)| reason.to_string());
            return Err(Failure::new(ERROR, without_flag(&reason)));
        }
    };
    let members = config
        .bootstrap_members()
        .map_err(|error| Failure::new(ERROR, without_flag(&error.to_string())))?;
    // The server replaces the flag's default by one with the member's name.
    if !server::config::members_in(values.text(&CLUSTER)).is_ok_and(|given| given == members) {
        let missing = BootstrapError::LocalNameMissing(values.text(&NAME).to_owned());
        return Err(Failure::new(ERROR, missing));
    }
    let members = members.into_iter().map(|(name, urls)| InitialMember {
        name,
        peer_urls: server::config::texts(&urls).into_iter().map(str::to_owned).collect(),
    });
    let cluster_token = values.text(&TOKEN).to_owned();
    Ok(Bootstrap { members: members.collect(), cluster_token, joins: None })
}

/// Returns what the server says of a flag's value, without the flag.
fn without_flag(reason: &str) -> &str {
    let before = ["error setting up initial cluster: ", "for flag -initial-advertise-peer-urls: "];
    let rest = before.into_iter().find_map(|before| reason.split_once(before));
    rest.map_or(reason, |(_, reason)| reason)
}

/// Nothing that is there is overwritten.
pub(super) fn check_new(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), Failure> {
    let quoted = |path: &Path| go::quote(path.as_os_str().as_encoded_bytes());
    // The directory may be a new file system.
    let is_used = |path: &Path| {
        let is_empty = std::fs::read_dir(path)
            .map(|mut entries| entries.all(|it| it.is_ok_and(|it| it.file_name() == "lost+found")));
        path.exists() && !is_empty.unwrap_or(false)
    };
    if is_used(data_dir) {
        let text = format!("data-dir {} not empty or could not be read", quoted(data_dir));
        return Err(Failure::new(ERROR, text));
    }
    match wal_dir.filter(|path| is_used(path)) {
        Some(path) => Err(Failure::new(ERROR, format!("wal-dir {} exists", quoted(path)))),
        None => Ok(()),
    }
}
