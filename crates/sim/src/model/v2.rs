//! The tree of etcd 2, independent of the real code: nested maps.
//!
//! It gets the changes in the order in which they took effect, and knows nothing of keys, transactions and leases.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use service::v2::{Action, Change, Content, ErrorCode, Event, Expected, Node, Operation, Path};

/// Why a request is refused: the error, and what it is about.
pub type Refusal = (ErrorCode, String);

/// All nodes at one index.
#[derive(Debug, Clone, Default)]
pub struct Tree {
    root: Entry,
}

#[derive(Debug, Clone, Default)]
struct Entry {
    /// `None` for a directory.
    value: Option<Bytes>,
    /// What a directory contains.
    nodes: BTreeMap<String, Self>,
    created: i64,
    modified: i64,
    ttl: Option<Ttl>,
}

/// How long a node lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ttl {
    /// When a client has asked for it.
    pub since: Duration,
    /// The time from then on.
    pub seconds: u64,
}

/// What clients learn of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Effect {
    /// The answer to the client that has asked for it. Calendars of members are wrong, so that all expirations are zero here.
    pub event: Event,
    /// The nodes that it has deleted, each after its directory.
    pub deleted: Vec<Node>,
    /// Whether only the TTL has changed, of which no client is notified.
    pub is_refresh: bool,
}

impl Tree {
    /// Carries out a change as of `index`. `name` is that of a new node in order, and `since` the time of the request.
    pub fn change(
        &mut self,
        change: &Change,
        name: &str,
        index: i64,
        since: Duration,
    ) -> Result<Effect, Refusal> {
        let Change { path, operation, ttl } = change;
        let ttl = ttl.map(|seconds| Ttl { since, seconds });
        let spares_root =
            matches!(operation, Operation::Append(_) | Operation::CompareAndDelete(_));
        if path.is_root() && !spares_root {
            return Err((ErrorCode::RootReadOnly, "/".to_owned()));
        }
        let found = self.find(path).cloned();
        let is_directory = found.as_ref().is_ok_and(Entry::is_directory);
        let refused = |code| Err((code, path.as_str().to_owned()));
        let (action, entry) = match operation {
            Operation::Set(_) if is_directory => return refused(ErrorCode::NotAFile),
            Operation::Set(content) => (Action::Set, Entry::new(content, index, ttl)),
            Operation::Create(_) if found.is_ok() => return refused(ErrorCode::KeyExists),
            Operation::Create(content) => (Action::Create, Entry::new(content, index, ttl)),
            Operation::Append(_) if found.is_ok() && !is_directory => {
                return refused(ErrorCode::NotADirectory);
            }
            Operation::Append(content) => {
                let entry = Entry::new(content, index, ttl);
                return self.write(&path.join(name), Action::Create, entry, index);
            }
            Operation::Update(value) if is_directory && !value.is_empty() => {
                return refused(ErrorCode::NotAFile);
            }
            Operation::Update(value) => (Action::Update, found?.with(value, index, ttl)),
            Operation::Refresh { expected, is_update } => {
                return self.refresh(path, (expected, *is_update), index, ttl);
            }
            Operation::CompareAndSwap(expected, value) => {
                let former = found?.compared(path, expected)?;
                (Action::CompareAndSwap, former.with(value, index, ttl))
            }
            Operation::Delete { is_directory: allows_directory, is_recursive } => {
                let former = found?;
                if is_directory && !allows_directory && !is_recursive {
                    return refused(ErrorCode::NotAFile);
                }
                if !former.nodes.is_empty() && !is_recursive {
                    return refused(ErrorCode::DirectoryNotEmpty);
                }
                return self.delete(path, Action::Delete, index);
            }
            Operation::CompareAndDelete(expected) => {
                found?.compared(path, expected)?;
                return self.delete(path, Action::CompareAndDelete, index);
            }
        };
        self.write(path, action, entry, index)
    }

    fn refresh(
        &mut self,
        path: &Path,
        (expected, is_update): (&Expected, bool),
        index: i64,
        ttl: Option<Ttl>,
    ) -> Result<Effect, Refusal> {
        let former = self.find(path)?.clone();
        let value = former.value.clone().unwrap_or_default();
        let compares = *expected != Expected::default();
        let (action, former) = match (compares, is_update) {
            (true, _) => (Action::CompareAndSwap, former.compared(path, expected)?),
            (false, true) => (Action::Update, former),
            // A file that is set is a new one.
            (false, false) => {
                (Action::Set, Entry { created: index, ..former.compared(path, expected)? })
            }
        };
        let mut effect = self.write(path, action, former.with(&value, index, ttl), index)?;
        effect.is_refresh = true;
        Ok(effect)
    }

    /// Writes a node, and the directories that it needs.
    fn write(
        &mut self,
        path: &Path,
        action: Action,
        entry: Entry,
        index: i64,
    ) -> Result<Effect, Refusal> {
        let previous = self.find(path).ok().map(|former| former.node(path));
        let node = Node { modified_index: index, ..entry.node(path) };
        let (directory, name) = path.as_str().rsplit_once('/').unwrap_or_default();
        let mut at = Path::default();
        let mut nodes = &mut self.root.nodes;
        for name in names(directory) {
            at = at.join(name);
            let below = nodes
                .entry(name.to_owned())
                .or_insert_with(|| Entry::new(&Content::Directory, index, None));
            if !below.is_directory() {
                return Err((ErrorCode::NotADirectory, at.as_str().to_owned()));
            }
            nodes = &mut below.nodes;
        }
        nodes.insert(name.to_owned(), entry);
        let event = Event { action, node, previous, time: None };
        Ok(Effect { event, deleted: Vec::new(), is_refresh: false })
    }

    /// Deletes a node with all below it.
    pub fn delete(&mut self, path: &Path, action: Action, index: i64) -> Result<Effect, Refusal> {
        let former = self.find(path)?;
        let mut deleted = vec![former.node(path)];
        former.list(path, usize::MAX, true, &mut deleted);
        let (directory, name) = path.as_str().rsplit_once('/').unwrap_or_default();
        let nodes = names(directory).try_fold(&mut self.root.nodes, |nodes, name| {
            nodes.get_mut(name).map(|entry| &mut entry.nodes)
        });
        nodes.and_then(|nodes| nodes.remove(name));
        let event = deletion(&deleted[0], action, index);
        Ok(Effect { event, deleted, is_refresh: false })
    }

    /// Returns a node, and what a directory lists: one level, or all.
    pub fn get(&self, path: &Path, is_recursive: bool) -> Result<Vec<Node>, Refusal> {
        let found = self.find(path)?;
        let mut nodes = vec![found.node(path)];
        found.list(path, if is_recursive { usize::MAX } else { 1 }, false, &mut nodes);
        Ok(nodes)
    }

    /// Returns all nodes but the root, each after its directory.
    pub fn all(&self) -> Vec<Node> {
        let mut nodes = Vec::new();
        self.root.list(&Path::default(), usize::MAX, true, &mut nodes);
        nodes
    }

    /// Returns the TTL of a node that has one.
    pub fn ttl(&self, path: &Path) -> Option<Ttl> {
        self.find(path).ok()?.ttl
    }

    fn find(&self, path: &Path) -> Result<&Entry, Refusal> {
        let mut at = Path::default();
        let mut found = &self.root;
        for name in names(path.as_str()) {
            if !found.is_directory() {
                return Err((ErrorCode::NotADirectory, at.as_str().to_owned()));
            }
            at = at.join(name);
            let missing = || (ErrorCode::KeyNotFound, at.as_str().to_owned());
            found = found.nodes.get(name).ok_or_else(missing)?;
        }
        Ok(found)
    }
}

impl Entry {
    fn new(content: &Content, index: i64, ttl: Option<Ttl>) -> Self {
        let value = match content {
            Content::File(value) => Some(value.clone()),
            Content::Directory => None,
        };
        Self { value, nodes: BTreeMap::new(), created: index, modified: index, ttl }
    }

    fn is_directory(&self) -> bool {
        self.value.is_none()
    }

    /// Changes a file, or the TTL of a directory, which keeps its index.
    fn with(mut self, value: &Bytes, index: i64, ttl: Option<Ttl>) -> Self {
        if !self.is_directory() {
            self.value = Some(value.clone());
            self.modified = index;
        }
        Self { ttl, ..self }
    }

    /// Returns the entry if it is the expected file.
    fn compared(self, path: &Path, expected: &Expected) -> Result<Self, Refusal> {
        let Some(value) = &self.value else {
            return Err((ErrorCode::NotAFile, path.as_str().to_owned()));
        };
        let mut differences = Vec::new();
        if let Some(expected) = expected.value.as_ref().filter(|expected| *expected != value) {
            let [expected, value] = [expected, value].map(|text| String::from_utf8_lossy(text));
            differences.push(format!("[{expected} != {value}]"));
        }
        if expected.index != 0 && expected.index != self.modified {
            differences.push(format!("[{} != {}]", expected.index, self.modified));
        }
        if differences.is_empty() {
            return Ok(self);
        }
        Err((ErrorCode::CompareFailed, differences.join(" ")))
    }

    fn node(&self, path: &Path) -> Node {
        Node {
            path: path.clone(),
            value: self.value.clone(),
            is_directory: self.is_directory(),
            expiration: self.ttl.map(|_| Duration::ZERO),
            modified_index: self.modified,
            created_index: self.created,
        }
    }

    /// Adds the nodes below `path` down to a number of levels.
    fn list(&self, path: &Path, levels: usize, shows_hidden: bool, nodes: &mut Vec<Node>) {
        for (name, entry) in &self.nodes {
            if levels == 0 || (name.starts_with('_') && !shows_hidden) {
                continue;
            }
            let path = path.join(name);
            nodes.push(entry.node(&path));
            entry.list(&path, levels - 1, shows_hidden, nodes);
        }
    }
}

impl Effect {
    /// Returns whether it ends a wait for changes of `path`, or with `is_recursive` also of all below it.
    pub fn concerns(&self, path: &Path, is_recursive: bool) -> bool {
        let node = &self.event.node.path;
        let levels = names(path.as_str()).count();
        let is_hidden = path.contains(node)
            && names(node.as_str()).skip(levels).any(|name| name.starts_with('_'));
        let mut paths = self.deleted.iter().map(|deleted| &deleted.path).chain([node]);
        !self.is_refresh
            && !is_hidden
            && paths.any(|changed| changed == path || (is_recursive && path.contains(changed)))
    }

    /// Returns what clients that wait learn of a deletion without a record: a store without space does not take one, and each
    /// node seems to have expired by itself.
    pub fn unrecorded(self) -> Vec<Self> {
        let index = self.event.node.modified_index;
        let expired = |node: Node| Self {
            event: deletion(&node, Action::Expire, index),
            deleted: vec![node],
            is_refresh: false,
        };
        self.deleted.into_iter().map(expired).collect()
    }
}

fn deletion(former: &Node, action: Action, index: i64) -> Event {
    let node = Node { value: None, expiration: None, modified_index: index, ..former.clone() };
    Event { action, node, previous: Some(former.clone()), time: None }
}

fn names(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(text: &str) -> Path {
        Path::new(text).expect("a valid path")
    }

    fn file(value: &'static str) -> Content {
        Content::File(value.into())
    }

    fn apply(
        tree: &mut Tree,
        at: &str,
        operation: Operation,
        index: i64,
    ) -> Result<Effect, Refusal> {
        let change = Change { path: path(at), operation, ttl: None };
        tree.change(&change, "7", index, Duration::ZERO)
    }

    #[test]
    fn a_deleted_directory_ends_the_waits_below_it() {
        let mut tree = Tree::default();
        apply(&mut tree, "/a/b/c", Operation::Set(file("v")), 2).expect("a new file");
        let hidden =
            apply(&mut tree, "/a/_h", Operation::Create(file("v")), 3).expect("a new file");
        assert!(!hidden.concerns(&path("/a"), true) && hidden.concerns(&path("/a/_h"), false));
        let names: Vec<String> = tree.all().iter().map(|node| node.path.to_string()).collect();
        assert_eq!(names, ["/a", "/a/_h", "/a/b", "/a/b/c"]);
        let delete = Operation::Delete { is_directory: true, is_recursive: true };
        let deleted = apply(&mut tree, "/a", delete, 4).expect("a deletion");
        assert!(deleted.concerns(&path("/a/b/c"), false) && !deleted.concerns(&path("/"), false));
        assert!(!deleted.concerns(&path("/a/x"), true) && tree.all().is_empty());
    }

    #[test]
    fn refusals_name_what_is_in_the_way() {
        let mut tree = Tree::default();
        apply(&mut tree, "/a", Operation::Append(file("v")), 2).expect("a new file");
        let mut refusal = |at, operation| apply(&mut tree, at, operation, 3).expect_err(at);
        let expected = Expected { value: Some("x".into()), index: 9 };
        for (at, operation, code, cause) in [
            ("/", Operation::Set(file("v")), ErrorCode::RootReadOnly, "/"),
            ("/a/7/x", Operation::Set(file("v")), ErrorCode::NotADirectory, "/a/7"),
            ("/a/x/y", Operation::Update("v".into()), ErrorCode::KeyNotFound, "/a/x"),
            ("/a/7", Operation::Create(file("v")), ErrorCode::KeyExists, "/a/7"),
            (
                "/a/7",
                Operation::CompareAndDelete(expected),
                ErrorCode::CompareFailed,
                "[x != v] [9 != 2]",
            ),
        ] {
            assert_eq!(refusal(at, operation), (code, cause.to_owned()), "{at}");
        }
    }
}
