//! Reads the small buckets of a database, whatever its format.

use bytes::Bytes;
use storage::LogPosition;
use storage::backend::{self, TableId};

use crate::fault::Fault;
use crate::membership::Membership;

/// Key and value of a bucket.
pub type Pair = (Bytes, Bytes);

/// The pairs of a bucket in key order.
pub type Pairs = Box<dyn Iterator<Item = Result<Pair, storage::Fault>>>;

/// A consistent view of all buckets. A missing bucket is empty.
pub trait Buckets {
    /// Returns the value of `key`.
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Bytes>, storage::Fault>;

    /// Iterates over a bucket.
    fn pairs(&self, table: TableId) -> Pairs;

    /// Reads a value; `otherwise` is what is wrong if it cannot be decoded.
    fn decoded<T>(
        &self,
        table: TableId,
        key: &[u8],
        otherwise: &str,
        decode: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<Option<T>, Fault> {
        let Some(value) = self.get(table, key)? else { return Ok(None) };
        decode(&value).map(Some).ok_or_else(|| Fault::backend(table, otherwise))
    }

    /// Reads all pairs of a bucket, like [`Self::decoded`].
    fn all<T>(
        &self,
        table: TableId,
        otherwise: &str,
        decode: impl Fn(Bytes, Bytes) -> Option<T>,
    ) -> Result<Vec<T>, Fault> {
        let decoded = self.pairs(table).map(|pair| {
            let (key, value) = pair?;
            decode(key, value).ok_or_else(|| Fault::backend(table, otherwise))
        });
        decoded.collect()
    }

    /// Reads an unsigned number.
    fn number(&self, table: TableId, key: &[u8]) -> Result<Option<u64>, Fault> {
        self.decoded(table, key, "a number is not 8 bytes long", super::decode_number)
    }
}

impl Buckets for backend::Reader {
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<Bytes>, storage::Fault> {
        Self::get(self, table, key)
    }

    fn pairs(&self, table: TableId) -> Pairs {
        Box::new(self.range(table, ..))
    }
}

/// Reads the position of the last applied entry.
pub(crate) fn applied(buckets: &impl Buckets) -> Result<LogPosition, Fault> {
    let number = |key| Ok::<_, Fault>(buckets.number(super::META, key)?.unwrap_or(0));
    Ok(LogPosition { index: number(super::CONSISTENT_INDEX)?, term: number(super::TERM)? })
}

/// Reads the consensus group.
pub(crate) fn conf_state(buckets: &impl Buckets) -> Result<super::ConfState, Fault> {
    let (key, otherwise) = (super::CONF_STATE, "confState does not decode");
    let state = buckets.decoded(super::META, key, otherwise, super::decode_conf_state)?;
    Ok(state.unwrap_or_default())
}

/// Reads the membership.
pub(crate) fn membership(buckets: &impl Buckets) -> Result<Membership, Fault> {
    let members = buckets.all(super::MEMBERS, "a member does not decode", |_, member| {
        super::decode_member(&member)
    })?;
    let removed = buckets.all(super::MEMBERS_REMOVED, "a key is no member id", |id, _| {
        super::decode_member_key(&id)
    })?;
    let mut membership = Membership::of(members).with_removed(removed);
    let version = |text: &[u8]| std::str::from_utf8(text).ok()?.parse().ok();
    let (key, otherwise) = (super::CLUSTER_VERSION, "the cluster version is none");
    membership.cluster_version = buckets.decoded(super::CLUSTER, key, otherwise, version)?;
    let (key, otherwise) = (super::DOWNGRADE, "downgrade info does not decode");
    let downgrade = buckets.decoded(super::CLUSTER, key, otherwise, super::decode_downgrade)?;
    membership.downgrade = downgrade.unwrap_or_default();
    Ok(membership)
}
