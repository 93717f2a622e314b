//! Cuts operations that are read from the database into the contents of files.

use storage::backend::{Op, TableId};
use tokio::task::JoinHandle;

use crate::Error;
use crate::format::operation::Stamp;
use crate::format::{self, operation};

/// Changes of buckets, each with its revision.
pub(super) type Operations =
    Box<dyn Iterator<Item = Result<(TableId, Op, i64), storage::Fault>> + Send>;

pub(super) struct Part {
    pub(super) compressed: Vec<u8>,
    pub(super) content_bytes: usize,
    /// None after the last part, which closes the view.
    pub(super) rest: Option<Operations>,
}

/// Makes the next part, of about `part_bytes` before compression, on a blocking thread.
pub(super) fn read(
    mut operations: Operations,
    stamp: Stamp,
    part_bytes: usize,
) -> JoinHandle<Result<Part, Error>> {
    tokio::task::spawn_blocking(move || {
        let mut content = Vec::new();
        while content.len() < part_bytes
            && let Some(next) = operations.next()
        {
            operation::encode(next?, stamp, &mut content)?;
        }
        let rest = (content.len() >= part_bytes).then_some(operations);
        Ok(Part { compressed: format::compress(&content), content_bytes: content.len(), rest })
    })
}
