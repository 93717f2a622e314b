//! Uploads to a bucket, whose settings only its answers show.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, Result};

#[derive(Debug)]
pub(super) struct Client {
    pub(super) store: Arc<dyn ObjectStore>,
    /// For S3: the same store, with a checksum header on uploads. A bucket with Object Lock requires the header, and some
    /// other servers refuse it.
    with_checksums: Option<Arc<dyn ObjectStore>>,
    needs_checksums: AtomicBool,
    is_versioned: AtomicBool,
}

impl Client {
    pub(super) fn new(
        store: Arc<dyn ObjectStore>,
        with_checksums: Option<Arc<dyn ObjectStore>>,
    ) -> Self {
        Self { store, with_checksums, needs_checksums: false.into(), is_versioned: false.into() }
    }

    pub(super) async fn put(&self, path: &Path, bytes: Bytes) -> Result<()> {
        let Some(with_checksums) = &self.with_checksums else {
            return self.store.put(path, bytes.into()).await.map(drop);
        };
        let needs_checksums = self.needs_checksums.load(Relaxed);
        let store = if needs_checksums { with_checksums } else { &self.store };
        let stored = match store.put(path, bytes.clone().into()).await {
            // Servers word the demand differently, but agree on the status.
            Err(error) if !needs_checksums && error.to_string().contains("400 Bad Request") => {
                let stored = with_checksums.put(path, bytes.into()).await.or(Err(error))?;
                self.needs_checksums.store(true, Relaxed);
                stored
            }
            stored => stored?,
        };
        if stored.version.is_some_and(|id| id != "null") && !self.is_versioned.swap(true, Relaxed) {
            tracing::warn!(
                "the backup's bucket keeps versions, so deleting files frees no space unless a lifecycle rule expires noncurrent versions"
            );
        }
        Ok(())
    }
}
