//! Lists the location from time to time: checks that the store still has the member's chain, deletes what has expired, and
//! publishes how far the history can be restored. No step depends on an upload, so a full store recovers.

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::feed::Operation;
use super::upload::Stored;
use super::{Context, Stats};
use crate::catalog::total_bytes;
use crate::format::names::Kind;
use crate::format::notes::Note;
use crate::{Catalog, Chain, Error, Expectation, HistoryId, Time};

const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_hours(1);
/// At first, after a new finding and while uploads fail.
const INTERVAL_SHORT: Duration = Duration::from_mins(5);
/// How long nothing is deleted after the clock has leaped ahead. A directory may have the same clock.
const LEAP_PAUSE_MAX: Duration = Duration::from_hours(24);

/// The problems of a history, each with its name in [`Stats::PROBLEMS`].
type Problems = Vec<(&'static str, String)>;

struct Audit<'a> {
    context: &'a Context,
    stored: &'a Stored,
    /// The newest time of a file, and when it was first listed. The store's clock has advanced at least as much since.
    newest: (Time, Instant),
    problems: Problems,
}

pub(super) async fn run(context: Rc<Context>, stored: Rc<Stored>) {
    let retention = context.settings.retention;
    let interval =
        retention.map_or(INTERVAL_MAX, |kept| (kept / 4).clamp(INTERVAL_MIN, INTERVAL_MAX));
    let mut audit = Audit {
        context: &context,
        stored: &stored,
        newest: (Time(0), Instant::now()),
        problems: Vec::new(),
    };
    let mut due = Instant::now();
    loop {
        let pause =
            tokio::time::timeout(interval.min(INTERVAL_SHORT), stored.first_snapshot.notified());
        let is_first = pause.await.is_ok();
        if !is_first && Instant::now() < due && !context.is_failing() {
            continue;
        }
        let before = audit.problems.len();
        // This member's last chain may lack writes that the others have yet to upload.
        let gap_wait = is_first.then(|| (2 * context.settings.interval).min(INTERVAL_SHORT));
        match audit.round(gap_wait).await {
            Ok(()) if !is_first && audit.problems.len() == before => {
                due = Instant::now() + interval
            }
            Ok(()) => due = Instant::now(),
            Err(error) => context.failed(Operation::List, &error),
        }
    }
}

impl Audit<'_> {
    /// With `gap_wait`, a gap counts only if it is still there after that time.
    async fn round(&mut self, gap_wait: Option<Duration>) -> Result<(), Error> {
        let (context, stored) = (self.context, self.stored);
        // What was stored before the listing began has to be in it.
        let (snapshot, snapshot_bytes) = (stored.snapshot.get(), stored.snapshot_bytes.get());
        let batches = stored.changes.get().map_or(0, |changes| changes.sequence + 1);
        let mut catalog = context.list().await?;
        if let Some(wait) = gap_wait.filter(|_| !catalog.gaps().is_empty()) {
            tokio::time::sleep(wait).await;
            catalog = context.list().await?;
        }
        let own = catalog.chains.iter().find(|chain| chain.name == stored.chain);
        let is_whole = |chain: &Chain| {
            let mut snapshots = chain.batches(Kind::Snapshot);
            snapshots.any(|batch| {
                Some(batch.name) == snapshot && total_bytes(batch.files) == snapshot_bytes
            }) && chain.restorable().iter().any(|part| part.next_sequence() >= batches)
        };
        if let Some(chain) = own {
            self.repeat_lost_notes(chain).await;
        }
        if snapshot.is_some() && !own.is_some_and(is_whole) {
            stored.note_loss();
            return Ok(());
        }
        let history = match own.filter(|chain| chain.ancestry().is_some()) {
            Some(chain) => chain.history,
            None => {
                context
                    .place
                    .get()
                    .unwrap_or_else(|| stored.lineage.place(&catalog, u64::MAX))
                    .continues
            }
        };
        let failure = self.delete_expired(&catalog, history).await.err();
        if snapshot.is_some() {
            self.publish(&catalog, history, failure);
        }
        Ok(())
    }

    async fn repeat_lost_notes(&self, own: &Chain) {
        let first_era = own.files.iter().map(|file| file.name.batch.era).min().unwrap_or(0);
        let mut lost = self.stored.notes.borrow().clone();
        lost.retain(|note| !matches!(note, Note::Clock { era, .. } if *era < first_era));
        lost.retain(|note| own.notes.iter().all(|(listed, _)| listed != note));
        for note in lost {
            if let Err(error) =
                self.context.settings.store.put(&own.name.path(&note), Bytes::new()).await
            {
                return self.context.failed(Operation::Upload, &error);
            }
        }
    }

    /// Goes on after a chain that cannot be deleted, and returns the first error.
    async fn delete_expired(&mut self, catalog: &Catalog, history: HistoryId) -> Result<(), Error> {
        let Context { settings, clock, source, .. } = self.context;
        let retention =
            settings.retention.filter(|kept| !clock.has_leaped(LEAP_PAUSE_MAX.min(*kept)));
        let Some(retention) = retention else { return Ok(()) };
        let written = catalog.chains_of(history).map(Chain::written).max().unwrap_or_default();
        if written != self.newest.0 {
            self.newest = (written, Instant::now());
        }
        // Both clocks have to say that a file is old.
        let now = clock.era().now().min(written.after(self.newest.1.elapsed()));
        let (mut files, mut result) = (0, Ok(()));
        for expired in catalog.expired(history, now, retention) {
            if expired.is_whole() && expired.chain.name == self.stored.chain {
                continue;
            }
            // Each member that runs trims its own chains, since it may be the only one with the permission.
            let is_running = expired.chain.written() > now.before(INTERVAL_MAX);
            if expired.is_whole() || expired.chain.name.member == source.member || !is_running {
                let deleted = expired.delete(&settings.store, &mut |count| files += count).await;
                let deleted =
                    deleted.inspect_err(|error| self.context.failed(Operation::Delete, error));
                result = result.and(deleted);
            }
        }
        if files > 0 {
            tracing::info!(files, "deleted files of the backup that are past their retention");
        }
        result
    }

    fn publish(&mut self, catalog: &Catalog, history: HistoryId, deletion: Option<Error>) {
        let stats = &self.context.stats;
        let skew_ms = stats.skew_ms.load(Relaxed);
        let now = Time(self.context.clock.era().now().0.saturating_sub(skew_ms));
        let window = catalog.window(history, now, Expectation::default());
        let mut problems = Problems::new();
        // The age and the clock have metrics that are always current.
        let lasting =
            window.findings.iter().filter(|finding| matches!(finding.kind(), "gap" | "lost"));
        problems.extend(lasting.map(|finding| (finding.kind(), finding.to_string())));
        let damage = catalog
            .chains_of(history)
            .flat_map(Chain::problems)
            .chain(catalog.check_places().err());
        problems.extend(damage.map(|error| ("damage", error.to_string())));
        problems.extend(catalog.head().err().map(|error| ("fork", error.to_string())));
        problems.extend(deletion.map(|error| ("retention", error.to_string())));
        for (kind, count) in Stats::PROBLEMS.iter().zip(&stats.problems) {
            let mut found = problems.iter().filter(|problem| problem.0 == *kind);
            count.store(found.clone().count() as u64, Relaxed);
            if let Some((_, problem)) =
                found.next().filter(|_| self.problems.iter().all(|known| known.0 != *kind))
            {
                tracing::warn!(
                    kind,
                    problem,
                    "the backup has a problem; `quorate utl backup verify` shows all"
                );
            }
        }
        let oldest = window.unbroken.map_or(0, |(oldest, _)| oldest.time.0.max(0));
        stats.oldest_ms.store(oldest.cast_unsigned(), Relaxed);
        self.problems = problems;
    }
}
