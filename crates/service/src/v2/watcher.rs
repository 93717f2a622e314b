//! Waits for changes of nodes. A watcher is one watch of the store, so it costs what that does, and events wait in the store's
//! history until they are read.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;

use super::auth::Access;
use super::error::{Error, ErrorCode};
use super::node::{Action, Event, Node, Stored};
use super::path::{Area, DELETION, Path};
use super::tree::Tree;
use crate::api::errors;
use crate::context::Context;
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::watch::{Subscription, subscribe};

/// The changes of a node, or of all nodes in a directory.
#[derive(Debug)]
pub struct Watcher {
    context: Rc<Context>,
    access: Access,
    path: Path,
    subscription: Subscription,
    /// The store's index when the watcher was created.
    pub index: i64,
    /// What has changed, and is not looked at yet. Events have values, so they are made for one revision at a time.
    changes: VecDeque<(EventType, KeyValue)>,
    ready: VecDeque<Event>,
}

impl Watcher {
    /// Watches a node, or with `is_recursive` also all nodes below it, from an index on; 0 stands for the next one.
    pub(super) fn new(
        context: &Rc<Context>,
        access: Access,
        path: Path,
        is_recursive: bool,
        from: i64,
    ) -> Result<Self, Error> {
        let index = context.reader().revision();
        let from = if from == 0 { index + 1 } else { from };
        let compacted = context.reader().compact_revision();
        if from <= compacted {
            let cause =
                format!("the requested history has been cleared [{}/{from}]", compacted + 1);
            return Err(Error { code: ErrorCode::EventIndexCleared, cause, index });
        }
        let (start, end) =
            if is_recursive { Area::Nodes.subtree(&path) } else { Area::Nodes.node_range(&path) };
        let subscription = subscribe(context, start, end, from);
        context.thread_stats().v2.watchers.fetch_add(1, Ordering::Relaxed);
        let (changes, ready) = (VecDeque::new(), VecDeque::new());
        Ok(Self { context: Rc::clone(context), access, path, subscription, index, changes, ready })
    }

    /// Waits for the next event; `None` if the history that it needs is gone. Fails if the user has lost the right to it.
    pub async fn next(&mut self) -> Result<Option<Event>, Error> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                self.access.check_watch(&self.context, &self.path).await?;
                return Ok(Some(event));
            }
            let Some((_, first)) = self.changes.front() else {
                let Some(changes) = self.subscription.next().await else { return Ok(None) };
                self.changes = changes.into();
                continue;
            };
            let index = first.mod_revision;
            let count = self.changes.partition_point(|(_, record)| record.mod_revision == index);
            let changes: Vec<_> = self.changes.drain(..count).collect();
            let events = events(&self.context, &changes).await?;
            self.ready
                .extend(events.into_iter().filter(|event| !self.path.hides(&event.node.path)));
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.context.thread_stats().v2.watchers.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns the events of one revision.
async fn events(
    context: &Rc<Context>,
    changes: &[(EventType, KeyValue)],
) -> Result<Vec<Event>, Error> {
    let Some((_, first)) = changes.first() else { return Ok(Vec::new()) };
    let index = first.mod_revision;
    let before = Tree::at(context, index - 1);
    let mut has_deleted = false;
    for (kind, record) in changes {
        if *kind == EventType::Delete {
            has_deleted = true;
            continue;
        }
        let stored = Stored::decode_from(record)?;
        let action = stored.action();
        if stored.is_refresh {
            return Ok(Vec::new());
        }
        // Directories that were made for a node below them are no event.
        if action != Action::Get {
            let mut node = Node::decode(record)?;
            node.modified_index = index;
            let previous = match before.find(&node.path).await {
                // A compaction has overtaken the event, which is sent without it.
                Err(status) if status == errors::COMPACTED => None,
                found => found?,
            };
            return Ok(vec![Event { action, node, previous, time: stored.time() }]);
        }
    }
    if !has_deleted {
        return Ok(Vec::new());
    }
    let deletion =
        Tree::at(context, index).range(Bytes::from_static(DELETION), Bytes::new(), 1).await?;
    let deletion = deletion.first().filter(|record| record.mod_revision == index);
    let (action, paths) = if let Some(record) = deletion {
        let stored = Stored::decode_from(record)?;
        (stored.action(), vec![Path::from_stored(&stored.value)])
    } else {
        #[cfg(feature = "planted-faults")]
        if is_planted(Planted::SilentExpiry) {
            return Ok(Vec::new());
        }
        // The lease of a file has ended.
        let paths = changes.iter().filter_map(|(_, record)| Area::Nodes.path_of(&record.key));
        (Action::Expire, paths.map(|(path, _)| path).collect())
    };
    let mut events = Vec::new();
    for path in paths {
        if let Some(previous) = before.find(&path).await? {
            let node = previous.deleted_at(index);
            events.push(Event { action, node, previous: Some(previous), time: None });
        }
    }
    Ok(events)
}
