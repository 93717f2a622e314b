//! Stores a chain's notes. Those about its history and its clock precede the files that they describe.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::Context;
use super::clock::Era;
use super::feed::Operation;
use super::upload::{Stored, put_until_stored};
use crate::format::names::BatchName;
use crate::format::notes::{Note, Promise};
use crate::{Catalog, Error, Time};

/// How far the clocks of a member and the store may be apart. Stores round times down to seconds.
const SKEW_MAX: Duration = Duration::from_secs(3);
/// A store that takes files, and fails this many listings in between, does not let this member list.
const LISTINGS_MAX: u32 = 3;
/// Leaves a member that stops the time for its uploads.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

/// Stores the notes for files of the era `number`.
pub(super) async fn prepare(context: &Context, stored: &Stored, number: u32, era: Era) {
    let (mut skew_ms, mut catalog) = (0, None);
    for attempt in 0..LISTINGS_MAX {
        let listed = async {
            skew_ms =
                measure_skew(context, stored, Note::Probe { era: number, attempt }, era).await?;
            if context.place.get().is_none() {
                catalog = Some(context.list().await?);
            }
            Ok::<(), Error>(())
        };
        match listed.await {
            Ok(()) => break,
            Err(error) => context.failed(Operation::List, &error),
        }
    }
    if number == 1 {
        note_history(context, stored, catalog.as_ref(), Time(era.now().0 - skew_ms)).await;
    }
    if skew_ms != 0 {
        tracing::warn!(
            seconds = skew_ms / 1000,
            "this member's clock differs from that of the backup storage; restores by time are \
             refused until the clocks agree"
        );
    }
    context.stats.skew_ms.store(skew_ms, Relaxed);
    put(context, stored, Note::Clock { era: number, skew_ms }).await;
}

/// Notes the period that can be restored, now that the chain has its first `snapshot`.
pub(super) async fn promise(context: &Context, stored: &Stored, snapshot: BatchName) {
    let taken = Time(snapshot.time.0 - stored.skew_ms(snapshot.era).unwrap_or(0));
    let ((since, revision), settings) =
        (context.since.get().unwrap_or((taken, snapshot.revision)), &context.settings);
    context.since.set(Some((since, revision)));
    let promise =
        Promise { since, revision, retention: settings.retention, interval: settings.interval };
    put(context, stored, Note::Window(promise)).await;
}

/// Returns how far the clock of `era` is ahead of the store's; 0 if they agree.
async fn measure_skew(
    context: &Context,
    stored: &Stored,
    probe: Note,
    era: Era,
) -> Result<i64, Error> {
    let sent = put_until_stored(context, stored, &probe, &Bytes::new()).await;
    let (earliest, latest) = (era.time_of(sent), era.now());
    let notes = context.settings.store.notes(stored.chain).await?;
    let taken = notes.iter().find(|(note, _)| *note == probe).map_or(latest, |(_, time)| *time);
    let is_near = (earliest.before(SKEW_MAX)..=latest.after(SKEW_MAX)).contains(&taken);
    Ok(if is_near { 0 } else { latest.0.saturating_sub(taken.0) })
}

async fn note_history(context: &Context, stored: &Stored, catalog: Option<&Catalog>, now: Time) {
    let place = match catalog {
        Some(catalog) if stored.lineage.is_unsure(catalog) => {
            stored.lineage.place(catalog, confirmed_index(context).await)
        }
        Some(catalog) => stored.lineage.place(catalog, u64::MAX),
        None => context.place.get().unwrap_or_else(|| stored.lineage.unplaced()),
    };
    put(context, stored, Note::History(place.ancestry)).await;
    context.place.set(Some(place));
    let Some(catalog) = catalog else { return };
    context.since.set(
        catalog.promise(place.continues).map(|promise| (promise.start(now), promise.revision)),
    );
    for note in place.replacements(catalog) {
        put_until_stored(context, stored, &note, &Bytes::new()).await;
    }
}

/// Returns an index that no member had passed before the call; the highest number if the cluster does not answer.
async fn confirmed_index(context: &Context) -> u64 {
    let (called, mut confirmations) = (Instant::now(), context.confirmation.subscribe());
    let next = confirmations.wait_for(|last| last.is_some_and(|it| it.asked >= called));
    let confirmed =
        tokio::time::timeout(CONFIRMATION_TIMEOUT, next).await.ok().and_then(|last| *last.ok()?);
    confirmed.map_or(u64::MAX, |it| it.index)
}

async fn put(context: &Context, stored: &Stored, note: Note) {
    put_until_stored(context, stored, &note, &Bytes::new()).await;
    stored.notes.borrow_mut().push(note);
    stored.noted.notify_waiters();
}
