//! Where users and roles are stored. Every change writes [`STATE`], too: who compares its revision has seen all of them.

use bytes::Bytes;
use proto::etcdserverpb::{Compare, RequestOp, compare};
use proto::mvccpb::KeyValue;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Refusal;
use super::accounts::{ROOT, Role, User};
use crate::api::status::Status;
use crate::records::prefix_end;
use crate::v2::node::{Stored, damaged};
use crate::v2::tree::Tree;
use crate::write::txn::{compare_revision, delete, put};

/// Whether authentication is enabled.
const STATE: &[u8] = b"\0v2a";
const ENABLED: &[u8] = b"true";
/// What users and roles may take in a list.
const LIST_BYTES_MAX: usize = 1 << 20;
const PAGE: i64 = 100;

/// Users or roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Users,
    Roles,
}

impl Kind {
    const fn prefix(self) -> &'static [u8] {
        match self {
            Self::Users => b"\0v2u",
            Self::Roles => b"\0v2r",
        }
    }

    fn key(self, name: &str) -> Bytes {
        [self.prefix(), name.as_bytes()].concat().into()
    }
}

/// Users and roles as of one revision.
#[derive(Debug)]
pub(super) struct Store<'a> {
    pub(super) tree: &'a Tree,
    pub(super) is_enabled: bool,
    /// Of the last change; 0 if there was none.
    changed_at: i64,
}

impl<'a> Store<'a> {
    pub(super) async fn read(tree: &'a Tree) -> Result<Self, Status> {
        let found = tree.range(Bytes::from_static(STATE), Bytes::new(), 1).await?;
        let Some(record) = found.first() else {
            return Ok(Self { tree, is_enabled: false, changed_at: 0 });
        };
        let is_enabled = Stored::decode_from(record)?.value == ENABLED;
        Ok(Self { tree, is_enabled, changed_at: record.mod_revision })
    }

    /// The condition that no user and no role has changed since.
    pub(super) fn is_unchanged(&self) -> Compare {
        compare_revision(
            &Bytes::from_static(STATE),
            compare::TargetUnion::ModRevision(self.changed_at),
        )
    }

    /// Writes whether authentication is enabled.
    pub(super) fn write_state(is_enabled: bool) -> RequestOp {
        let value = Bytes::from_static(if is_enabled { ENABLED } else { b"false" });
        put(Bytes::from_static(STATE), &Stored { value, ..Stored::default() }, 0, false)
    }

    pub(super) fn write(kind: Kind, name: &str, document: &impl Serialize) -> RequestOp {
        // This cannot fail for lists of strings.
        let value = serde_json::to_vec(document).unwrap_or_default().into();
        put(kind.key(name), &Stored { value, ..Stored::default() }, 0, false)
    }

    pub(super) fn delete(kind: Kind, name: &str) -> RequestOp {
        delete(kind.key(name), Bytes::new(), false)
    }

    pub(super) async fn user(&self, name: &str) -> Result<Option<User>, Status> {
        Ok(self.find(Kind::Users.key(name)).await?.map(User::with_root_role))
    }

    pub(super) async fn role(&self, name: &str) -> Result<Option<Role>, Status> {
        if name == ROOT {
            return Ok(Some(Role::of_everything(ROOT)));
        }
        self.find(Kind::Roles.key(name)).await
    }

    /// Returns all users or roles in the order of their names.
    pub(super) async fn all<T: DeserializeOwned>(&self, kind: Kind) -> Result<Vec<T>, Refusal> {
        let mut next = Bytes::from_static(kind.prefix());
        let end = prefix_end(&next);
        let (mut all, mut bytes) = (Vec::new(), 0);
        loop {
            let page = self.tree.range(next, end.clone(), PAGE).await?;
            let Some(last) = page.last() else { return Ok(all) };
            next = [&last.key[..], b"\0"].concat().into();
            for record in &page {
                bytes += record.value.len();
                check_length(bytes)?;
                all.push(decode(record)?);
            }
        }
    }

    async fn find<T: DeserializeOwned>(&self, key: Bytes) -> Result<Option<T>, Status> {
        self.tree.range(key, Bytes::new(), 1).await?.first().map(decode).transpose()
    }
}

/// Refuses a list that would take too much memory.
pub(super) fn check_length(bytes: usize) -> Result<(), Refusal> {
    if bytes <= LIST_BYTES_MAX {
        return Ok(());
    }
    Err(Refusal::new(500, "there are too many users or roles for a list"))
}

fn decode<T: DeserializeOwned>(record: &KeyValue) -> Result<T, Status> {
    let stored = Stored::decode_from(record)?;
    serde_json::from_slice(&stored.value).map_err(|_invalid| damaged(&record.key))
}
