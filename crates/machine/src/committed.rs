//! What a commit has written, for a backup.

use std::ops::RangeInclusive;

use storage::backend::{self, Op, TableId};

use crate::{Revision, schema};

/// The content of a durable commit.
#[derive(Debug)]
pub struct Committed {
    /// The applied index of the commit before, or of the state that the machine began with.
    pub previous_index: u64,
    /// The applied index after it.
    pub index: u64,
    /// The main revision after it.
    pub revision: i64,
    /// Changes of the small buckets, then records.
    pub(crate) ops: Vec<(TableId, Op)>,
    /// For the first of `ops`: the revision after the entry that made it.
    pub(crate) op_revisions: Vec<i64>,
    /// With a long revision, the records are not in `ops`: they are these revisions of a view.
    pub(crate) stored: Option<(backend::Reader, RangeInclusive<i64>)>,
}

impl Committed {
    /// Returns the memory that it holds.
    pub fn bytes(&self) -> u64 {
        self.ops.iter().map(|(_, op)| op.bytes() + size_of::<(TableId, Op)>() as u64).sum()
    }

    /// Returns whether its changes may not fit into memory.
    pub fn is_long(&self) -> bool {
        self.stored.is_some()
    }

    /// Returns the changes, each with the main revision from which on it is part of the state.
    /// Reads the disk if the commit [is long](Self::is_long).
    pub fn into_ops(
        self,
    ) -> impl Iterator<Item = Result<(TableId, Op, i64), storage::Fault>> + Send {
        let stored = self.stored.into_iter().flat_map(|(engine, revisions)| {
            let [start, end] = [*revisions.start(), revisions.end() + 1]
                .map(|main| schema::revision_bytes(Revision::new(main, 0)));
            engine.range(schema::KEY, &start[..]..&end[..])
        });
        let stored =
            stored.map(|pair| pair.map(|(key, record)| (schema::KEY, Op::Put(key, record))));
        let mut noted = self.op_revisions.into_iter();
        self.ops.into_iter().map(Ok).chain(stored).map(move |change| {
            let (table, op) = change?;
            let revision = match &op {
                Op::Put(key, _) if table == schema::KEY => {
                    schema::decode_record_key(key).map(|(revision, _)| revision.main)
                }
                _ => noted.next(),
            };
            Ok((table, op, revision.unwrap_or(self.revision)))
        })
    }
}
