//! What a commit has written, for a backup.

use storage::backend::{Op, TableId};

use crate::schema;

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
}

impl Committed {
    /// Returns the memory that it holds.
    pub fn bytes(&self) -> u64 {
        self.ops.iter().map(|(_, op)| op.bytes() + size_of::<(TableId, Op)>() as u64).sum()
    }

    /// Returns the changes, each with the main revision from which on it is part of the state.
    pub fn into_ops(self) -> impl Iterator<Item = (TableId, Op, i64)> {
        let mut noted = self.op_revisions.into_iter();
        self.ops.into_iter().map(move |(table, op)| {
            let revision = match &op {
                Op::Put(key, _) if table == schema::KEY => {
                    schema::decode_record_key(key).map(|(revision, _)| revision.main)
                }
                _ => noted.next(),
            };
            (table, op, revision.unwrap_or(self.revision))
        })
    }
}
