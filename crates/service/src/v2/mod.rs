//! The v2 API's key space (`etcd-api.md`), as ordinary keys of the store.
//!
//! Each file and each directory has a key under a reserved prefix; its revisions are the indexes of v2. A change is one
//! transaction, so all that holds for transactions holds for it: it is replicated, durable, in snapshots and in `HashKV`, also in
//! clusters with etcd. TTLs are leases, and a client that waits is a watcher of the store.

mod access;
mod account_lists;
mod auth;
mod change;
mod error;
pub(crate) mod expiry;
pub(crate) mod history;
mod import;
mod leases;
mod memory;
mod node;
mod operation;
mod path;
mod plan;
mod progress;
mod transact;
mod tree;
mod watcher;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use rpc::api::errors;

use crate::admission::Permit;
use crate::admission::counted::counted;
use crate::audit;
use crate::context::Context;
use crate::recording::count::{Measured, count};
use crate::recording::noted;
use crate::watch::Watches;
use access::Access;
use progress::Progress;
use tree::Tree;

pub use crate::admission::counted::Counted;
pub use access::Scope;
pub use auth::Auth;
pub use error::{Error, ErrorCode};
pub use import::{account_record, node_records};
pub use node::{Action, Event, Node};
pub use operation::{Change, Content, Expected, Operation};
pub use path::Path;
pub use tree::List;
pub use watcher::Watcher;

pub use crate::admission::reserved::{has_lease_prefix, lease_id};
pub use crate::v2_users::Refusal;
pub use crate::v2_users::login::basic_token;

/// What the v2 API keeps on one thread.
#[derive(Debug)]
pub(crate) struct Local {
    watches: Rc<Watches>,
    /// The highest name that this thread has proposed for a node in order.
    last_name: Cell<i64>,
    pub(crate) progress: Rc<Progress>,
}

impl Local {
    pub(crate) fn new(watches: &Rc<Watches>) -> Rc<Self> {
        let watches = Rc::clone(watches);
        Rc::new(Self { watches, last_name: Cell::default(), progress: Rc::default() })
    }
}

/// The v2 API for one admitted request.
#[derive(Debug, Clone)]
pub struct Api {
    context: Rc<Context>,
    local: Rc<Local>,
    permit: Rc<Permit<'static>>,
}

impl Api {
    pub(crate) fn new(context: &Rc<Context>, local: &Rc<Local>, permit: Permit<'static>) -> Self {
        Self { context: Rc::clone(context), local: Rc::clone(local), permit: Rc::new(permit) }
    }

    /// Returns the files and directories.
    pub fn nodes(self, scope: Scope) -> Nodes {
        Nodes {
            context: self.context,
            local: self.local,
            access: Access { permit: self.permit, scope },
        }
    }

    /// Returns what administrators manage.
    pub fn auth(self) -> Auth {
        Auth::new(self.context, self.permit)
    }
}

/// The nodes of the v2 API, for one request.
#[derive(Debug)]
pub struct Nodes {
    context: Rc<Context>,
    local: Rc<Local>,
    access: Access,
}

/// A node that was read.
#[derive(Debug)]
pub struct Found {
    /// The node.
    pub node: Node,
    /// What it contains, if it is a directory.
    pub list: Option<List>,
    /// The store's index.
    pub index: i64,
}

impl Nodes {
    /// Reads a node. The answer may be old unless `is_linearizable` is set.
    pub async fn get(&self, path: &Path, is_linearizable: bool) -> Result<Counted<Found>, Error> {
        self.access.permit.trail.v2_node("v2 get", audit::Access::Read, path.as_str());
        let found = self.read(path, is_linearizable).await;
        self.count(Action::Get, found.is_ok());
        let sent = found
            .as_ref()
            .map(|found| found.value.node.value.as_ref().map_or(0, |value| value.len()));
        self.count_load("v2 get", path, 0, sent.ok());
        found
    }

    async fn read(&self, path: &Path, is_linearizable: bool) -> Result<Counted<Found>, Error> {
        if is_linearizable {
            self.context.read_index().await?;
        }
        let Access { permit, scope } = &self.access;
        let read = async || {
            let tree = Tree::current(&self.context);
            self.access.check(&tree, path, false).await?;
            let node = tree.get(path).await?;
            let list = node.is_directory.then(|| tree.list(permit, path, scope.is_recursive));
            let bytes = node.room_alone();
            Ok((Found { node, list, index: tree.revision }, bytes))
        };
        loop {
            match counted(permit, &read).await {
                // A leader's snapshot has replaced the store, so there is a newer revision.
                Err(error) if error == errors::COMPACTED.into() => {}
                found => return found,
            }
        }
    }

    /// Carries out a change. The nodes of the event are counted only if the response `has_nodes`.
    pub async fn change(&self, change: Change, has_nodes: bool) -> Result<Counted<Event>, Error> {
        let action = change.operation.action();
        let (path, [received, _]) = (change.path.clone(), change.operation.value_lengths());
        let is_recursive = matches!(change.operation, Operation::Delete { is_recursive: true, .. });
        let (method, access) = match change.operation {
            Operation::Delete { .. } | Operation::CompareAndDelete(_) => {
                ("v2 delete", audit::Access::Delete)
            }
            Operation::Append(_) => ("v2 append", audit::Access::Put),
            _ => ("v2 set", audit::Access::Put),
        };
        self.access.permit.trail.v2_node(method, access, path.as_str());
        let changed =
            change::change(&self.context, &self.local, self.access.clone(), change, has_nodes)
                .await;
        self.count(action, changed.is_ok());
        self.count_load("v2 change", &path, received, changed.is_ok().then_some(0));
        if is_recursive && changed.as_ref().is_ok_and(|event| event.value.node.is_directory) {
            noted::destructive(
                &self.context,
                &self.access.permit,
                &format!("deleted the directory {path}"),
            );
        }
        changed
    }

    /// Watches a node, or all nodes below it, too, from an index on; 0 stands for the next one.
    pub async fn watch(self, path: Path, from: i64) -> Result<Watcher, Error> {
        self.access.permit.trail.v2_node("v2 wait", audit::Access::Read, path.as_str());
        self.access.check_watch(&self.context, &path).await?;
        self.count_load("v2 wait", &path, 0, Some(0));
        Watcher::new(&self.context, &self.local.watches, self.access, path, from)
    }

    /// Only values count as bytes: the transport makes the rest. A call that has failed has `sent` none.
    fn count_load(
        &self,
        method: &'static str,
        path: &Path,
        request_bytes: usize,
        sent: Option<usize>,
    ) {
        let permit = &self.access.permit;
        let measured = Measured {
            request_bytes,
            response_bytes: sent.unwrap_or(0),
            is_error: sent.is_none(),
            started: Some(permit.started),
        };
        count(&self.context, permit.caller(), method, measured, || path.as_str().as_bytes());
    }

    fn count(&self, action: Action, is_ok: bool) {
        let requests = &self.context.thread_stats().v2.requests;
        requests[action as usize][usize::from(is_ok)].fetch_add(1, Ordering::Relaxed);
    }
}
