//! The key space of an etcd 2: what a snapshot holds, and how the requests in the log change it.
//!
//! Indexes have to come out as they were, because later requests compare with them and get their names from them. So a request that etcd
//! has refused must be refused here, and changes of the membership count, too: etcd keeps members in the same key space.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use machine::membership::Member;
use machine::schema;
use prost::Message;
use proto::membershippb::{ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use serde::Deserialize;
use serde_json::json;

/// Above the keys of clients.
pub(super) const KEYS: &str = "/1";
/// Above users and roles.
pub(super) const ACCOUNTS: &str = "/2";
const MEMBERS: &str = "/0/members";
const REMOVED_MEMBERS: &str = "/0/removed_members";
const VERSION: &str = "/0/version";

/// A new node with an earlier expiration is permanent: 2000-01-01, in nanoseconds.
const EXPIRATION_MIN: i64 = 946_684_800_000_000_000;

/// All nodes by path.
#[derive(Debug)]
pub(super) struct Store {
    nodes: BTreeMap<String, Node>,
    expirations: BTreeSet<(i64, String)>,
    /// The index of the last change.
    pub(super) index: u64,
}

/// A file or directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Node {
    /// `None` for a directory.
    pub(super) value: Option<String>,
    pub(super) created: u64,
    pub(super) modified: u64,
    /// In nanoseconds since 1970; 0 for a permanent node.
    pub(super) expiration: i64,
}

/// The content of a snapshot.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Document {
    root: StoredNode,
    current_index: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoredNode {
    created_index: u64,
    modified_index: u64,
    expire_time: String,
    value: String,
    children: Option<BTreeMap<String, Self>>,
}

/// An entry of etcd 3, as far as it concerns this key space.
#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(message, optional, tag = "2")]
    request: Option<Request>,
    #[prost(message, optional, tag = "1300")]
    version: Option<ClusterVersionSetRequest>,
    #[prost(message, optional, tag = "1301")]
    attributes: Option<ClusterMemberAttrSetRequest>,
}

/// A request, which is the whole entry in etcd 2. Texts may be invalid UTF-8.
#[derive(Clone, PartialEq, Message)]
#[expect(clippy::struct_excessive_bools, reason = "they are fields of etcd's message")]
pub(super) struct Request {
    #[prost(bytes = "vec", tag = "2")]
    pub(super) method: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub(super) path: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    pub(super) value: Vec<u8>,
    #[prost(bool, tag = "5")]
    pub(super) is_directory: bool,
    #[prost(bytes = "vec", tag = "6")]
    pub(super) previous_value: Vec<u8>,
    #[prost(uint64, tag = "7")]
    pub(super) previous_index: u64,
    #[prost(bool, optional, tag = "8")]
    pub(super) previous_exists: Option<bool>,
    #[prost(int64, tag = "9")]
    pub(super) expiration: i64,
    /// Never used. Because its type is known, the method of a request of etcd 2 is no valid message for field 2 of an [`Envelope`].
    #[prost(bool, tag = "10")]
    pub(super) waits: bool,
    #[prost(bool, tag = "12")]
    pub(super) is_recursive: bool,
    #[prost(int64, tag = "15")]
    pub(super) time: i64,
    #[prost(bool, tag = "17")]
    pub(super) is_refresh: bool,
}

impl Default for Store {
    fn default() -> Self {
        let directory = Node { value: None, created: 0, modified: 0, expiration: 0 };
        let nodes = ["/0", KEYS].map(|path| (path.to_owned(), directory.clone()));
        Self { nodes: nodes.into(), expirations: BTreeSet::new(), index: 0 }
    }
}

impl Store {
    /// Decodes a snapshot.
    pub(super) fn decode(data: &[u8]) -> Result<Self, Box<dyn std::error::Error>> {
        let Document { root, current_index } = serde_json::from_slice(data)?;
        let mut store = Self { index: current_index, ..Self::default() };
        store.add(String::new(), root)?;
        Ok(store)
    }

    fn add(&mut self, path: String, node: StoredNode) -> Result<(), jiff::Error> {
        let StoredNode { created_index, modified_index, expire_time, value, children } = node;
        // A permanent node has the first day of the calendar.
        let expiration = expire_time.parse::<Timestamp>()?.as_nanosecond().max(0);
        let value = children.is_none().then_some(value);
        for (name, child) in children.into_iter().flatten() {
            self.add(format!("{path}/{name}"), child)?;
        }
        if !path.is_empty() {
            let expiration = i64::try_from(expiration).unwrap_or(i64::MAX);
            let (created, modified) = (created_index, modified_index);
            self.insert(path, Node { value, created, modified, expiration });
        }
        Ok(())
    }

    /// Returns the nodes below a directory, each after those above it.
    pub(super) fn below(&self, directory: &str) -> impl Iterator<Item = (&str, &Node)> {
        // The character after the slash.
        let nodes = self.nodes.range(format!("{directory}/")..format!("{directory}0"));
        nodes.map(|(path, node)| (path.as_str(), node))
    }

    /// Returns the number of members.
    pub(super) fn members(&self) -> usize {
        self.below(MEMBERS).filter(|(path, _)| path.ends_with("/raftAttributes")).count()
    }

    /// Applies an entry of the log.
    pub(super) fn apply(&mut self, entry: &Entry) -> Result<(), prost::DecodeError> {
        if entry.r#type() != EntryType::EntryNormal {
            self.change_members(&ConfChange::decode(entry.data.clone())?);
            return Ok(());
        }
        let Ok(Envelope { request, version, attributes }) = Envelope::decode(entry.data.clone())
        else {
            self.execute(&Request::decode(entry.data.clone())?);
            return Ok(());
        };
        if let Some(request) = request {
            self.execute(&request);
        } else if let Some(version) = version {
            self.create(VERSION, Some(version.ver), true, 0);
        } else if let Some(attributes) = attributes {
            let path = format!("{MEMBERS}/{:x}", attributes.member_id);
            if self.nodes.contains_key(&path) {
                self.create(&format!("{path}/attributes"), Some(String::new()), true, 0);
            }
        }
        Ok(())
    }

    /// Carries out a request, unless etcd has refused it.
    pub(super) fn execute(&mut self, request: &Request) {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let path = clean(&text(&request.path));
        let compares = request.previous_index > 0 || !request.previous_value.is_empty();
        let content = |request: &Request| (!request.is_directory).then(|| text(&request.value));
        match (&request.method[..], request.previous_exists) {
            (b"POST", _) => {
                let next = self.index + 1;
                let is_padded = self.is_since(2, 2);
                let name = if is_padded { format!("{next:020}") } else { next.to_string() };
                let path = format!("{path}/{name}");
                self.create(&path, content(request), false, request.expiration);
            }
            (b"PUT", Some(false)) => {
                self.create(&path, content(request), false, request.expiration);
            }
            (b"PUT", Some(true)) if !compares || !self.is_since(2, 1) => {
                self.update(&path, request);
            }
            (b"PUT" | b"DELETE", _) if compares && !self.has_expected(&path, request) => {}
            (b"PUT", _) if compares => self.update(&path, request),
            (b"PUT", _) => {
                let former = self.nodes.get(&path).filter(|_| request.is_refresh);
                let content = match former {
                    Some(former) => Some(former.value.clone().unwrap_or_default()),
                    None if request.is_refresh => return,
                    None => content(request),
                };
                self.create(&path, content, true, request.expiration);
            }
            (b"DELETE", _) if compares => self.remove(&path),
            (b"DELETE", _) => self.delete(&path, request.is_directory, request.is_recursive),
            (b"SYNC", _) => self.expire(request.time),
            _ => {}
        }
    }

    /// Whether the cluster has agreed on this release or a later one. etcd 2.0 stores no version.
    fn is_since(&self, major: u64, minor: u64) -> bool {
        let version = self.nodes.get(VERSION).and_then(|node| node.value.as_deref());
        let version = version.and_then(|version| version.parse().ok());
        version
            .is_some_and(|version: machine::membership::Version| version.series() >= (major, minor))
    }

    /// Creates a file, or without a value a directory, and those above it.
    fn create(&mut self, path: &str, value: Option<String>, replaces: bool, expiration: i64) {
        if is_fixed(path) {
            return;
        }
        let index = self.index + 1;
        let mut missing = Vec::new();
        for (end, _) in path.match_indices('/').skip(1) {
            match self.nodes.get(&path[..end]) {
                Some(Node { value: None, .. }) => {}
                Some(_) => return,
                None => missing.push(path[..end].to_owned()),
            }
        }
        if self.nodes.get(path).is_some_and(|node| !replaces || node.value.is_none()) {
            return;
        }
        let node = Node { value: None, created: index, modified: index, expiration: 0 };
        for directory in missing {
            self.insert(directory, node.clone());
        }
        let expiration = if expiration < EXPIRATION_MIN { 0 } else { expiration };
        self.insert(path.to_owned(), Node { value, expiration, ..node });
        self.index = index;
    }

    /// Changes the value and the expiration of a file, or the expiration of a directory.
    fn update(&mut self, path: &str, request: &Request) {
        // That release changes no directory.
        let changes_directories = !self.is_since(3, 5);
        let Some(mut node) = self.nodes.get(path).filter(|_| !is_fixed(path)).cloned() else {
            return;
        };
        let index = self.index + 1;
        if let Some(value) = &mut node.value {
            if !request.is_refresh {
                *value = String::from_utf8_lossy(&request.value).into_owned();
            }
            node.modified = index;
        } else if !request.value.is_empty() || !changes_directories {
            return;
        }
        node.expiration = request.expiration;
        self.insert(path.to_owned(), node);
        self.index = index;
    }

    /// Whether a file is as a request expects it.
    fn has_expected(&self, path: &str, request: &Request) -> bool {
        let Some(Node { value: Some(value), modified, .. }) = self.nodes.get(path) else {
            return false;
        };
        let (expected, index) = (&request.previous_value, request.previous_index);
        (expected.is_empty() || *expected == value.as_bytes()) && (index == 0 || index == *modified)
    }

    fn delete(&mut self, path: &str, is_directory: bool, is_recursive: bool) {
        let is_allowed = self.nodes.get(path).is_some_and(|node| {
            node.value.is_some()
                || is_recursive
                || is_directory && self.below(path).next().is_none()
        });
        if is_allowed && !is_fixed(path) {
            self.remove(path);
        }
    }

    /// Returns whether the cluster has had the v3 API.
    pub(super) fn is_of_etcd_3(&self) -> bool {
        let version = self.nodes.get(VERSION).and_then(|node| node.value.as_deref());
        version.is_some_and(|version| version.starts_with("3."))
    }

    /// Removes what has expired at `time`.
    pub(super) fn expire(&mut self, time: i64) {
        while let Some((_, path)) =
            self.expirations.first().filter(|(end, _)| *end <= time).cloned()
        {
            self.remove(&path);
        }
    }

    /// Removes a node and all below it.
    fn remove(&mut self, path: &str) {
        let below: Vec<String> = self.below(path).map(|(path, _)| path.to_owned()).collect();
        for path in below.into_iter().chain([path.to_owned()]) {
            if let Some(node) = self.nodes.remove(&path) {
                self.expirations.remove(&(node.expiration, path));
            }
        }
        self.index += 1;
    }

    fn insert(&mut self, path: String, node: Node) {
        if node.expiration != 0 {
            self.expirations.insert((node.expiration, path.clone()));
        }
        let expiration = node.expiration;
        if let Some(former) = self.nodes.insert(path.clone(), node)
            && former.expiration != expiration
        {
            self.expirations.remove(&(former.expiration, path));
        }
    }

    /// Applies a change of the membership, unless etcd has refused it.
    fn change_members(&mut self, change: &ConfChange) {
        let id = format!("{:x}", change.node_id);
        let (path, removed) = (format!("{MEMBERS}/{id}"), format!("{REMOVED_MEMBERS}/{id}"));
        if self.nodes.contains_key(&removed) {
            return;
        }
        let exists = self.nodes.contains_key(&path);
        let attributes = format!("{path}/raftAttributes");
        if change.r#type() == ConfChangeType::ConfChangeRemoveNode {
            if exists {
                self.remove(&path);
                self.create(&removed, Some(String::new()), false, 0);
            }
            return;
        }
        let Some((member, is_promotion)) = schema::decode_conf_change_context(&change.context)
        else {
            return;
        };
        let is_update = is_promotion || change.r#type() == ConfChangeType::ConfChangeUpdateNode;
        let is_allowed = is_promotion || !self.has_peer_url_of(&member, &attributes);
        if exists == is_update && is_allowed {
            let value = json!({ "peerURLs": member.peer_urls }).to_string();
            self.create(&attributes, Some(value), is_update, 0);
        }
    }

    /// Whether another member has one of the URLs.
    fn has_peer_url_of(&self, member: &Member, own: &str) -> bool {
        let others = self.below(MEMBERS).filter(|(path, _)| path.ends_with("/raftAttributes"));
        let mut values =
            others.filter(|(path, _)| *path != own).filter_map(|(_, node)| node.value.as_ref());
        values
            .any(|value| member.peer_urls.iter().any(|url| value.contains(&json!(url).to_string())))
    }
}

/// The first directories cannot be changed.
fn is_fixed(path: &str) -> bool {
    matches!(path, "" | "/0" | KEYS)
}

/// Removes empty names, `.` and `..`.
fn clean(path: &str) -> String {
    let mut names = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => drop(names.pop()),
            name => names.push(name),
        }
    }
    names.iter().flat_map(|name| ["/", name]).collect()
}
