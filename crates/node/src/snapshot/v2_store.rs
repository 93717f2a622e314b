//! The membership in the format of etcd's v2 store, which is the content of a `.snap` file: JSON with one node per key.

use std::collections::BTreeMap;

use bytes::Bytes;
use machine::membership::{Member, Membership};
use machine::schema::{self, go_json};
use serde_json::{Value, json};

/// The number of event slots in a snapshot of etcd's v2 store; its readers index into them.
const EVENT_SLOTS: usize = 1000;

/// The nodes of a directory, by name.
type Children = BTreeMap<String, Value>;

/// Encodes the membership as etcd's v2 store (`raft-log.md` §10.3).
///
/// A follower that runs etcd 3.5 restores its membership from it. There must be no keys outside of `/0`.
pub fn membership_document(membership: &Membership) -> Bytes {
    let mut index = 0;
    let mut members = Children::new();
    for member in membership.members() {
        index += 1;
        members.insert(hex(member.id), member_directory(member, &mut index));
    }
    let removed_index = index + 1;
    let mut removed = Children::new();
    for id in membership.removed() {
        index += 1;
        let path = format!("/0/removed_members/{}", hex(id));
        removed.insert(hex(id), file(&path, "", index));
    }
    let mut cluster = Children::new();
    cluster.insert("members".into(), directory("/0/members", 1, &members));
    if !removed.is_empty() {
        let removed = directory("/0/removed_members", removed_index, &removed);
        cluster.insert("removed_members".into(), removed);
    }
    if let Some(version) = membership.cluster_version {
        index += 1;
        cluster.insert("version".into(), file("/0/version", &version.to_string(), index));
    }
    let cluster = directory("/0", 0, &cluster);
    let root = json!({ "0": cluster, "1": directory("/1", 0, &Children::new()) });
    let queue = json!({
        "Events": vec![Value::Null; EVENT_SLOTS],
        "Size": 0, "Front": 0, "Back": 0, "Capacity": EVENT_SLOTS,
    });
    let stats = json!({
        "getsSuccess": 0, "getsFail": 0, "setsSuccess": 0, "setsFail": 0,
        "deleteSuccess": 0, "deleteFail": 0, "updateSuccess": 0, "updateFail": 0,
        "createSuccess": 0, "createFail": 0,
        "compareAndSwapSuccess": 0, "compareAndSwapFail": 0,
        "compareAndDeleteSuccess": 0, "compareAndDeleteFail": 0,
        "expireCount": 0, "watchers": 0,
    });
    let document = json!({
        "Root": node("/", 0, "", &root),
        "WatcherHub": {
            "EventHistory": { "Queue": queue, "StartIndex": index, "LastIndex": index },
        },
        "CurrentIndex": index,
        "Stats": stats,
        "CurrentVersion": 2,
    });
    go_json(&document).into()
}

/// Decodes the members and the former members in a v2 store; `None` if it has no members, or invalid ones.
pub(crate) fn decode_membership(document: &[u8]) -> Option<Membership> {
    let document: Value = serde_json::from_slice(document).ok()?;
    let children = |name: &str| {
        let directory = document.pointer(&format!("/Root/Children/0/Children/{name}/Children"));
        directory.and_then(Value::as_object).into_iter().flatten()
    };
    let member = |(id, directory): (&String, &Value)| {
        let part = |name| {
            let value = directory["Children"][name]["Value"].as_str()?;
            schema::decode_member(value.as_bytes())
        };
        let Member { name, client_urls, .. } = part("attributes").unwrap_or_default();
        let id = schema::decode_member_key(id.as_bytes())?;
        Some(Member { id, name, client_urls, ..part("raftAttributes")? })
    };
    let members: Vec<Member> = children("members").map(member).collect::<Option<_>>()?;
    let removed =
        children("removed_members").map(|(id, _)| schema::decode_member_key(id.as_bytes()));
    let removed: Vec<u64> = removed.collect::<Option<_>>()?;
    (!members.is_empty()).then(|| Membership::of(members).with_removed(removed))
}

/// Returns whether a v2 store has keys of clients.
pub(crate) fn has_keys(document: &[u8]) -> bool {
    let document: Value = serde_json::from_slice(document).unwrap_or_default();
    let keys = document.pointer("/Root/Children/1/Children").and_then(Value::as_object);
    keys.is_some_and(|keys| !keys.is_empty())
}

fn member_directory(member: &Member, index: &mut u64) -> Value {
    let path = format!("/0/members/{}", hex(member.id));
    let created = *index;
    let mut raft = json!({ "peerURLs": member.peer_urls });
    if member.is_learner {
        raft["isLearner"] = true.into();
    }
    let mut children = Children::new();
    let raft = file(&format!("{path}/raftAttributes"), &go_json(&raft), created);
    children.insert("raftAttributes".into(), raft);
    let mut attributes = json!({});
    if !member.name.is_empty() {
        attributes["name"] = json!(member.name);
    }
    if !member.client_urls.is_empty() {
        attributes["clientURLs"] = json!(member.client_urls);
    }
    if attributes != json!({}) {
        *index += 1;
        let attributes = file(&format!("{path}/attributes"), &go_json(&attributes), *index);
        children.insert("attributes".into(), attributes);
    }
    directory(&path, created, &children)
}

fn hex(id: u64) -> String {
    format!("{id:x}")
}

fn directory(path: &str, index: u64, children: &Children) -> Value {
    node(path, index, "", &json!(children))
}

fn file(path: &str, value: &str, index: u64) -> Value {
    node(path, index, value, &Value::Null)
}

fn node(path: &str, index: u64, value: &str, children: &Value) -> Value {
    json!({
        "Path": path,
        "CreatedIndex": index,
        "ModifiedIndex": index,
        "ExpireTime": "0001-01-01T00:00:00Z",
        "Value": value,
        "Children": children,
    })
}
