//! The snapshot stream: a bbolt image of everything at one moment, then its SHA-256 (`etcd-files.md` §7).

use std::time::Duration;

use aws_lc_rs::digest::{self, SHA256};
use bytes::Bytes;
use futures_util::future::try_join;
use machine::membership::{Membership, Version};
use machine::{Image, ReadError, Reader};
use proto::etcdserverpb::SnapshotResponse;
use rpc::api::errors;
use rpc::api::payload::{Payload, framed};
use rpc::api::status::{Code, Status};
use rpc::api::streams::{Disconnected, ResponseStream};
use storage::bolt::writer;

use crate::admission::{self, Permit};
use crate::context::Context;

/// Bytes of the image per message, a page less than in etcd. For a message of more than 32 KiB,
/// grpc-go clears a buffer of 1 MiB, which takes a third of the CPU time of `etcdctl`.
const BLOB_BYTES: usize = 28 << 10;
/// How often a snapshot checks whether what was applied when it was requested is durable.
const DURABLE_POLL: Duration = Duration::from_millis(2);
/// Bytes of the image that are read at a time.
const AHEAD_BYTES: usize = 512 << 10;

pub(crate) async fn stream(
    context: &Context,
    permit: &Permit<'_>,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    let version = storage_version(&context.cluster());
    let version = version.map_or_else(String::new, |version| version.to_string());
    let started = context.now();
    // A follower may lag. Without a leader, a snapshot of what the member has is the way to rescue its data.
    let has_leader = || context.status().leader() != 0;
    if has_leader() {
        context
            .read_index()
            .await
            .or_else(|error| if has_leader() { Err(error) } else { Ok(()) })?;
    }
    wait_until_durable(context).await?;
    let _held = permit.responses().reserve_response(3 * AHEAD_BYTES).await?;
    let reader = context.reader().clone();
    let making =
        run_step(context, move || Ok(Box::new(Making::new(reader.snapshot()?.image()?, version))))
            .await?;
    // The image may have data from after the caller lost the right.
    Box::pin(admission::confirm(context, permit)).await?;
    // In steps, so that a slow client occupies no thread. Each runs while the messages of the one before are sent.
    let (mut making, mut messages) = run_step(context, move || making.step()).await?;
    while !messages.is_empty() {
        let sent = async {
            for message in messages {
                out.send(Payload::framed(message))
                    .await
                    .map_err(|Disconnected| errors::CANCELED)?;
                // The thread has other calls to serve.
                context.runtime.yield_now().await;
            }
            Ok(())
        };
        ((making, messages), ()) = try_join(run_step(context, move || making.step()), sent).await?;
    }
    context.stats.snapshot.observe(context.since(started));
    Ok(())
}

/// Runs a step of making an image on the threads for long work.
async fn run_step<T: Send + 'static>(
    context: &Context,
    work: impl FnOnce() -> Result<T, ImageError> + Send + 'static,
) -> Result<T, Status> {
    context.workers.snapshots.run(work).await?.map_err(|error| {
        if let ImageError::Image(writer::Error::Source(fault @ storage::Fault::Expired { .. })) =
            &error
        {
            return Status::new(Code::Aborted, fault.to_string());
        }
        tracing::error!(%error, "failed to make a snapshot");
        context.stats.read_failed();
        Status::new(Code::Unknown, error.to_string())
    })
}

/// Asks for a commit, and waits until the backend holds everything that is applied now.
pub(crate) async fn wait_until_durable(context: &Context) -> Result<(), Status> {
    poll_until_durable(context, Reader::poll_durable).await
}

/// Waits until `is_durable` holds for the index that is applied now.
pub(crate) async fn poll_until_durable(
    context: &Context,
    is_durable: fn(&Reader, u64) -> bool,
) -> Result<(), Status> {
    let applied = context.status().applied_index();
    while !is_durable(context.reader(), applied) {
        if context.node.has_ended() {
            return Err(errors::STOPPED);
        }
        context.sleep(DURABLE_POLL).await;
    }
    Ok(())
}

/// Makes a snapshot's messages, off the serving thread: the image, its checksum and their encoding.
struct Making {
    image: Image,
    /// AWS-LC is twice as fast as `sha2` on a CPU without SHA instructions.
    digest: digest::Context,
    /// Bytes of the image that are not in a message yet.
    remaining: u64,
    version: String,
    is_complete: bool,
}

impl Making {
    fn new(image: Image, version: String) -> Self {
        let remaining = image.image_len();
        Self {
            image,
            digest: digest::Context::new(&SHA256),
            remaining,
            version,
            is_complete: false,
        }
    }

    /// Makes the messages, framed, of about the next [`AHEAD_BYTES`]; the last message has the checksum, and none follows.
    fn step(mut self: Box<Self>) -> Result<(Box<Self>, Vec<Bytes>), ImageError> {
        if self.is_complete {
            return Ok((self, Vec::new()));
        }
        let mut ahead = Vec::new();
        self.is_complete = !self.image.fill_piece(&mut ahead, AHEAD_BYTES)?;
        self.digest.update(&ahead);
        let mut ahead = Bytes::from(ahead);
        let mut messages = Vec::with_capacity(ahead.len() / BLOB_BYTES + 2);
        while !ahead.is_empty() {
            let blob = ahead.split_to(ahead.len().min(BLOB_BYTES));
            self.remaining -= blob.len() as u64;
            messages.push(self.message(blob));
        }
        if self.is_complete {
            let digest = self.digest.clone().finish();
            messages.push(self.message(Bytes::copy_from_slice(digest.as_ref())));
        }
        Ok((self, messages))
    }

    fn message(&self, blob: Bytes) -> Bytes {
        let version = self.version.clone();
        framed(&SnapshotResponse { header: None, remaining_bytes: self.remaining, blob, version })
    }
}

/// Why an image is not complete.
#[derive(Debug, thiserror::Error)]
enum ImageError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Image(#[from] writer::Error),
}

/// Returns the version of the store's layout: the cluster's, once it is decided.
pub fn storage_version(cluster: &Membership) -> Option<Version> {
    cluster.cluster_version
}
