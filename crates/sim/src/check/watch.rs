//! Checks watches: events are ordered, unique, atomic, reliable and resumable, with the right
//! previous records, and progress is never reported early.

use bytes::Bytes;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

use super::{Violation, check, check_equal};
use crate::model::{Change, Model, selects};

/// A watcher as its client knows it.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "the flags of a request")]
pub struct Watched {
    key: Bytes,
    range_end: Bytes,
    prev_kv: bool,
    no_put: bool,
    no_delete: bool,
    /// The first revision whose events were not received; 0 for "from now on", until the member
    /// reports that revision.
    next: i64,
    is_created: bool,
}

/// The state of a watcher after an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// It continues.
    Watching,
    /// It was canceled, because what it needs is compacted.
    Compacted(i64),
    /// It was canceled by its client.
    Canceled,
}

impl Watched {
    /// Makes the watcher of `request`.
    pub fn new(request: &WatchCreateRequest) -> Self {
        let filters = |filter: FilterType| request.filters.contains(&(filter as i32));
        Self {
            key: request.key.clone(),
            range_end: request.range_end.clone(),
            prev_kv: request.prev_kv,
            no_put: filters(FilterType::Noput),
            no_delete: filters(FilterType::Nodelete),
            next: request.start_revision,
            is_created: false,
        }
    }

    /// Returns whether the member has confirmed its creation.
    pub fn is_created(&self) -> bool {
        self.is_created
    }

    /// Returns a request that continues where this watcher has stopped.
    pub fn resume(&self) -> WatchCreateRequest {
        let mut filters = Vec::new();
        if self.no_put {
            filters.push(FilterType::Noput as i32);
        }
        if self.no_delete {
            filters.push(FilterType::Nodelete as i32);
        }
        WatchCreateRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            start_revision: self.next,
            prev_kv: self.prev_kv,
            filters,
            ..Default::default()
        }
    }

    /// Checks a response.
    pub fn receive(&mut self, response: &WatchResponse, model: &Model) -> Result<Fate, Violation> {
        let stand = model.stand();
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if response.created {
            let reason = &response.cancel_reason;
            check(!response.canceled, || format!("a watcher is refused: {reason}"))?;
            check(!self.is_created, || "a watcher is created twice".to_owned())?;
            self.is_created = true;
            if self.next == 0 {
                self.next = revision + 1;
            }
            return Ok(Fate::Watching);
        }
        if response.canceled {
            let compacted = response.compact_revision;
            if compacted == 0 {
                return Ok(Fate::Canceled);
            }
            check(self.next < compacted && compacted <= stand.compacted, || {
                let next = self.next;
                format!("a watcher at {next} is canceled for {compacted} at {stand:?}")
            })?;
            return Ok(Fate::Compacted(compacted));
        }
        if response.events.is_empty() {
            check(revision <= stand.revision, || format!("progress to {revision} at {stand:?}"))?;
            self.progress(revision, model)?;
            return Ok(Fate::Watching);
        }
        check(self.is_created, || "events come before the watcher is created".to_owned())?;
        self.events(&response.events, model)?;
        check(revision >= self.next - 1, || {
            format!("events to {} under revision {revision}", self.next - 1)
        })?;
        Ok(Fate::Watching)
    }

    /// Returns whether it has not got all revisions up to `revision`.
    pub fn is_behind(&self, revision: i64) -> bool {
        self.next <= revision
    }

    /// Checks that all events up to `until` were received.
    pub fn progress(&mut self, until: i64, model: &Model) -> Result<(), Violation> {
        let from = self.next.max(1);
        let missed = model
            .changes_from(from)
            .iter()
            .take_while(|change| change.main <= until)
            .find(|change| self.wants(change));
        if let Some(missed) = missed {
            return Err(Violation(format!("a watcher from {from} on was not told {missed:?}")));
        }
        if self.is_created {
            self.next = self.next.max(until + 1);
        }
        Ok(())
    }

    fn wants(&self, change: &Change) -> bool {
        let is_filtered = if change.is_delete { self.no_delete } else { self.no_put };
        !is_filtered && selects(&self.key, &self.range_end, &change.kv.key)
    }

    /// Checks events: they must be the next ones, and whole revisions.
    fn events(&mut self, events: &[Event], model: &Model) -> Result<(), Violation> {
        let next = self.next;
        let mut wanted =
            model.changes_from(next).iter().filter(|change| self.wants(change)).peekable();
        let mut last = 0;
        for event in events {
            let Some(change) = wanted.next() else {
                return Err(Violation(format!(
                    "a watcher from {next} on is told {event:?} beyond all"
                )));
            };
            self.event(event, change, model)?;
            last = change.main;
        }
        check(wanted.peek().is_none_or(|change| change.main > last), || {
            format!("revision {last} is told in part")
        })?;
        self.next = last + 1;
        Ok(())
    }

    fn event(&self, event: &Event, change: &Change, model: &Model) -> Result<(), Violation> {
        let is_delete = event.r#type() == EventType::Delete;
        let expected = if change.is_delete {
            KeyValue {
                key: change.kv.key.clone(),
                mod_revision: change.main,
                ..KeyValue::default()
            }
        } else {
            change.kv.clone()
        };
        let what = format!("the next event of a watcher at {}", self.next);
        check_equal(&what, &(is_delete, &event.kv), &(change.is_delete, &Some(expected)))?;
        let may_be_gone = change.main - 1 < model.stand().compacted;
        let expected = change.before.clone().filter(|_| self.prev_kv);
        if event.prev_kv.is_none() && may_be_gone {
            return Ok(());
        }
        check_equal(
            format!("the previous record of {:?}", change.kv.key),
            &event.prev_kv,
            &expected,
        )
    }
}
