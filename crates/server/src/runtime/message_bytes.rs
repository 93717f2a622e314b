//! How much memory raft messages take, and how much of it waits for the node.

use std::sync::atomic::{AtomicUsize, Ordering};

use proto::raftpb;

/// Returns what `message` counts against bounds on memory.
pub fn message_bytes(message: &raftpb::Message) -> usize {
    let entries: usize =
        message.entries.iter().map(|entry| size_of::<raftpb::Entry>() + entry.data.len()).sum();
    let snapshot = message.snapshot.as_ref().map_or(0, |snapshot| snapshot.data.len());
    size_of::<raftpb::Message>() + entries + message.context.len() + message.marks.len() + snapshot
}

/// Bytes of received messages that the node has not handled yet. Shared by the peer thread and the node thread.
#[derive(Debug, Default)]
pub struct QueuedBytes {
    bytes: AtomicUsize,
}

impl QueuedBytes {
    /// Returns the bytes that are queued now.
    pub fn get(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Adds `bytes`.
    pub fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Subtracts `bytes` of messages that will not reach the node.
    pub fn subtract(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Subtracts the bytes of `messages`, which the node handles now.
    pub fn handled(&self, messages: &[raftpb::Message]) {
        self.subtract(messages.iter().map(message_bytes).sum());
    }
}
