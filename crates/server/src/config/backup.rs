//! The settings of the continuous backup.

use std::path::PathBuf;
use std::time::Duration;

use backup::format::PAIR_BYTES_MAX;
use backup::{ChainName, Location};
use process::memory;
use text::go_duration::GoDuration;

use super::values::Values;

const INTERVAL_MIN: Duration = Duration::from_millis(100);
const BUFFER_BYTES_MIN: usize = 1 << 20;
/// What a record has beside the key and value of its request.
const RECORD_MARGIN_BYTES: usize = 1 << 10;

/// Where and how a member is backed up.
#[derive(Debug, Clone)]
pub struct Backup {
    /// Where to.
    pub location: Location,
    /// The keys that encrypt it.
    pub key_file: Option<PathBuf>,
    /// The time between two uploads.
    pub interval: Duration,
    /// The time between two snapshots.
    pub snapshot_interval: Duration,
    /// How far back restores stay possible; `None` if nothing is ever deleted.
    pub retention: Option<Duration>,
    /// Memory for changes that wait for the store.
    pub buffer_bytes: usize,
}

/// What a member without data begins with.
#[derive(Debug, Clone)]
pub struct Restore {
    /// Where from. A restore only reads there.
    pub location: Location,
    /// Whether that is the member's own backup, which is empty at its first start.
    pub is_own: bool,
    /// The keys that decrypt it.
    pub key_file: Option<PathBuf>,
    /// The chain and the revision; `None` for the latest state.
    pub point: Option<(ChainName, i64)>,
}

/// Returns the settings for a process that may use `memory_bytes`; `None` without a URL.
pub(super) fn resolve(values: &Values, memory_bytes: usize) -> Result<Option<Backup>, String> {
    let url = values.text("backup-url");
    if url.is_empty() {
        return Ok(None);
    }
    let request_bytes_max = PAIR_BYTES_MAX - RECORD_MARGIN_BYTES;
    if values.count("max-request-bytes") > request_bytes_max {
        return Err(format!(
            "with --backup-url, --max-request-bytes may be at most {request_bytes_max}"
        ));
    }
    let buffer_bytes = match values.count("backup-buffer-bytes") {
        default if !values.is_given("backup-buffer-bytes") => {
            memory::fit(default, memory_bytes).max(BUFFER_BYTES_MIN)
        }
        given if given >= BUFFER_BYTES_MIN => given,
        _ => return Err(format!("--backup-buffer-bytes must be at least {BUFFER_BYTES_MIN}")),
    };
    // A number in a configuration file means nanoseconds. `backup-retention: 168` must not delete everything.
    let duration = |name: &str| {
        let duration = values.duration(name).positive().filter(|given| *given >= INTERVAL_MIN);
        duration.ok_or_else(|| {
            format!("--{name} must be at least {INTERVAL_MIN:?}; give it a unit, as in 10s or 24h")
        })
    };
    let deletes = values.duration("backup-retention") != GoDuration::default();
    Ok(Some(Backup {
        location: url.parse()?,
        key_file: values.path("backup-key-file"),
        interval: duration("backup-interval")?,
        snapshot_interval: duration("backup-snapshot-interval")?,
        retention: deletes.then(|| duration("backup-retention")).transpose()?,
        buffer_bytes,
    }))
}

/// Returns `None` without `--restore-from-backup`.
pub(super) fn restore(values: &Values) -> Result<Option<Restore>, String> {
    let (text, source) = (values.text("restore-from-backup"), values.text("restore-from-url"));
    let point = match (
        &*text,
        text.split_once('@').map(|(chain, revision)| (chain, revision.parse())),
    ) {
        ("", _) if source.is_empty() => return Ok(None),
        ("", _) => return Err("--restore-from-url needs --restore-from-backup".to_owned()),
        ("latest", _) => None,
        (_, Some((chain, Ok(revision @ 1..)))) => Some((chain.parse()?, revision)),
        _ => {
            return Err(format!(
                "--restore-from-backup is {text:?}, and takes `latest` or CHAIN@REVISION; `quorate utl backup list` shows chains and revisions"
            ));
        }
    };
    let is_own = source.is_empty();
    let url = if is_own { values.text("backup-url") } else { source };
    if url.is_empty() {
        return Err("--restore-from-backup needs --backup-url or --restore-from-url".to_owned());
    }
    Ok(Some(Restore {
        location: url.parse()?,
        is_own,
        key_file: values.path("backup-key-file"),
        point,
    }))
}
