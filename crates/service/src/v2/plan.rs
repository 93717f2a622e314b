//! The transaction for each operation: what it compares, and what it writes.

use std::cell::Cell;

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::{Compare, RequestOp, compare};
use proto::mvccpb::KeyValue;
use rpc::api::errors::not_of_v2;
use rpc::api::status::Status;

use super::error::{Error, ErrorCode};
use super::node::{Action, Node, Stored, missing_directory};
use super::operation::{Change, Content, Expected, Operation};
use super::path::{Area, DELETION, LAST_NAME, Path};
use super::tree::{Tree, below};
use crate::requests::{compare_revision, delete, put};

#[cfg(feature = "planted-faults")]
use crate::fault_injection::{Planted, is_planted};

/// The transaction for a change.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) action: Action,
    pub(super) compare: Vec<Compare>,
    pub(super) ops: Vec<RequestOp>,
    /// The node that is written; `None` if it is deleted.
    pub(super) written: Option<Written>,
}

#[derive(Debug)]
pub(super) struct Written {
    pub(super) path: Path,
    pub(super) is_directory: bool,
    pub(super) stored: Stored,
}

/// Composes the transaction for a change, or says why there is none. `conflicts` is the number of earlier ones that had no effect.
pub(super) async fn compose(
    tree: &Tree,
    change: &Change,
    last_name: &Cell<i64>,
    conflicts: u32,
) -> Result<Plan, Error> {
    let Change { path, operation, .. } = change;
    if path.is_root() && !matches!(operation, Operation::Append(_) | Operation::CompareAndDelete(_))
    {
        return Err(tree.error(ErrorCode::RootReadOnly, "/"));
    }
    match operation {
        Operation::Set(content) => set(tree, path, content).await,
        Operation::Create(content) => match tree.find(path).await? {
            Some(_) => Err(tree.error(ErrorCode::KeyExists, path.as_str())),
            None => create(tree, path, content, Action::Create).await,
        },
        Operation::Append(content) => append(tree, path, content, last_name, conflicts).await,
        Operation::Update(value) => {
            let node = tree.get(path).await?;
            if node.is_directory && !value.is_empty() {
                return Err(tree.error(ErrorCode::NotAFile, path.as_str()));
            }
            Ok(rewrite(node, Action::Update, value.clone()))
        }
        Operation::Refresh { expected, is_update } => {
            refresh(tree, path, expected, *is_update).await
        }
        Operation::CompareAndSwap(expected, value) => {
            let node = file(tree, path, expected).await?;
            Ok(rewrite(node, Action::CompareAndSwap, value.clone()))
        }
        Operation::Delete { is_directory, is_recursive } => {
            let node = tree.get(path).await?;
            if !node.is_directory {
                return Ok(delete_file(&node, Action::Delete));
            }
            if !is_directory && !is_recursive {
                return Err(tree.error(ErrorCode::NotAFile, path.as_str()));
            }
            if !is_recursive && tree.has_nodes(path).await? {
                return Err(tree.error(ErrorCode::DirectoryNotEmpty, path.as_str()));
            }
            let mut plan = delete_directory(path, Action::Delete);
            plan.compare.push(is_there(&Area::Nodes.directory_key(path)));
            if !is_recursive {
                plan.compare.push(is_absent(below(path)));
            }
            Ok(plan)
        }
        Operation::CompareAndDelete(expected) => {
            let node = file(tree, path, expected).await?;
            Ok(delete_file(&node, Action::CompareAndDelete))
        }
    }
}

/// Returns the file at `path`, if it is as expected.
async fn file(tree: &Tree, path: &Path, expected: &Expected) -> Result<Node, Error> {
    let node = tree.get(path).await?;
    if node.is_directory {
        return Err(tree.error(ErrorCode::NotAFile, path.as_str()));
    }
    expected.check(tree, &node)?;
    Ok(node)
}

async fn set(tree: &Tree, path: &Path, content: &Content) -> Result<Plan, Error> {
    let Some(former) = tree.find(path).await? else {
        return create(tree, path, content, Action::Set).await;
    };
    if former.is_directory {
        return Err(tree.error(ErrorCode::NotAFile, path.as_str()));
    }
    let key = Area::Nodes.key(path);
    let mut plan = Plan::new(Action::Set, Written::new(path, content, Action::Set));
    // Whatever the file holds by then: others may write it at the same time.
    plan.compare.push(is_there(&key));
    if *content == Content::Directory {
        plan.ops.push(delete(key, Bytes::new(), true));
    }
    Ok(plan)
}

/// Creates a node that does not exist, and the directories that it needs.
async fn create(
    tree: &Tree,
    path: &Path,
    content: &Content,
    action: Action,
) -> Result<Plan, Error> {
    let mut plan = Plan::new(action, Written::new(path, content, action));
    let first_missing = tree.first_missing(path).await?;
    let top = first_missing.as_ref().unwrap_or(path);
    // Nothing can be below a directory that does not exist. The name that a POST tries may be taken, though.
    if tree.has_nodes(top).await? && tree.find(top).await?.is_none() {
        return Err(missing_directory(top).into());
    }
    plan.compare.push(is_absent(Area::Nodes.subtree(top)));
    if let Some(parent) = top.parent().filter(|parent| !parent.is_root()) {
        plan.compare.push(is_there(&Area::Nodes.directory_key(&parent)));
    }
    if first_missing.is_some() {
        let missing =
            path.directories().filter(|directory| directory == top || top.contains(directory));
        let made = |path| Written::new(&path, &Content::Directory, Action::Get).ops(0);
        plan.ops.extend(missing.flat_map(made));
    }
    #[cfg(feature = "planted-faults")]
    if is_planted(Planted::NodeWithoutDirectory) {
        plan.compare.truncate(1);
    }
    Ok(plan)
}

/// Creates a node with the next name. Like in etcd, that is the node's index, unless others create some at the same time.
async fn append(
    tree: &Tree,
    directory: &Path,
    content: &Content,
    proposed: &Cell<i64>,
    conflicts: u32,
) -> Result<Plan, Error> {
    let key = Bytes::from_static(LAST_NAME);
    let last = tree.range(key.clone(), Bytes::new(), 1).await?.pop();
    let last_number = last.as_ref().map(number_of).transpose()?.unwrap_or(0);
    // What this thread has in the log, but not applied yet, has names, too.
    // A follower sees names later than the leader. It has to skip those that it cannot know yet, or it would always come too late.
    let step = 4_i64.pow(conflicts.min(10));
    let number = (tree.revision.max(last_number) + step).max(proposed.get() + 1);
    let name = format!("{number:020}");
    let mut plan = create(tree, &directory.join(&name), content, Action::Create).await?;
    proposed.set(number);
    let stored = Stored { value: name.into(), ..Stored::default() };
    plan.compare.push(match last {
        Some(_) => is_below(&key, &stored),
        None => is_absent((key.clone(), Bytes::new())),
    });
    plan.ops.push(put(key, &stored, 0, false));
    Ok(plan)
}

fn number_of(last_name: &KeyValue) -> Result<i64, Status> {
    let stored = Stored::decode_from(last_name)?;
    let name = std::str::from_utf8(&stored.value).ok();
    name.and_then(|name| name.parse().ok()).ok_or_else(|| not_of_v2(&last_name.key))
}

/// Writes a node again with its value. What it counts as depends on the parameters, as without a refresh.
async fn refresh(
    tree: &Tree,
    path: &Path,
    expected: &Expected,
    is_update: bool,
) -> Result<Plan, Error> {
    let (node, action) = if *expected != Expected::default() {
        (file(tree, path, expected).await?, Action::CompareAndSwap)
    } else if is_update {
        (tree.get(path).await?, Action::Update)
    } else {
        (file(tree, path, expected).await?, Action::Set)
    };
    let value = node.value.clone().unwrap_or_default();
    let mut plan = rewrite(node, action, value);
    if let Some(Written { stored, .. }) = &mut plan.written {
        stored.is_refresh = true;
        if action == Action::Set {
            // A file that is set is a new one.
            stored.created = 0;
        }
    }
    Ok(plan)
}

/// Writes a node again that must not change before.
fn rewrite(node: Node, action: Action, value: Bytes) -> Plan {
    let Node { path, is_directory, created_index, modified_index, .. } = node;
    // The index of a directory is that of its creation, whatever happens to its TTL.
    let modified = if is_directory { modified_index } else { 0 };
    let stored = Stored {
        value,
        action: action.into(),
        created: created_index,
        modified,
        ..Stored::default()
    };
    let unchanged = if is_directory {
        let key = Area::Nodes.directory_key(&path);
        compare_revision(&key, compare::TargetUnion::CreateRevision(created_index))
    } else {
        compare_revision(&Area::Nodes.key(&path), compare::TargetUnion::ModRevision(modified_index))
    };
    let mut plan = Plan::new(action, Written { path, is_directory, stored });
    plan.compare.push(unchanged);
    plan
}

fn delete_file(node: &Node, action: Action) -> Plan {
    let key = Area::Nodes.key(&node.path);
    let condition = if action == Action::CompareAndDelete {
        compare_revision(&key, compare::TargetUnion::ModRevision(node.modified_index))
    } else {
        is_there(&key)
    };
    let ops = vec![delete(key, Bytes::new(), true), deletion(&node.path, action)];
    Plan { action, compare: vec![condition], ops, written: None }
}

fn delete_directory(path: &Path, action: Action) -> Plan {
    let (start, end) = below(path);
    let mut ops = vec![
        delete(Area::Nodes.directory_key(path), Bytes::new(), true),
        delete(start, end, false),
    ];
    for area in [Area::Timers, Area::Expiring] {
        let (start, end) = area.subtree(path);
        ops.push(delete(start, end, false));
    }
    ops.push(deletion(path, action));
    Plan { action, compare: Vec::new(), ops, written: None }
}

/// Deletes a directory whose timer has ended, unless another member has done it, or a client has renewed the timer.
pub(super) fn expire(path: &Path) -> Plan {
    let mut plan = delete_directory(path, Action::Expire);
    plan.compare.push(is_absent((Area::Timers.key(path), Bytes::new())));
    plan.compare.push(is_there(&Area::Expiring.key(path)));
    plan
}

impl Plan {
    /// Returns about how long its transaction is.
    pub(super) fn bytes(&self) -> usize {
        let written = self.written.iter().map(|it| it.path.as_str().len() + it.stored.value.len());
        self.ops.iter().map(RequestOp::encoded_len).chain(written).sum()
    }

    fn new(action: Action, written: Written) -> Self {
        Self { action, compare: Vec::new(), ops: Vec::new(), written: Some(written) }
    }
}

impl Written {
    fn new(path: &Path, content: &Content, action: Action) -> Self {
        let (is_directory, value) = match content {
            Content::File(value) => (false, value.clone()),
            Content::Directory => (true, Bytes::new()),
        };
        let stored = Stored { value, action: action.into(), ..Stored::default() };
        Self { path: path.clone(), is_directory, stored }
    }

    /// Writes the node. A directory does not end with its lease, but with the transaction that deletes all in it; the timer says
    /// when.
    pub(super) fn ops(&self, lease: i64) -> Vec<RequestOp> {
        let Self { path, is_directory, stored } = self;
        if !is_directory {
            return vec![put(Area::Nodes.key(path), stored, lease, true)];
        }
        let mut ops = vec![put(Area::Nodes.directory_key(path), stored, 0, true)];
        let (timer, expiring) = (Area::Timers.key(path), Area::Expiring.key(path));
        if lease != 0 {
            ops.push(put(timer, &Stored::default(), lease, true));
            ops.push(put(expiring, &Stored::default(), 0, false));
        } else if stored.created != 0 {
            ops.push(delete(timer, Bytes::new(), true));
            ops.push(delete(expiring, Bytes::new(), false));
        }
        ops
    }
}

/// Says what a transaction has deleted, which the deleted keys do not.
fn deletion(path: &Path, action: Action) -> RequestOp {
    let value = path.as_str().to_owned().into();
    let stored = Stored { value, action: action.into(), ..Stored::default() };
    put(Bytes::from_static(DELETION), &stored, 0, false)
}

fn is_there(key: &Bytes) -> Compare {
    let created = compare_revision(key, compare::TargetUnion::CreateRevision(0));
    Compare { result: compare::CompareResult::Greater.into(), ..created }
}

/// Whether a key's value is in order before another one.
fn is_below(key: &Bytes, other: &Stored) -> Compare {
    Compare {
        result: compare::CompareResult::Less.into(),
        target: compare::CompareTarget::Value.into(),
        key: key.clone(),
        target_union: Some(compare::TargetUnion::Value(other.encode_to_vec().into())),
        range_end: Bytes::new(),
    }
}

/// Whether a range has no keys.
fn is_absent((key, range_end): (Bytes, Bytes)) -> Compare {
    Compare { range_end, ..compare_revision(&key, compare::TargetUnion::CreateRevision(0)) }
}
