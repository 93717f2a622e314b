//! Stores files until it succeeds, and knows how far a chain can be restored.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::Instant;

use super::clock::Era;
use super::feed::{Buffered, Operation};
use super::lineage::Lineage;
use super::{Context, encryption, notes};
use crate::format::names::{BatchName, FileName, Kind};
use crate::format::notes::Note;
use crate::{ChainName, Error, Time};

const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// A file of changes.
#[derive(Debug)]
pub(super) struct Upload {
    pub(super) stored: Rc<Stored>,
    pub(super) name: FileName,
    pub(super) era: Era,
    pub(super) bytes: Bytes,
    pub(super) _buffered: Buffered,
}

/// What the store has of a chain.
#[derive(Debug)]
pub(super) struct Stored {
    pub(super) chain: ChainName,
    pub(super) lineage: Lineage,
    /// The newest complete snapshot.
    pub(super) snapshot: Cell<Option<BatchName>>,
    /// The size of its files.
    pub(super) snapshot_bytes: Cell<u64>,
    /// Is notified of the first one.
    pub(super) first_snapshot: Notify,
    /// The newest complete changes.
    pub(super) changes: Cell<Option<BatchName>>,
    /// The file that the next one continues. Retention never deletes it.
    tip: Cell<Option<FileName>>,
    confirmed: Cell<Option<(Time, Era)>>,
    /// The notes that the chain cannot do without.
    pub(super) notes: RefCell<Vec<Note>>,
    pub(super) noted: Notify,
    pub(super) has_lost_a_file: Cell<bool>,
}

impl Stored {
    pub(super) fn new(chain: ChainName, lineage: Lineage) -> Self {
        let (
            snapshot,
            snapshot_bytes,
            first_snapshot,
            changes,
            tip,
            confirmed,
            notes,
            noted,
            has_lost_a_file,
        ) = Default::default();
        Self {
            chain,
            lineage,
            snapshot,
            snapshot_bytes,
            first_snapshot,
            changes,
            tip,
            confirmed,
            notes,
            noted,
            has_lost_a_file,
        }
    }

    /// Makes the chain end.
    pub(super) fn note_loss(&self) {
        if !self.has_lost_a_file.replace(true) {
            tracing::error!(chain = %self.chain, "files of the backup are missing or cut short; \
                check the lifecycle rules of the backup storage, and who else deletes files there");
        }
    }

    fn advance(&self, name: FileName) {
        let order = |it: FileName| (it.batch.sequence, it.batch.kind, it.part);
        let is_continued = name.is_last || name.batch.kind == Kind::Changes;
        if is_continued && self.tip.get().is_none_or(|tip| order(tip) < order(name)) {
            self.tip.set(Some(name));
        }
    }

    /// Returns what is noted about the clock of an era.
    pub(super) fn skew_ms(&self, number: u32) -> Option<i64> {
        self.notes.borrow().iter().rev().find_map(|note| note.skew_ms(number))
    }
}

/// Stores one file after the other, so that a chain never has a hole.
pub(super) async fn in_order(context: &Context, mut queue: UnboundedReceiver<Upload>) {
    while let Some(Upload { stored, name, era, bytes, _buffered }) = queue.recv().await {
        if stored.skew_ms(name.batch.era).is_none() {
            notes::prepare(context, &stored, name.batch.era.max(1), era).await;
        }
        put(context, &stored, &name, era, &bytes).await;
        context.waiting.update(|files| files - 1);
    }
}

/// Returns when the file is stored, or when the chain has lost a file.
pub(super) async fn put(
    context: &Context,
    stored: &Stored,
    name: &FileName,
    era: Era,
    bytes: &Bytes,
) {
    // A snapshot follows the notes that the changes of its era cause.
    while stored.skew_ms(name.batch.era).is_none() {
        stored.noted.notified().await;
    }
    put_until_stored(context, stored, name, bytes).await;
    if stored.has_lost_a_file.get() {
        return;
    }
    stored.advance(*name);
    if !name.is_last {
        return;
    }
    match name.batch.kind {
        Kind::Snapshot => {
            stored.snapshot.set(Some(name.batch));
            context.snapshot.set(Some((name.batch.time, era)));
        }
        Kind::Changes => stored.changes.set(Some(name.batch)),
    }
    if name.batch.is_confirmed {
        stored.confirmed.set(Some((name.batch.time, era)));
    }
    if stored.snapshot.get().is_some() {
        context.confirmed.update(|before| stored.confirmed.get().or(before));
        context.publish_times();
    }
}

/// Returns when the last attempt began. Every attempt sends the same bytes, so one that arrives late does no harm.
pub(super) async fn put_until_stored(
    context: &Context,
    stored: &Stored,
    file: &impl std::fmt::Display,
    bytes: &Bytes,
) -> Instant {
    let (mut sent, mut pause) = (Instant::now(), PAUSE_MIN);
    while let Err(error) = append(context, stored, &stored.chain.path(file), bytes).await {
        context.stats.is_failing.store(true, Relaxed);
        context.failed(Operation::Upload, &error);
        tokio::time::sleep(pause).await;
        (sent, pause) = (Instant::now(), (2 * pause).min(PAUSE_MAX));
    }
    if context.stats.is_failing.swap(false, Relaxed) && pause > PAUSE_MIN {
        tracing::info!("the backup storage accepts files again");
    }
    sent
}

/// Stores a file only while the chain before it exists. Without that, nothing could restore it.
async fn append(
    context: &Context,
    stored: &Stored,
    path: &str,
    bytes: &Bytes,
) -> Result<(), Error> {
    let (store, tip) = (&context.settings.store, stored.tip.get());
    let is_missing = match tip {
        Some(tip) => store.lacks(&stored.chain.path(&tip)).await,
        None => false,
    };
    // The file is not lost if the whole store is away.
    context.check_store().await?;
    // Retention may have deleted it if a snapshot has taken its place meanwhile.
    if is_missing && tip == stored.tip.get() {
        stored.note_loss();
    }
    if stored.has_lost_a_file.get() {
        return Ok(());
    }
    // Notes are empty, and never encrypted.
    if !bytes.is_empty() {
        encryption::check(context).await?;
    }
    store.put(path, bytes.clone()).await?;
    context.stats.uploaded_bytes.fetch_add(bytes.len() as u64, Relaxed);
    Ok(())
}
