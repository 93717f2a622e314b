//! Waits for changes of nodes. A watcher is one watch of the store, so it costs what that does, and events wait in the store's
//! history until they are read.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use machine::Pin;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use rpc::api::errors;
use rpc::api::status::Status;
use rpc::future::unless;

use super::access::Access;
use super::error::{Error, ErrorCode};
use super::node::{Action, Event, Node, Stored};
use super::path::{Area, DELETION, Path};
use super::tree::Tree;
use crate::admission::counted::{Counted, counted};
use crate::context::Context;
use crate::watch::{Subscription, Watches, subscribe};

#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};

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
    ready: VecDeque<Pending>,
    /// Keeps the previous nodes of these changes, and of those in the queue of the subscription.
    pin: Option<Pin>,
}

/// An event whose previous node is not read yet.
#[derive(Debug)]
struct Pending {
    action: Action,
    index: i64,
    path: Path,
    /// The node afterwards, and when it was written; `None` if it was deleted.
    written: Option<(Node, Option<Duration>)>,
}

impl Watcher {
    /// Watches a node, or all nodes below it, too, from an index on; 0 stands for the next one.
    pub(super) fn new(
        context: &Rc<Context>,
        watches: &Rc<Watches>,
        access: Access,
        path: Path,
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
        let (start, end) = if access.scope.is_recursive {
            Area::Nodes.subtree(&path)
        } else {
            Area::Nodes.node_range(&path)
        };
        let subscription = subscribe(watches, start, end, from);
        subscription.assign(access.permit.client());
        context.thread_stats().v2.watchers.fetch_add(1, Ordering::Relaxed);
        let (changes, ready) = (VecDeque::new(), VecDeque::new());
        Ok(Self {
            context: Rc::clone(context),
            access,
            path,
            subscription,
            index,
            changes,
            ready,
            pin: None,
        })
    }

    /// Waits for the next event; `None` if the history that it needs is gone. Fails when the user loses the right to it.
    pub async fn next(&mut self) -> Result<Option<Counted<Event>>, Error> {
        loop {
            // Boxed: thousands of clients wait at the same time.
            if let Some(event) = Box::pin(self.take()).await? {
                return Ok(Some(event));
            }
            let context = Rc::clone(&self.context);
            match unless(self.next_changes(), context.credentials.changed.next()).await {
                Ok(Some(changes)) => self.changes = changes.into(),
                Ok(None) => return Ok(None),
                Err(()) => Box::pin(self.access.check_watch(&self.context, &self.path)).await?,
            }
        }
    }

    /// Waits for changes, and moves the pin to the first one. An idle watcher pins nothing.
    async fn next_changes(&mut self) -> Option<Vec<(EventType, KeyValue)>> {
        let mut next = pin!(self.subscription.next());
        let changes = poll_fn(|task| {
            let polled = next.as_mut().poll(task);
            if polled.is_pending() {
                self.pin = None;
            }
            polled
        })
        .await?;
        let reader = self.context.reader();
        self.pin = changes.first().map(|(_, first)| reader.pin(first.mod_revision - 1));
        Some(changes)
    }

    /// Returns the next event among the changes that have arrived.
    async fn take(&mut self) -> Result<Option<Counted<Event>>, Error> {
        loop {
            while let Some(pending) = self.ready.pop_front() {
                self.access.check_watch(&self.context, &self.path).await?;
                let read = counted(&self.access.permit, async || {
                    let event = pending.event(&self.context).await?;
                    let bytes = event.as_ref().map_or(0, Event::room);
                    Ok::<_, Status>((event, bytes))
                });
                if let Counted { value: Some(event), held } = read.await? {
                    return Ok(Some(Counted { value: event, held }));
                }
            }
            let Some((_, first)) = self.changes.front() else { return Ok(None) };
            let index = first.mod_revision;
            let count = self.changes.partition_point(|(_, record)| record.mod_revision == index);
            let changes: Vec<_> = self.changes.drain(..count).collect();
            let pending = events(&self.context, &changes).await?;
            self.ready.extend(pending.into_iter().filter(|event| !self.path.hides(&event.path)));
        }
    }
}

impl Pending {
    /// Reads the previous node. Returns `None` for a deletion of what was no node.
    async fn event(&self, context: &Rc<Context>) -> Result<Option<Event>, Status> {
        let action = self.action;
        let previous = Tree::at(context, self.index - 1).find(&self.path).await;
        let Some((node, time)) = self.written.clone() else {
            return Ok(previous?.map(|previous| {
                let node = previous.deleted_at(self.index);
                Event { action, node, previous: Some(previous), time: None }
            }));
        };
        let previous = match previous {
            // The pin has expired, so the event is sent without the node.
            Err(status) if status == errors::COMPACTED => None,
            found => found?,
        };
        Ok(Some(Event { action, node, previous, time }))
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
) -> Result<Vec<Pending>, Error> {
    let Some((_, first)) = changes.first() else { return Ok(Vec::new()) };
    let index = first.mod_revision;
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
            let path = node.path.clone();
            return Ok(vec![Pending { action, index, path, written: Some((node, stored.time())) }]);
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
    Ok(paths.into_iter().map(|path| Pending { action, index, path, written: None }).collect())
}
