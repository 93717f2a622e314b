//! Keys as a tree of folders, one key with its versions, and leases. It uses etcd's API, a page at a time.

use bytes::Bytes;
use client::{Client, prefix_end};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use proto::authpb::permission::Type;
use proto::etcdserverpb::{AuthRoleGetRequest, AuthUserGetRequest, RangeRequest};
use rpc::api::V2_PREFIX;
use serde::Serialize;

use super::Problem;
use super::cluster::Cluster;
use super::history::Origin;
use super::name::{Name, Revision};
use super::value::{Secrets, Value};
use crate::session::range::range;

const ENTRIES_MAX: usize = 200;
const READ_KEYS: i64 = 1000;
const READS_MAX: usize = 20;
const VERSIONS_MAX: usize = 20;
const LEASES_MAX: usize = 50;
const LEASE_KEYS_MAX: usize = 3;
/// The end of a range that has none.
const NO_END: &[u8] = b"\0";
pub(super) const NO_LEADER: &str =
    "There is no leader. This is what one member has, and may be old.";
pub(super) const ONLY_READABLE: &str = "Only the keys that this user may read are shown.";

pub(super) type Range = (Bytes, Bytes);

#[derive(Debug, Default, Serialize)]
pub struct Folder {
    entries: Vec<Entry>,
    /// Where the next page begins.
    next: Option<Name>,
    notes: Vec<&'static str>,
    #[serde(skip)]
    reads: usize,
}

#[derive(Debug, Serialize)]
struct Entry {
    name: Name,
    /// The name without the folder's.
    label: String,
    /// The number of keys in a folder; none for a key.
    keys: Option<i64>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Key {
    name: Name,
    value: Value,
    create_revision: Revision,
    lease: Option<Lease>,
    /// The current one first.
    versions: Vec<Version>,
    notes: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Version {
    revision: Revision,
    number: i64,
    bytes: usize,
    #[serde(flatten)]
    origin: Origin,
}

#[derive(Debug, Serialize)]
pub struct Leases {
    /// None if the user may not list them.
    count: Option<usize>,
    page: Vec<Lease>,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Lease {
    id: String,
    /// None if the lease has ended or cannot be read.
    seconds_left: Option<i64>,
    granted_seconds: i64,
    key_count: usize,
    keys: Vec<Name>,
}

impl Cluster {
    /// Lists the keys and folders directly below `prefix`, from the key `from` on.
    pub async fn folder(&self, prefix: &Name, from: &Name) -> Result<Folder, Problem> {
        let (client, serializable) = self.data().await?;
        let client = client.with_timeout(4 * self.context.command_timeout);
        let wanted = remaining(prefix, from);
        let mut folder = Folder::default();
        folder.notes.extend(serializable.then_some(NO_LEADER));
        let read = Reader { client: &client, serializable, prefix: &prefix.0 };
        match (read.range(&mut folder, wanted.clone()).await, self.user()) {
            (Err(error), Some(user)) if error.is_permission_denied() => {
                folder.notes.push(ONLY_READABLE);
                for allowed in readable(&client, user, wanted).await? {
                    read.range(&mut folder, allowed).await?;
                }
            }
            (result, _) => result?,
        }
        Ok(folder)
    }

    /// Returns `None` if the key does not exist.
    pub async fn key(&self, secrets: &Secrets, name: Name) -> Result<Option<Key>, Problem> {
        let Some(current) = self.version(&name, 0).await?? else { return Ok(None) };
        let (mut versions, mut notes, mut next) = (Vec::new(), Vec::new(), Some(current.clone()));
        while let Some(found) = next.take() {
            versions.push(Version {
                revision: Revision(found.mod_revision),
                number: found.version,
                bytes: found.value.len(),
                origin: Origin::default(),
            });
            if found.version > 1 && versions.len() < VERSIONS_MAX {
                next = self.version(&name, found.mod_revision - 1).await?.unwrap_or_default();
                notes.extend(next.is_none().then(|| "Earlier versions are compacted.".to_owned()));
            }
        }
        let (origins, note) =
            self.origins(versions.iter().map(|version| version.revision.0).collect()).await;
        versions.iter_mut().zip(origins).for_each(|(version, origin)| version.origin = origin);
        notes.extend(note);
        let lease = match current.lease {
            0 => None,
            id => Some(self.lease(id, false).await.unwrap_or_else(|_no_leader| Lease {
                id: format!("{id:016x}"),
                ..Lease::default()
            })),
        };
        Ok(Some(Key {
            value: secrets.value(&name, &current.value),
            name,
            create_revision: Revision(current.create_revision),
            lease,
            versions,
            notes,
        }))
    }

    /// Returns the prefixes that the user's roles may read.
    pub(crate) async fn own_prefixes(&self) -> Result<Vec<Name>, Problem> {
        let Some(user) = self.user() else { return Ok(Vec::new()) };
        let client = self.data().await?.0.with_timeout(self.context.command_timeout);
        let ranges = readable(&client, user, remaining(&Name::default(), &Name::default())).await?;
        let prefixes = ranges.into_iter().filter(|(start, end)| prefix_end(start) == end);
        Ok(prefixes.map(|(start, _)| Name(start)).collect())
    }

    pub async fn leases(&self, skipped: usize) -> Result<Leases, Problem> {
        let client = self.data().await?.0.with_timeout(self.context.command_timeout);
        let all = match client.lease_leases().await {
            Err(error) if error.is_permission_denied() => {
                return Ok(Leases { count: None, page: Vec::new() });
            }
            all => all?,
        };
        let mut ids: Vec<i64> = all.leases.iter().map(|lease| lease.id).collect();
        ids.sort_unstable();
        // A few at a time, because each answer has all keys of its lease.
        let page = stream::iter(ids.iter().skip(skipped).take(LEASES_MAX))
            .map(|id| self.lease(*id, true))
            .buffered(4);
        Ok(Leases { count: Some(ids.len()), page: page.try_collect().await? })
    }

    async fn lease(&self, id: i64, with_keys: bool) -> Result<Lease, Problem> {
        let client = self.data().await?.0.with_timeout(self.context.command_timeout);
        let mut lease = client.lease_time_to_live(id, with_keys).await?;
        lease.keys.sort_unstable();
        Ok(Lease {
            id: format!("{id:016x}"),
            seconds_left: Some(lease.ttl).filter(|ttl| *ttl >= 0),
            granted_seconds: lease.granted_ttl,
            key_count: lease.keys.len(),
            keys: lease.keys.iter().take(LEASE_KEYS_MAX).map(|key| Name::of(key)).collect(),
        })
    }
}

struct Reader<'a> {
    client: &'a Client,
    serializable: bool,
    prefix: &'a [u8],
}

impl Reader<'_> {
    /// Adds a range to `folder`. Of a large subfolder it reads the first keys, counts the others, and skips them.
    async fn range(
        &self,
        folder: &mut Folder,
        (mut start, end): Range,
    ) -> Result<(), client::Error> {
        let request = |key, range_end| RangeRequest {
            key,
            range_end,
            serializable: self.serializable,
            ..RangeRequest::default()
        };
        while folder.next.is_none() && is_before(&start, &end) {
            if folder.reads == READS_MAX {
                folder.next = Some(Name(start));
                break;
            }
            folder.reads += 1;
            let page = self
                .client
                .range(RangeRequest {
                    limit: READ_KEYS,
                    keys_only: true,
                    ..request(start, end.clone())
                })
                .await?;
            folder.next = page
                .kvs
                .iter()
                .find(|found| !folder.add(self.prefix, &found.key))
                .map(|found| Name::of(&found.key));
            let Some(last) = page.kvs.last().filter(|_| page.more && folder.next.is_none()) else {
                break;
            };
            start = [&last.key[..], &[0]].concat().into();
            if let Some(Entry { name, keys: Some(keys), .. }) = folder.entries.last_mut() {
                let after = prefix_end(&name.0);
                *keys += self
                    .client
                    .range(RangeRequest {
                        count_only: true,
                        ..request(start, earlier_end(&after, &end))
                    })
                    .await?
                    .count;
                start = after;
            }
        }
        Ok(())
    }
}

impl Folder {
    /// Returns false if the page has no room for `key`.
    fn add(&mut self, prefix: &[u8], key: &[u8]) -> bool {
        let slash = if key.starts_with(V2_PREFIX) { 0 } else { b'/' };
        // A leading slash belongs to the first folder.
        let end = (prefix.len().max(1)..key.len()).find(|at| key[*at] == slash);
        let name = end.map_or(key, |end| &key[..=end]);
        if let Some(Entry { keys: Some(keys), .. }) =
            self.entries.last_mut().filter(|last| last.name.0 == name)
        {
            *keys += 1;
        } else if self.entries.len() < ENTRIES_MAX {
            let own = prefix
                .iter()
                .rposition(|byte| *byte == slash)
                .and_then(|slash| name.get(slash + 1..))
                .filter(|own| !own.is_empty());
            let own = own.map(|own| {
                own.iter().map(|byte| if *byte == slash { b'/' } else { *byte }).collect()
            });
            self.entries.push(Entry {
                name: Name::of(name),
                label: own.map_or_else(|| Name::of(name), Name).text(),
                keys: end.map(|_| 1),
            });
        } else {
            return false;
        }
        true
    }
}

/// Returns the range of the keys with `prefix`, from the key `from` on.
pub(super) fn remaining(prefix: &Name, from: &Name) -> Range {
    let (start, end) = range(prefix.0.clone(), None, true, false);
    (start.max(from.0.clone()), end)
}

pub(super) fn is_before(key: &[u8], end: &[u8]) -> bool {
    end == NO_END || key < end
}

fn earlier_end(one: &Bytes, other: &Bytes) -> Bytes {
    if one != NO_END && is_before(one, other) { one.clone() } else { other.clone() }
}

/// Returns the parts of `wanted` that the roles of `user` may read, in order and without overlaps.
pub(super) async fn readable(
    client: &Client,
    name: String,
    (mut start, end): Range,
) -> Result<Vec<Range>, client::Error> {
    let mut granted = Vec::new();
    for role in client.user_get(AuthUserGetRequest { name }).await?.roles {
        // This role reads everything, even if nobody has added it.
        if role == machine::ROOT {
            return Ok(vec![(start, end)]);
        }
        granted.extend(client.role_get(AuthRoleGetRequest { role }).await?.perm);
    }
    let readable = [Type::Read, Type::Readwrite].map(i32::from);
    granted.retain(|permission| readable.contains(&permission.perm_type));
    granted.sort_by(|one, other| one.key.cmp(&other.key));
    let mut ranges = Vec::new();
    for permission in granted {
        let own_end = if permission.range_end.is_empty() {
            [&permission.key[..], &[0]].concat().into()
        } else {
            permission.range_end
        };
        ranges.push((permission.key.max(start.clone()), earlier_end(&own_end, &end)));
        if own_end == NO_END {
            break;
        }
        start = start.max(own_end);
    }
    Ok(ranges)
}
