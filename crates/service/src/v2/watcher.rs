//! Waits for changes of nodes. A watcher is one watch of the store, so it costs what that does, and events wait in the store's
//! history until they are read.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use machine::watch::Delivered;

use super::auth::Access;
use super::error::{Error, ErrorCode};
use super::node::{Action, Event, Node, Stored};
use super::path::{Area, DELETION, Path};
use super::tree::Tree;
use crate::api::errors;
use crate::context::Context;
#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};
use crate::recipes::record_of;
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
    changes: std::vec::IntoIter<Delivered>,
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
        let (start, end) = if is_recursive {
            Area::Nodes.subtree(&path)
        } else {
            let directory = Area::Nodes.directory_key(&path);
            (Area::Nodes.key(&path), [&directory[..], b"\0"].concat().into())
        };
        let subscription = subscribe(context, start, end, from);
        context.thread_stats().v2.watchers.fetch_add(1, Ordering::Relaxed);
        let (changes, ready) = (Vec::new().into_iter(), VecDeque::new());
        Ok(Self { context: Rc::clone(context), access, path, subscription, index, changes, ready })
    }

    /// Waits for the next event; `None` if the history that it needs is gone. Fails if the user has lost the right to it.
    pub async fn next(&mut self) -> Result<Option<Event>, Error> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                self.access.check_watch(&self.context, &self.path).await?;
                return Ok(Some(event));
            }
            let changes = self.changes.as_slice();
            let Some(first) = changes.first() else {
                let Some(changes) = self.subscription.next_encoded().await else { return Ok(None) };
                self.changes = changes.into_iter();
                continue;
            };
            // The deletion of a directory has a change for each node in it; few of them are decoded.
            let index_of = |change: &Delivered| record_of(&change.record).map(|kv| kv.mod_revision);
            let index = index_of(first)?;
            let count = changes.partition_point(|change| index_of(change) == Ok(index));
            let events = events(&self.context, index, &changes[..count]).await?;
            if count == changes.len() {
                // Frees their memory.
                self.changes = Vec::new().into_iter();
            } else {
                self.changes.nth(count - 1);
            }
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
    index: i64,
    changes: &[Delivered],
) -> Result<Vec<Event>, Error> {
    let before = Tree::at(context, index - 1);
    for change in changes.iter().filter(|change| !change.is_delete) {
        let record = &record_of(&change.record)?;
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
            return Ok(vec![Event { action, node, previous }]);
        }
    }
    if !changes.iter().any(|change| change.is_delete) {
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
        let mut paths = Vec::new();
        for change in changes {
            let key = record_of(&change.record)?.key;
            paths.extend(Area::Nodes.path_of(&key).map(|(path, _)| path));
        }
        (Action::Expire, paths)
    };
    let mut events = Vec::new();
    for path in paths {
        if let Some(previous) = before.find(&path).await? {
            let node = previous.deleted_at(index);
            events.push(Event { action, node, previous: Some(previous) });
        }
    }
    Ok(events)
}
