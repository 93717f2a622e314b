//! The chain that is being written: cuts commits into files, and decides when a snapshot is taken.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use machine::Committed;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::clock::Era;
use super::feed::{Buffered, Confirmation, Operation};
use super::lineage::Lineage;
use super::parts::{self, Operations};
use super::snapshot::{self, View};
use super::upload::{Stored, Upload};
use super::{Context, IDLE_INTERVAL, audit};
use crate::format::names::{BatchName, FileName, Kind, Position};
use crate::format::notes::Note;
use crate::format::operation::Stamp;
use crate::format::{self, operation};
use crate::{ChainName, Error, Time};

/// Changes that call for a snapshot, unless the last snapshot was larger. It bounds the work of a restore.
const CHANGES_BYTES_MIN: u64 = 1 << 30;
const CONFIRMATIONS_MAX: usize = 256;
const ROOM_POLL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct OpenChain {
    context: Rc<Context>,
    uploads: UnboundedSender<Upload>,
    stored: Rc<Stored>,
    /// The name that the open batch would get now.
    batch: BatchName,
    /// The full parts of the open batch, compressed.
    parts: Vec<Vec<u8>>,
    /// The rest of it.
    content: Vec<u8>,
    era: Era,
    /// The time of the last commit or snapshot. It never goes back in an era.
    clock: Time,
    /// Confirmations whose commits have not arrived.
    ahead: VecDeque<Confirmation>,
    last_file: Instant,
    /// Whether a commit is later than the confirmed time in the store, so that a restore by time cannot reach it.
    is_unconfirmed: bool,
    snapshots: Snapshots,
    /// Ends with the chain.
    _audit: JoinSet<()>,
}

#[derive(Debug)]
struct Snapshots {
    /// A view that is ahead of the commits that have arrived.
    ahead: Option<View>,
    running: JoinSet<Result<u64, Duration>>,
    due: Instant,
    /// The size of changes since the last one, and the size at which the next is due.
    changes_bytes: u64,
    changes_bytes_max: u64,
}

impl OpenChain {
    /// Begins with the state of `view`.
    pub(super) fn begin(
        context: &Rc<Context>,
        uploads: UnboundedSender<Upload>,
        view: View,
        lineage: Lineage,
    ) -> Self {
        let (cluster, member, era) =
            (context.source.cluster, context.source.member, context.clock.era());
        let started = era.now();
        let name = ChainName::new(started, cluster, member, &context.settings.token);
        let stored = Rc::new(Stored::new(name, lineage));
        let mut tasks = JoinSet::new();
        tasks.spawn_local(audit::run(Rc::clone(context), Rc::clone(&stored)));
        let Position { revision, index } = view.position;
        let batch = BatchName {
            kind: Kind::Changes,
            sequence: 0,
            revision,
            index,
            era: 1,
            time: started,
            is_confirmed: false,
        };
        let mut chain = Self {
            context: Rc::clone(context),
            uploads,
            stored,
            batch,
            parts: Vec::new(),
            content: Vec::new(),
            era,
            clock: started,
            ahead: VecDeque::new(),
            last_file: Instant::now(),
            is_unconfirmed: true,
            snapshots: Snapshots {
                ahead: Some(view),
                running: JoinSet::new(),
                due: Instant::now(),
                changes_bytes: 0,
                changes_bytes_max: u64::MAX,
            },
            _audit: tasks,
        };
        chain.start_snapshot();
        // An empty file says where the chain begins, even if its snapshot never arrives.
        chain.end_batch();
        chain
    }

    pub(super) fn name(&self) -> ChainName {
        self.stored.chain
    }

    pub(super) fn index(&self) -> u64 {
        self.batch.index
    }

    pub(super) fn has_lost_a_file(&self) -> bool {
        self.stored.has_lost_a_file.get()
    }

    /// Adds the next commit. After an error the open batch is lost, and the chain has to end.
    pub(super) async fn add(&mut self, committed: Committed, at: Instant) -> Result<(), Error> {
        if committed.is_long() {
            return self.add_long(committed, at).await;
        }
        let (mut parts, mut content) =
            (std::mem::take(&mut self.parts), std::mem::take(&mut self.content));
        let (index, revision, part_bytes) =
            (committed.index, committed.revision, self.context.part_bytes());
        let stamp = self.stamp(at);
        self.snapshots.changes_bytes += committed.bytes();
        for op in committed.into_ops() {
            if content.len() >= part_bytes {
                parts.push(format::compress(&content));
                content.clear();
            }
            operation::encode(op?, stamp, &mut content)?;
        }
        (self.parts, self.content, self.batch.index, self.batch.revision) =
            (parts, content, index, revision);
        self.take_confirmations();
        // Ending at half of a part leaves room for the last commit, so most batches are one file.
        if !self.parts.is_empty() || self.content.len() >= part_bytes / 2 {
            self.end_batch();
        }
        self.start_snapshot();
        Ok(())
    }

    /// Adds a commit that may not fit into memory, as a batch of its own. Its parts leave one by one.
    async fn add_long(&mut self, committed: Committed, at: Instant) -> Result<(), Error> {
        if !self.content.is_empty() {
            self.end_batch();
        }
        let stamp = self.stamp(at);
        (self.batch.index, self.batch.revision) = (committed.index, committed.revision);
        self.take_confirmations();
        let (mut rest, mut number): (Option<Operations>, _) =
            (Some(Box::new(committed.into_ops())), 0);
        while let Some(operations) = rest {
            self.wait_for_room().await?;
            let reading = parts::read(operations, stamp, self.context.part_bytes());
            let part = reading.await.expect("it is not aborted")?;
            self.snapshots.changes_bytes += part.content_bytes as u64;
            self.upload(number, part.compressed, part.rest.is_none());
            (rest, number) = (part.rest, number + 1);
        }
        self.start_snapshot();
        Ok(())
    }

    /// Waits while files take half of the buffer. The other half is for the commits that follow.
    async fn wait_for_room(&self) -> Result<(), Error> {
        let Context { stats, settings, waiting, .. } = &*self.context;
        while waiting.get() > 0
            && stats.buffered_bytes.load(Relaxed) > settings.buffer_bytes as u64 / 2
        {
            if self.context.is_failing() {
                let text =
                    "a large change does not fit into the buffer while the backup storage fails";
                return Err(Error::Settings(text.to_owned()));
            }
            tokio::time::sleep(ROOM_POLL).await;
        }
        Ok(())
    }

    /// Returns the times of a commit that began `at`.
    fn stamp(&mut self, at: Instant) -> Stamp {
        self.clock = self.clock.max(self.era.time_of(at));
        let after = if self.batch.is_confirmed { self.batch.time } else { Time(0) };
        Stamp { after, time: self.clock }
    }

    /// Takes a confirmation, which counts when the chain has reached its index.
    pub(super) fn confirm(&mut self, confirmation: Confirmation) {
        // The monotonic clock stands still while a machine is suspended, so an earlier instant may be much earlier.
        if confirmation.asked < self.era.began {
            return;
        }
        if self.ahead.len() == CONFIRMATIONS_MAX {
            self.ahead.pop_back();
        }
        self.ahead.push_back(confirmation);
        self.take_confirmations();
    }

    fn take_confirmations(&mut self) {
        let (batch, era) = (&mut self.batch, self.era);
        let reached = self.ahead.iter().filter(|it| it.index <= batch.index);
        if let Some(time) = reached.map(|it| era.time_of(it.asked)).max() {
            batch.time = if batch.is_confirmed { batch.time.max(time) } else { time };
            batch.is_confirmed = true;
        }
        self.ahead.retain(|it| it.index > batch.index);
    }

    /// Goes on by the clock of `era`. No batch has times of two eras.
    pub(super) fn begin_era(&mut self, era: Era) {
        let is_store_idle = self.context.waiting.get() == 0;
        if !self.content.is_empty() || is_store_idle {
            self.end_batch();
        }
        (self.era, self.clock, self.is_unconfirmed) = (era, era.now(), true);
        self.batch = BatchName {
            era: self.batch.era + 1,
            time: self.clock,
            is_confirmed: false,
            ..self.batch
        };
        self.ahead.clear();
        if is_store_idle {
            self.end_batch();
        }
    }

    /// Ends an interval.
    pub(super) fn tick(&mut self, confirmed: Option<Confirmation>) {
        if let Some(confirmation) = confirmed {
            self.confirm(confirmation);
        }
        let is_news = self.is_unconfirmed || self.last_file.elapsed() >= IDLE_INTERVAL;
        // Empty files do not queue up while the store is down.
        if !self.content.is_empty()
            || confirmed.is_some() && is_news && self.context.waiting.get() == 0
        {
            self.end_batch();
        }
        if confirmed.is_some() && self.is_snapshot_due() {
            match View::open(&self.context.source.reader) {
                Ok(view) => self.snapshots.ahead = Some(view),
                Err(error) => self.context.failed(Operation::Snapshot, &error),
            }
            self.start_snapshot();
        }
    }

    /// Ends the chain because the member stops. Waits for a first snapshot, without which the chain is of no use.
    pub(super) async fn finish(mut self) {
        // Also without changes: the last confirmation makes the times since the last file restorable.
        self.end_batch();
        if !self.stored.notes.borrow().iter().any(|note| matches!(note, Note::Window(_))) {
            self.snapshots.running.join_next().await;
        }
    }

    pub(super) fn end_batch(&mut self) {
        let last = format::compress(&std::mem::take(&mut self.content));
        let mut number = 0;
        for compressed in std::mem::take(&mut self.parts) {
            self.upload(number, compressed, false);
            number += 1;
        }
        self.upload(number, last, true);
    }

    /// Queues a part of the open batch. The last one ends the batch.
    fn upload(&mut self, part: u32, compressed: Vec<u8>, is_last: bool) {
        let name = FileName { batch: self.batch, part, is_last };
        let bytes =
            format::seal(&self.stored.chain.path(&name), &self.context.settings.keys, compressed);
        let buffered = Buffered::new(&self.context.stats, bytes.len() as u64);
        self.context.waiting.update(|files| files + 1);
        let stored = Rc::clone(&self.stored);
        let upload = Upload { stored, name, era: self.era, bytes, _buffered: buffered };
        self.uploads.send(upload).expect("uploads end after the chains");
        if is_last {
            self.batch.sequence += 1;
            self.last_file = Instant::now();
            self.is_unconfirmed = !self.batch.is_confirmed || self.clock > self.batch.time;
        }
    }

    fn is_snapshot_due(&mut self) -> bool {
        let snapshots = &mut self.snapshots;
        match snapshots.running.try_join_next().map(|ended| ended.expect("it is not aborted")) {
            Some(Ok(bytes)) => snapshots.changes_bytes_max = bytes.max(CHANGES_BYTES_MIN),
            Some(Err(pause)) => {
                (snapshots.due, snapshots.changes_bytes_max) = (Instant::now() + pause, u64::MAX)
            }
            None => {}
        }
        let is_busy = !snapshots.running.is_empty() || snapshots.ahead.is_some();
        // A view keeps the database from reusing space, so none is opened for a store that is down.
        let is_store_down = self.context.is_failing();
        let is_due = Instant::now() >= snapshots.due
            || snapshots.changes_bytes > snapshots.changes_bytes_max;
        is_due && !is_busy && !is_store_down
    }

    /// Starts the snapshot that waits, if the commits have reached it.
    fn start_snapshot(&mut self) {
        let Some(view) =
            self.snapshots.ahead.take_if(|view| view.snapshot.index() <= self.batch.index)
        else {
            return;
        };
        if view.snapshot.index() < self.batch.index {
            return;
        }
        // Two snapshots must differ in their sequence numbers.
        let is_repeated =
            self.stored.snapshot.get().is_some_and(|last| last.sequence == self.batch.sequence);
        if !self.content.is_empty() || is_repeated {
            self.end_batch();
        }
        self.clock = self.clock.max(self.era.now());
        let name =
            BatchName { kind: Kind::Snapshot, time: self.clock, is_confirmed: false, ..self.batch };
        let (context, stored) = (Rc::clone(&self.context), Rc::clone(&self.stored));
        self.snapshots.running.spawn_local(snapshot::upload(
            context,
            stored,
            name,
            self.era,
            view.snapshot,
        ));
        self.snapshots.due = Instant::now() + self.context.settings.snapshot_interval;
        self.snapshots.changes_bytes = 0;
    }
}
