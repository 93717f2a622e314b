//! A lock: the holder is the owner of the oldest key under the lock's name.

use bytes::Bytes;
use proto::etcdserverpb::Compare;

use crate::claim::Claim;
use crate::{Error, Session};

/// A lock that belongs to a session. Two mutexes of one session with the same name do not exclude each other.
#[derive(Debug)]
pub struct Mutex<'a> {
    claim: Claim<'a>,
    revision: i64,
}

impl<'a> Mutex<'a> {
    /// Creates the lock `name` without acquiring it.
    pub fn new(session: &'a Session, name: &[u8]) -> Self {
        Self { claim: Claim::new(session, name), revision: 0 }
    }

    /// The key of the holder.
    pub fn key(&self) -> &Bytes {
        &self.claim.key
    }

    /// The store's revision when the lock was acquired. Each later holder has a higher one, so it serves as a fencing token.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Waits for the lock. If the future is dropped before, or fails, the place in the queue may remain until
    /// [`unlock`](Self::unlock).
    pub async fn lock(&mut self) -> Result<(), Error> {
        self.revision = self.claim.acquire(None).await?.ok_or(Error::SessionExpired)?;
        Ok(())
    }

    /// Returns a comparison with which a transaction succeeds only while this mutex holds the lock.
    pub fn is_held(&self) -> Compare {
        self.claim.is_owner()
    }

    /// Returns when the lock is not held any more: its key was deleted, or its lease was not renewed in time.
    pub async fn lost(&self) {
        self.claim.lost().await;
    }

    /// Releases the lock, or the place in its queue. After an error, it can be called again.
    pub async fn unlock(&mut self) -> Result<(), Error> {
        self.claim.release().await?.then_some(()).ok_or(Error::LockReleased)
    }
}
