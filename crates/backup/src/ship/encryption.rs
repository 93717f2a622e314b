//! Keeps a member without a key from uploading to an encrypted backup.
//!
//! For example, an operator replaces a machine, and forgets `--backup-key-file`. That member's
//! first snapshot would put all values and password hashes into the store in plain text. Members
//! need no permission to read files, so a file's name says that the backup is encrypted.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::{Context, Settings};
use crate::Error;
use crate::format::names::ENCRYPTED;

const KEY_MISSING: &str = "the backup is encrypted, so this member uploads nothing without \
    --backup-key-file; restart the member with the backup's key. If a member had a key by mistake, \
    delete the file .quorate-encrypted in the backup";
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// A store that never replaces a file refuses each attempt once it has the mark.
const PAUSE_MAX: Duration = Duration::from_mins(10);

/// Marks the store if this member has a key. A chain begins only with a quorum, and the mark does
/// not wait for one. So when members start together, the mark usually precedes their chains.
pub(super) async fn mark(context: Rc<Context>) {
    if context.settings.keys.is_empty() {
        return;
    }
    let store = &context.settings.store;
    let mut pause = PAUSE_MIN;
    // The uploads report a store that fails.
    while context.check_store().await.is_err() || store.put(ENCRYPTED, Bytes::new()).await.is_err()
    {
        tokio::time::sleep(pause).await;
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

/// Precedes each upload of data. Without a key, it fails unless the store says that it has no mark.
pub(super) async fn check(context: &Context) -> Result<(), Error> {
    let Settings { keys, store, .. } = &context.settings;
    if keys.is_empty() && store.has_at_root(ENCRYPTED).await? {
        return Err(Error::Settings(KEY_MISSING.to_owned()));
    }
    Ok(())
}
