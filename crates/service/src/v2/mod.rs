//! The v2 API's key space (`docs/reference/v2-api.md`), as ordinary keys of the store.
//!
//! Each file and each directory has a key under a reserved prefix; its revisions are the indexes of v2. A change is one
//! transaction, so all that holds for transactions holds for it: it is replicated, durable, in snapshots and in `HashKV`, also in
//! clusters with etcd. TTLs are leases, and a client that waits is a watcher of the store.

mod auth;
mod change;
mod error;
pub(crate) mod expiry;
mod import;
mod leases;
mod node;
mod operation;
mod path;
mod plan;
mod progress;
mod tree;
mod watcher;

use std::rc::Rc;
use std::sync::atomic::Ordering;

pub use auth::{Access, Auth, Credentials, Refusal};
pub use error::{Error, ErrorCode};
pub use import::{account_record, node_records};
pub use node::{Action, Event, Node};
pub use operation::{Change, Content, Expected, Operation};
pub use path::Path;
pub(crate) use progress::Progress;
pub use tree::List;
pub use watcher::Watcher;

use crate::api::errors;
use crate::context::Context;
use tree::Tree;

/// The nodes of the v2 API, for one request.
#[derive(Debug, Clone)]
pub struct Nodes {
    context: Rc<Context>,
    access: Access,
}

impl Nodes {
    pub(crate) fn new(context: &Rc<Context>, access: Access) -> Self {
        Self { context: Rc::clone(context), access }
    }

    /// Returns a node, what a directory contains, and the store's index. The answer may be old unless `is_linearizable` is set.
    pub async fn get(
        &self,
        path: &Path,
        is_recursive: bool,
        is_linearizable: bool,
    ) -> Result<(Node, Option<List>, i64), Error> {
        let found = self.read(path, is_recursive, is_linearizable).await;
        self.count(Action::Get, found.is_ok());
        found
    }

    async fn read(
        &self,
        path: &Path,
        is_recursive: bool,
        is_linearizable: bool,
    ) -> Result<(Node, Option<List>, i64), Error> {
        if is_linearizable {
            self.context.read_index().await?;
        }
        loop {
            let tree = Tree::current(&self.context);
            match self.read_at(&tree, path, is_recursive).await {
                // A compaction has overtaken the revision, so there is a newer one.
                Err(error) if error == errors::COMPACTED.into() => {}
                found => return found.map(|(node, list)| (node, list, tree.revision)),
            }
        }
    }

    async fn read_at(
        &self,
        tree: &Tree,
        path: &Path,
        is_recursive: bool,
    ) -> Result<(Node, Option<List>), Error> {
        self.access.check(tree, path, false).await?;
        let node = tree.get(path).await?;
        let list = node.is_directory.then(|| tree.list(path, is_recursive)).transpose()?;
        Ok((node, list))
    }

    /// Carries out a change.
    pub async fn change(&self, change: &Change) -> Result<Event, Error> {
        let changed = change::change(&self.context, &self.access, change).await;
        self.count(change.operation.action(), changed.is_ok());
        changed
    }

    /// Watches a node, or with `is_recursive` also all nodes below it, from an index on; 0 stands for the next one.
    pub async fn watch(&self, path: Path, is_recursive: bool, from: i64) -> Result<Watcher, Error> {
        self.access.check_watch(&self.context, &path).await?;
        Watcher::new(&self.context, self.access.clone(), path, is_recursive, from)
    }

    fn count(&self, action: Action, is_ok: bool) {
        let requests = &self.context.thread_stats().v2.requests;
        requests[action as usize][usize::from(is_ok)].fetch_add(1, Ordering::Relaxed);
    }
}
