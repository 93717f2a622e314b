//! The streams to other members, for the threads that run the node: unless the load is high, they write short messages
//! themselves.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use proto::raftpb::{self, MessageType};

use super::codec::Kind;
use super::stream_writer::Stream;
use crate::runtime::message_bytes::message_bytes;
use crate::runtime::outbox::Outbox;

/// The peer thread writes the messages of a turn that has more bytes.
const SHORT_BYTES_MAX: usize = 256 << 10;

/// The open streams by member and kind.
#[derive(Debug, Default)]
pub struct Streams {
    open: Mutex<BTreeMap<(u64, Kind), Arc<Stream>>>,
}

impl Streams {
    /// Creates the node's outbox, which writes short messages to these streams.
    pub fn outbox(self: &Arc<Self>) -> Outbox {
        let streams = Arc::clone(self);
        Outbox::new(move |messages| streams.write(messages))
    }

    /// Adds a stream to a member, in place of the former one of its kind.
    pub fn attach(&self, to: (u64, Kind), stream: Arc<Stream>) {
        self.open.lock().insert(to, stream);
    }

    /// Removes the streams to a member.
    pub fn detach(&self, member: u64) {
        self.open.lock().retain(|(id, _), _| *id != member);
    }

    /// Writes short messages, with one call for each stream. Leaves those that the peer thread has to send.
    fn write(&self, messages: &mut Vec<raftpb::Message>) {
        if messages.iter().map(message_bytes).sum::<usize>() > SHORT_BYTES_MAX {
            return;
        }
        let appends = messages.iter().filter(|message| message.r#type() == MessageType::MsgApp);
        let appended: Vec<u64> = appends.map(|message| message.to).collect();
        let (streams, mut written) = (self.open.lock(), BTreeMap::new());
        messages.retain(|message| {
            // The messages of reads share the packet of an append. They need no order.
            let kinds = if appended.contains(&message.to) { &Kind::ALL } else { Kind::of(message) };
            let mut fitting =
                kinds.iter().filter_map(|kind| streams.get_key_value(&(message.to, *kind)));
            let Some((key, stream)) = fitting.find(|(_, stream)| stream.is_attached()) else {
                return true;
            };
            let is_added = is_frequent(message) && stream.add(message);
            if is_added {
                written.insert(key, stream);
            }
            !is_added
        });
        for stream in written.values() {
            stream.flush();
        }
    }
}

/// Returns whether a message belongs to a write or a read. Others are left to the peer thread, which checks that heartbeats
/// leave on time and follows the membership.
fn is_frequent(message: &raftpb::Message) -> bool {
    match message.r#type() {
        // That of a read has a request id. Those of ticks have a longer context, or none.
        MessageType::MsgHeartbeat => message.context.len() == size_of::<u64>(),
        kind => matches!(
            kind,
            MessageType::MsgApp
                | MessageType::MsgAppResp
                | MessageType::MsgHeartbeatResp
                | MessageType::MsgProp
                | MessageType::MsgReadIndex
                | MessageType::MsgReadIndexResp
        ),
    }
}
