//! Where users and roles are stored, as JSON documents.
//!
//! Every change writes [`STATE`], too, except for a deletion from a full store. So a transaction that compares that key and the
//! documents that were read fails after any change that concerns it.

use std::cell::RefCell;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::{Compare, RangeRequest, RequestOp, compare};
use proto::mvccpb::KeyValue;
use rpc::api::errors;
use rpc::api::status::Status;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::accounts::{ROOT, Role, User};
use crate::context::Context;
use crate::records::{self, record_of};
use crate::requests::{compare_revision, delete, prefix_end, put};

/// Whether authentication is enabled.
pub(crate) const STATE: Bytes = rpc::api::V2_AUTH_KEY;
const ENABLED: &[u8] = b"true";

/// Users or roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Users,
    Roles,
}

impl Kind {
    /// The key of a document; without a name, what all keys begin with.
    pub(crate) fn key(self, name: &str) -> Bytes {
        let prefix = match self {
            Self::Users => b"\0v2u",
            Self::Roles => b"\0v2r",
        };
        [prefix, name.as_bytes()].concat().into()
    }
}

/// The value of a key. It is encoded like that of a file.
#[derive(Message)]
struct Document {
    #[prost(bytes = "bytes", tag = "1")]
    text: Bytes,
}

/// Reads users and roles.
#[derive(Debug)]
pub(crate) struct Store<'a> {
    pub(super) context: &'a Context,
    revision: i64,
    pub(crate) is_enabled: bool,
    /// For each key that was read, the condition that it is unchanged.
    read: RefCell<Vec<Compare>>,
}

impl<'a> Store<'a> {
    /// Reads what is current at each step.
    pub(crate) async fn current(context: &'a Context) -> Result<Self, Status> {
        Self::at(context, 0).await
    }

    /// Reads as of one revision.
    pub(crate) async fn at(context: &'a Context, revision: i64) -> Result<Self, Status> {
        let mut store = Self { context, revision, is_enabled: false, read: RefCell::default() };
        if let Some(record) = store.record(STATE).await? {
            store.is_enabled = text_of(&record)? == ENABLED;
        } else {
            store.read.get_mut().push(is_at(&STATE, 0));
        }
        Ok(store)
    }

    /// Returns whether the v2 API refuses everybody: without users of its own, it would be a way around those of v3.
    pub(crate) fn is_closed(&self) -> bool {
        !self.is_enabled && self.context.reader().auth().is_enabled()
    }

    /// The conditions that nothing has changed on which the answers so far depend.
    pub(crate) fn into_unchanged(self) -> Vec<Compare> {
        self.read.into_inner()
    }

    pub(crate) async fn user(&self, name: &str) -> Result<Option<User>, Status> {
        Ok(self.find(Kind::Users.key(name)).await?.map(User::normalized))
    }

    pub(crate) async fn role(&self, name: &str) -> Result<Option<Role>, Status> {
        if name == ROOT {
            return Ok(Some(Role::of_everything(ROOT)));
        }
        self.find(Kind::Roles.key(name)).await
    }

    async fn find<T: DeserializeOwned>(&self, key: Bytes) -> Result<Option<T>, Status> {
        self.record(key).await?.as_ref().map(decode).transpose()
    }

    async fn record(&self, key: Bytes) -> Result<Option<KeyValue>, Status> {
        let request =
            RangeRequest { key: key.clone(), revision: self.revision, ..RangeRequest::default() };
        let record = records::read(self.context, request).await?.pop();
        let unchanged = record.as_ref().map(|record| is_at(&key, record.mod_revision));
        self.read.borrow_mut().extend(unchanged);
        Ok(record)
    }
}

/// Differs after every change of users or roles.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Version {
    /// When [`STATE`] was written.
    revision: i64,
    /// The numbers of users and of roles.
    counts: [i64; 2],
}

impl Version {
    /// Returns the current one, from the key index alone.
    pub(crate) fn current(context: &Context) -> Self {
        let read = |request| context.reader().peek(&request);
        let state = read(RangeRequest { key: STATE, keys_only: true, ..RangeRequest::default() });
        let Some(state) = state.and_then(|state| record_of(state.kvs.first()?).ok()) else {
            return Self::default();
        };
        let counts = [Kind::Users, Kind::Roles].map(|kind| {
            let key = kind.key("");
            let range_end = prefix_end(&key);
            read(RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() })
                .map_or(0, |all| all.count)
        });
        Self { revision: state.mod_revision, counts }
    }
}

/// Returns whether clients of v3 are kept from the data of the v2 API. A member without
/// `--enable-v2` does that too while v2 has authentication, because the flag may be forgotten.
pub(crate) fn is_guarded(context: &Context) -> bool {
    if context.options.v2 {
        return true;
    }
    if Version::current(context) == Version::default() {
        return false;
    }
    // Only a store that has had users of v2 is read from the disk here.
    let request = RangeRequest { key: STATE, ..RangeRequest::default() };
    let Ok((_, state)) = context.reader().range(&request) else { return true };
    let text = state.kvs.first().map(|state| text_of(&record_of(state).ok()?).ok());
    text.flatten().is_some_and(|text| text == ENABLED)
}

/// Writes whether authentication is enabled.
pub(crate) fn write_state(is_enabled: bool) -> RequestOp {
    let text = Bytes::from_static(if is_enabled { ENABLED } else { b"false" });
    put(STATE, &Document { text }, 0, false)
}

pub(crate) fn write(kind: Kind, name: &str, document: &impl Serialize) -> RequestOp {
    // This cannot fail for lists of strings.
    let text = serde_json::to_vec(document).unwrap_or_default().into();
    put(kind.key(name), &Document { text }, 0, false)
}

pub(crate) fn remove(kind: Kind, name: &str) -> RequestOp {
    delete(kind.key(name), Bytes::new(), false)
}

/// Decodes a user or a role.
pub(crate) fn decode<T: DeserializeOwned>(record: &KeyValue) -> Result<T, Status> {
    serde_json::from_slice(&text_of(record)?).map_err(|_invalid| errors::not_of_v2(&record.key))
}

fn text_of(record: &KeyValue) -> Result<Bytes, Status> {
    let document = Document::decode(record.value.clone());
    Ok(document.map_err(|_invalid| errors::not_of_v2(&record.key))?.text)
}

fn is_at(key: &Bytes, revision: i64) -> Compare {
    compare_revision(key, compare::TargetUnion::ModRevision(revision))
}
