//! How a restart reads the key bucket and builds the key index: in pieces, so that both can run at the same time.

use std::ops::ControlFlow;

use prost::encoding::{decode_varint, encode_varint};

use crate::fault::Fault;
use crate::mvcc::history::decode_key;
use crate::mvcc::key_index::Restored;
use crate::mvcc::range::decode;
use crate::mvcc::record::KeyValue;
use crate::revision::Revision;

/// Runs the two halves of a long work. The first gets a sink for its pieces; the second must be
/// called with each of them, in order, until either returns `Break`. [`sequential`] does it on one
/// thread.
pub type Pipeline<T> =
    fn(&mut dyn FnMut(&mut Sink<'_, T>), &mut (dyn FnMut(T) -> ControlFlow<()> + Send));

/// Accepts pieces until it returns `Break`.
pub type Sink<'a, T> = dyn FnMut(T) -> ControlFlow<()> + 'a;

/// The [`Pipeline`] that does everything on the calling thread.
pub fn sequential<T>(
    read: &mut dyn FnMut(&mut Sink<'_, T>),
    build: &mut (dyn FnMut(T) -> ControlFlow<()> + Send),
) {
    read(build);
}

/// Consecutive changes of the key bucket, without values, encoded as in the journal of a checkpoint.
#[derive(Debug, Default)]
pub struct Changes(Vec<u8>);

impl Changes {
    /// The size of a piece: large enough that passing it to another thread costs little.
    const BYTES_MAX: usize = 128 << 10;

    /// Takes the output of [`Self::encode`].
    pub(crate) fn from_encoded(encoded: Vec<u8>) -> Self {
        Self(encoded)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.len() >= Self::BYTES_MAX
    }

    /// Adds a pair of the key bucket.
    pub(crate) fn add(&mut self, key: &[u8], record: &[u8]) -> Result<(), Fault> {
        let (revision, is_tombstone) = decode_key(key)?;
        Self::encode(revision, is_tombstone, record, &mut self.0)
    }

    /// Appends the change that `record` makes to `out`.
    pub(crate) fn encode(
        revision: Revision,
        is_tombstone: bool,
        record: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), Fault> {
        let Restored { key, created, version, lease, .. } = change(revision, is_tombstone, record)?;
        for number in [revision.main, revision.sub, created, version, lease] {
            encode_varint(number.cast_unsigned(), out);
        }
        encode_varint(record.len() as u64, out);
        encode_varint((key.len() as u64) << 1 | u64::from(is_tombstone), out);
        out.extend_from_slice(key);
        Ok(())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Restored<'_>> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let mut next = || decode_varint(&mut rest).ok().map(u64::cast_signed);
            let revision = Revision::new(next()?, next()?);
            let (created, version, lease) = (next()?, next()?, next()?);
            let (len, head) = (usize::try_from(next()?).ok()?, next()?);
            let key = rest.split_off(..usize::try_from(head >> 1).ok()?)?;
            Some(Restored { key, revision, created, version, tombstone: head & 1 == 1, lease, len })
        })
    }
}

/// Returns the change that a record makes to the key index.
pub(crate) fn change(
    revision: Revision,
    tombstone: bool,
    record: &[u8],
) -> Result<Restored<'_>, Fault> {
    let KeyValue { key, create_revision: created, version, lease, .. } = decode(record)?;
    Ok(Restored { key, revision, created, version, tombstone, lease, len: record.len() })
}
