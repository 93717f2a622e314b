//! Stores files until it succeeds, and knows how far a chain can be restored.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc::UnboundedReceiver;

use super::Context;
use super::feed::{Buffered, Operation};
use crate::ChainName;
use crate::format::names::{BatchName, FileName, Kind};

const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// A file of changes.
#[derive(Debug)]
pub(super) struct Upload {
    pub(super) stored: Rc<Stored>,
    pub(super) name: FileName,
    pub(super) bytes: Bytes,
    pub(super) _buffered: Buffered,
}

/// What the store has of a chain.
#[derive(Debug)]
pub(super) struct Stored {
    pub(super) chain: ChainName,
    /// The newest complete snapshot.
    pub(super) snapshot: Cell<Option<BatchName>>,
    /// The size of its files.
    pub(super) snapshot_bytes: Cell<u64>,
    /// The newest complete changes.
    pub(super) changes: Cell<Option<BatchName>>,
    pub(super) has_lost_a_file: Cell<bool>,
}

/// Stores one file after the other, so that a chain never has a hole.
pub(super) async fn in_order(context: &Context, mut queue: UnboundedReceiver<Upload>) {
    while let Some(upload) = queue.recv().await {
        put(context, &upload.stored, &upload.name, &upload.bytes).await;
        context.waiting.update(|files| files - 1);
    }
}

/// Returns when the file is stored. Every attempt sends the same bytes, so one that arrives late does no harm.
pub(super) async fn put(context: &Context, stored: &Stored, name: &FileName, bytes: &Bytes) {
    let (path, mut pause) = (stored.chain.path(name), PAUSE_MIN);
    while let Err(error) = context.settings.store.put(&path, bytes.clone()).await {
        context.is_failing.set(true);
        context.failed(Operation::Upload, &error);
        tokio::time::sleep(pause).await;
        pause = (2 * pause).min(PAUSE_MAX);
    }
    if context.is_failing.replace(false) && pause > PAUSE_MIN {
        tracing::info!("the backup store accepts files again");
    }
    let stats = &context.stats;
    stats.uploaded_bytes.fetch_add(bytes.len() as u64, Relaxed);
    if !name.is_last {
        return;
    }
    match name.batch.kind {
        Kind::Snapshot => stored.snapshot.set(Some(name.batch)),
        Kind::Changes => stored.changes.set(Some(name.batch)),
    }
    if let Some(snapshot) = stored.snapshot.get().filter(|_| !stored.has_lost_a_file.get()) {
        let confirmed = stored.changes.get().map_or(stored.chain.started, |changes| changes.time);
        stats.confirmed_ms.store(confirmed.0.cast_unsigned(), Relaxed);
        stats.snapshot_ms.store(snapshot.time.0.cast_unsigned(), Relaxed);
    }
}
