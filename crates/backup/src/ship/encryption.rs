//! Keeps a member without a key from uploading to an encrypted backup.
//!
//! For example, an operator replaces a machine, and forgets `--backup-key-file`. That member's
//! first snapshot would put all values and password hashes into the store in plain text. Members
//! need no permission to read files, so a mark in the listing says that the backup is encrypted.

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;

use super::feed::Operation;
use super::{Context, WARNING_INTERVAL};
use crate::Catalog;
use crate::format::names::ENCRYPTED;

const KEY_MISSING: &str = "the backup is encrypted, so this member uploads nothing without \
    --backup-key-file; restart the member with the key that the other members have";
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

/// Returns `catalog` if this member may upload, or else the first later listing that allows it.
pub(super) async fn wait_while_key_is_missing(context: &Context, mut catalog: Catalog) -> Catalog {
    while catalog.is_encrypted && context.settings.keys.is_empty() {
        context.stats.is_failing.store(true, Relaxed);
        context.failed(Operation::Upload, &KEY_MISSING);
        tokio::time::sleep(WARNING_INTERVAL).await;
        match context.list().await {
            Ok(later) => catalog = later,
            Err(error) => context.failed(Operation::List, &error),
        }
    }
    catalog
}
