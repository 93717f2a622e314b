//! The options that `utl backup` and `ctl revert` share: which backup, and which point in it.

use std::path::Path;

use backup::{Backup, HistoryId, Keys, Scope, Store, Target};

use crate::command::{Flag, Values};
use crate::exit::Failure;
use crate::progress::while_waiting;
use crate::times::time;

pub const KEY_FILE: Flag =
    Flag::text("backup-key-file", "File with the keys of an encrypted backup");
pub const CHAIN: Flag = Flag::text(
    "chain",
    "Use only this chain (one member's unbroken run), as `utl backup list` names it",
);
pub const HISTORY: Flag = Flag::text(
    "history",
    "Use only this timeline, which `utl backup list` shows as \"in history NAME\"",
);
pub const TO_REVISION: Flag = Flag::int("to-revision", "The revision to go back to");
pub const TO_TIME: Flag = Flag::text(
    "to-time",
    "The time to go back to: 2026-12-27T14:02:07Z, 14:02 (the most recent, in local time), or an \
     age such as 15m or 2d",
);

/// Returns the chains that the user has chosen, if any.
pub fn scope(values: &Values) -> Result<Option<Scope>, Failure> {
    let scope = match (values.given(CHAIN.name), values.given(HISTORY.name)) {
        (None, None) => return Ok(None),
        (Some(name), None) => name.parse().map(Scope::Chain),
        (None, Some(name)) => name.parse().map(Scope::History),
        (Some(_), Some(_)) => Err("give --chain or --history, not both".to_owned()),
    };
    scope.map(Some).map_err(Failure::bad_arguments)
}

/// Like [`scope`], for a command that works on whole histories.
pub fn history(values: &Values) -> Result<Option<HistoryId>, Failure> {
    match scope(values)? {
        None => Ok(None),
        Some(Scope::History(id)) => Ok(Some(id)),
        Some(_) => Err(Failure::bad_arguments("this command takes --history, not --chain")),
    }
}

/// Lists all chains at `url`.
pub async fn open(url: &str, values: &Values) -> Result<Backup, Failure> {
    let location = url.parse().map_err(Failure::bad_arguments)?;
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let store = Store::open(&location, &variables.collect())?;
    let keys =
        Keys::read(values.given(KEY_FILE.name).filter(|path| !path.is_empty()).map(Path::new))?;
    Ok(while_waiting("listing", Backup::open(store, keys)).await?)
}

pub fn target(values: &Values) -> Result<Target, Failure> {
    let revision = values.is_set(TO_REVISION.name).then(|| values.int(&TO_REVISION));
    match (revision, time(values, &TO_TIME)?) {
        (None, None) => Ok(Target::Latest),
        (None, Some(time)) => Ok(Target::Time(time)),
        (Some(revision @ 1..), None) => Ok(Target::Revision(revision)),
        (Some(_), None) => Err(Failure::bad_arguments("--to-revision must be at least 1")),
        (Some(_), Some(_)) => {
            Err(Failure::bad_arguments("give --to-revision or --to-time, not both"))
        }
    }
}
