//! Receives a member's backend as a stream, and verifies the checksum at its end.

use std::fmt;

use aws_lc_rs::digest::{self, SHA256};
use bytes::Bytes;
use proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use tonic::{Code, Streaming};

use crate::client::Leader;
use crate::link::Need;
use crate::{Client, Error};

/// The bytes of a SHA-256 digest.
const DIGEST_BYTES: usize = 32;
/// The size of a database file is a multiple of this, which shows whether a digest follows it.
const SECTOR_BYTES: u64 = 512;

/// A snapshot that is being received.
#[derive(Debug)]
pub struct Snapshot {
    version: String,
    first: Option<Bytes>,
    remaining_bytes: u64,
    rest: Streaming<SnapshotResponse>,
}

impl Client {
    /// Requests the backend of a member. Retries while members are unavailable.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        loop {
            match self.in_time(self.open_snapshot()).await {
                Err(Error::Refused { code: Code::Unavailable, text }) => {
                    tracing::warn!(target: "etcd-client", error = text, "snapshot is retried");
                    tokio::time::sleep(std::time::Duration::from_millis(25)).await;
                }
                other => return other,
            }
        }
    }

    async fn open_snapshot(&self) -> Result<Snapshot, Error> {
        self.renew_token().await?;
        let link = self.pick(Need::Answer).await?;
        let path = "/etcdserverpb.Maintenance/Snapshot";
        let request = tokio_stream::once(SnapshotRequest {});
        let opened = self.stream(&link, path, request, Leader::Optional).await;
        let mut rest: Streaming<SnapshotResponse> =
            opened.map_err(|status| self.failed(&link, &status))?;
        let first = rest.message().await?.ok_or(Error::StreamEnded)?;
        let remaining_bytes = first.remaining_bytes;
        Ok(Snapshot { version: first.version, first: Some(first.blob), remaining_bytes, rest })
    }
}

impl Snapshot {
    /// Returns the version of the member; empty before 3.6.
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Returns the next piece, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        let Some(part) = self.rest.message().await? else { return Ok(None) };
        self.remaining_bytes = part.remaining_bytes;
        Ok(Some(part.blob))
    }

    /// How many bytes the member has left to send behind the last piece.
    pub fn remaining_bytes(&self) -> u64 {
        self.remaining_bytes
    }
}

/// Verifies that the last 32 bytes of a snapshot are the digest of the data before them.
#[derive(Clone)]
pub struct Checksum {
    hasher: digest::Context,
    /// The last bytes received, which are the digest if nothing follows.
    tail: Vec<u8>,
    size: u64,
}

/// The result of the verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The digest is correct.
    Whole,
    /// The size shows that there is no digest.
    Missing,
    /// The digest is wrong.
    Wrong,
}

impl Default for Checksum {
    fn default() -> Self {
        Self { hasher: digest::Context::new(&SHA256), tail: Vec::new(), size: 0 }
    }
}

impl fmt::Debug for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checksum").field("size", &self.size).finish_non_exhaustive()
    }
}

impl Checksum {
    /// Adds the next piece.
    pub fn update(&mut self, piece: &[u8]) {
        self.size += piece.len() as u64;
        self.tail.extend_from_slice(piece);
        let done = self.tail.len().saturating_sub(DIGEST_BYTES);
        self.hasher.update(&self.tail[..done]);
        self.tail.drain(..done);
    }

    /// Bytes received.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the result for the data received.
    pub fn finish(self) -> Verdict {
        if self.size % SECTOR_BYTES != DIGEST_BYTES as u64 {
            return Verdict::Missing;
        }
        if self.hasher.finish().as_ref() == self.tail { Verdict::Whole } else { Verdict::Wrong }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(bytes: &[u8]) -> Verdict {
        let mut checksum = Checksum::default();
        for piece in bytes.chunks(7) {
            checksum.update(piece);
        }
        checksum.finish()
    }

    #[test]
    fn the_digest_is_the_last_32_bytes_however_they_arrive() {
        let mut snapshot = vec![7; 1024];
        assert_eq!(verdict(&snapshot), Verdict::Missing);
        snapshot.extend_from_slice(digest::digest(&SHA256, &snapshot).as_ref());
        assert_eq!(verdict(&snapshot), Verdict::Whole);
        snapshot[5] ^= 1;
        assert_eq!(verdict(&snapshot), Verdict::Wrong);
    }
}
