//! The two stream encodings between members (`peer/protocol.md` §3): frames of raft messages in an
//! endless body.
//!
//! * `message`: a length and a message.
//! * `msgapp`: appends, and what leaves together with one. Most appends continue where the one before ended: both ends remember the term and index that the
//!   last append reached, and such an append is sent as its entries and the commit index.
//!
//! All integers are big-endian and 64 bits wide. Input is not trusted: memory is allocated only for bytes that have
//! arrived.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use prost::Message as _;
use proto::raftpb::{self, MessageType};
use storage::LogPosition;

use super::bounded_decode::{self, DECODED_BYTES_MAX, InvalidMessage};

/// The longest message or entry, and the longest frame, as in etcd.
const FRAME_BYTES_MAX: u64 = 512 << 20;

/// What an entry counts against [`FRAME_BYTES_MAX`] besides its bytes.
const ENTRY_BYTES: u64 = bounded_decode::ENTRY_BYTES as u64;

/// The longest heartbeat whose report is read: enough for hundreds of members.
const REPORT_BYTES_MAX: usize = 16 << 10;

/// Bytes of an integer.
const NUMBER: u64 = 8;

/// First bytes of frames on a `msgapp` stream.
const LINK_HEARTBEAT: u8 = 0;
const APPEND_ENTRIES: u8 = 1;
const APPEND: u8 = 2;

/// The two kinds of streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Appends from a leader.
    MsgApp,
    /// All other messages, and appends while the other stream is down.
    Message,
}

impl Kind {
    /// Both kinds.
    pub const ALL: [Self; 2] = [Self::MsgApp, Self::Message];

    /// Returns the streams that can carry a message, the preferred one first (`peer/protocol.md` §6.1).
    pub fn of(message: &raftpb::Message) -> &'static [Self] {
        if message.r#type() == MessageType::MsgApp { &Self::ALL } else { &[Self::Message] }
    }

    /// The kind in the stream's URL path.
    pub fn path(self) -> &'static str {
        match self {
            Self::MsgApp => "msgapp",
            Self::Message => "message",
        }
    }
}

/// Returns the position that a stream of appends has reached with `message`.
fn end_of(message: &raftpb::Message) -> LogPosition {
    let index = message.entries.last().map_or(message.index, |entry| entry.index);
    LogPosition { index, term: message.term }
}

/// Encodes one stream.
#[derive(Debug)]
pub struct Encoder {
    kind: Kind,
    reached: LogPosition,
    /// The history in the last full message. Short frames have no field for it.
    history: u64,
}

impl Encoder {
    /// Creates the encoder of a new stream.
    pub fn new(kind: Kind) -> Self {
        Self { kind, reached: LogPosition::default(), history: 0 }
    }

    /// Appends the frame of `message` to `out`.
    pub fn encode(&mut self, message: &raftpb::Message, out: &mut BytesMut) {
        match self.kind {
            Kind::Message => put_message(message, out),
            Kind::MsgApp => self.encode_append(message, out),
        }
    }

    fn encode_append(&mut self, message: &raftpb::Message, out: &mut BytesMut) {
        let joins = self.reached == LogPosition { index: message.index, term: message.log_term }
            && message.log_term == message.term
            && message.r#type() == MessageType::MsgApp
            && message.history == self.history;
        if !joins {
            out.put_u8(APPEND);
            put_message(message, out);
            (self.reached, self.history) = (end_of(message), message.history);
            return;
        }
        out.put_u8(APPEND_ENTRIES);
        out.put_u64(message.entries.len() as u64);
        for entry in &message.entries {
            let length = entry.encoded_len();
            out.reserve(length + size_of::<u64>());
            out.put_u64(length as u64);
            entry.encode_raw(out);
        }
        out.put_u64(message.commit);
        self.reached.index += message.entries.len() as u64;
    }

    /// Appends a heartbeat frame.
    pub fn encode_heartbeat(&self, out: &mut BytesMut) {
        match self.kind {
            Kind::MsgApp => out.put_u8(LINK_HEARTBEAT),
            Kind::Message => put_message(&link_heartbeat(), out),
        }
    }
}

/// Returns the frame of a report on a [`Kind::Message`] stream: a heartbeat with one more field. Members that do not know
/// reports skip it, and their raft never sees it.
pub fn report_frame(report: raftpb::HealthReport) -> Vec<u8> {
    let mut message = link_heartbeat().encode_to_vec();
    raftpb::LinkHeartbeat { report: Some(report) }.encode_raw(&mut message);
    [&(message.len() as u64).to_be_bytes(), &message[..]].concat()
}

fn put_message(message: &raftpb::Message, out: &mut BytesMut) {
    let length = message.encoded_len();
    out.reserve(length + size_of::<u64>());
    out.put_u64(length as u64);
    message.encode_raw(out);
}

fn link_heartbeat() -> raftpb::Message {
    raftpb::Message { r#type: MessageType::MsgHeartbeat.into(), ..raftpb::Message::default() }
}

/// Data that no member sends.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// A frame of an unknown kind.
    #[error("unknown type {0} of a frame")]
    FrameType(u8),
    /// A frame that is too long.
    #[error("a frame of {0} bytes or more is too long")]
    TooLong(u64),
    /// An invalid entry.
    #[error("cannot decode: {0}")]
    Undecodable(#[from] prost::DecodeError),
    /// An invalid message.
    #[error(transparent)]
    InvalidMessage(#[from] InvalidMessage),
}

/// Decodes one stream, which may arrive in pieces of any length.
#[derive(Debug)]
pub struct Decoder {
    kind: Kind,
    /// The sending member.
    from: u64,
    /// The receiving member.
    to: u64,
    reached: LogPosition,
    /// The history in the last full message, which applies to the short frames after it.
    history: u64,
    input: Input,
    state: State,
    /// Bytes of heartbeats since the last call of [`Decoder::take_heartbeat_bytes`].
    heartbeat_bytes: usize,
    report: Option<raftpb::HealthReport>,
}

#[derive(Debug)]
enum State {
    FrameType,
    MessageLength,
    Message(u64),
    Count,
    EntryLength(Entries),
    Entry(Entries, u64),
    Commit(Entries),
}

/// The entries of the frame so far.
#[derive(Debug, Default)]
struct Entries {
    /// Entries that are still to come.
    left: u64,
    /// What the entries count together.
    bytes: u64,
    read: Vec<raftpb::Entry>,
}

impl Entries {
    fn next(self) -> State {
        if self.left == 0 { State::Commit(self) } else { State::EntryLength(self) }
    }
}

impl Decoder {
    /// Creates the decoder of a stream from member `from` to member `to`.
    pub fn new(kind: Kind, from: u64, to: u64) -> Self {
        let state = first_state(kind);
        let (reached, input) = (LogPosition::default(), Input::default());
        Self { kind, from, to, reached, history: 0, input, state, heartbeat_bytes: 0, report: None }
    }

    /// Returns and resets the count of heartbeat bytes.
    pub fn take_heartbeat_bytes(&mut self) -> usize {
        std::mem::take(&mut self.heartbeat_bytes)
    }

    /// Removes and returns the newest report.
    pub fn take_report(&mut self) -> Option<raftpb::HealthReport> {
        self.report.take()
    }

    /// Decodes `data` and appends complete messages to `messages`. After an error the stream cannot be used.
    pub fn decode(
        &mut self,
        bytes: Bytes,
        messages: &mut Vec<raftpb::Message>,
    ) -> Result<(), Malformed> {
        self.input.add(bytes);
        while let Some(taken) = self.input.take(self.needed()) {
            let state = std::mem::replace(&mut self.state, State::FrameType);
            self.state = self.step(state, taken, messages)?;
        }
        Ok(())
    }

    /// The number of bytes that the present state consumes.
    fn needed(&self) -> u64 {
        match self.state {
            State::FrameType => 1,
            State::MessageLength | State::Count | State::EntryLength(_) | State::Commit(_) => {
                NUMBER
            }
            State::Message(length) | State::Entry(_, length) => length,
        }
    }

    fn step(
        &mut self,
        state: State,
        mut taken: Bytes,
        messages: &mut Vec<raftpb::Message>,
    ) -> Result<State, Malformed> {
        Ok(match state {
            State::FrameType => match taken.get_u8() {
                LINK_HEARTBEAT => {
                    self.heartbeat_bytes += 1;
                    State::FrameType
                }
                APPEND_ENTRIES => State::Count,
                APPEND => State::MessageLength,
                other => return Err(Malformed::FrameType(other)),
            },
            State::MessageLength => State::Message(bounded(taken.get_u64())?),
            State::Message(_) => {
                let bytes = taken.len();
                let message = bounded_decode::message(taken.clone())?;
                if self.kind == Kind::MsgApp {
                    (self.reached, self.history) = (end_of(&message), message.history);
                }
                if is_link_heartbeat(&message) {
                    self.heartbeat_bytes += bytes;
                    self.read_report(taken)?;
                } else {
                    messages.push(message);
                }
                first_state(self.kind)
            }
            State::Count => {
                let left = taken.get_u64();
                let unpacked = left.saturating_mul(ENTRY_BYTES);
                if unpacked > DECODED_BYTES_MAX as u64 {
                    return Err(Malformed::TooLong(unpacked));
                }
                Entries { left, ..Entries::default() }.next()
            }
            State::EntryLength(mut entries) => {
                let length = bounded(taken.get_u64())?;
                entries.bytes = bounded(entries.bytes + length + ENTRY_BYTES)?;
                State::Entry(entries, length)
            }
            State::Entry(mut entries, _) => {
                entries.read.push(raftpb::Entry::decode(taken)?);
                entries.left -= 1;
                entries.next()
            }
            State::Commit(entries) => {
                messages.push(self.joined(entries.read, taken.get_u64()));
                State::FrameType
            }
        })
    }

    fn read_report(&mut self, heartbeat: Bytes) -> Result<(), Malformed> {
        if heartbeat.len() <= REPORT_BYTES_MAX
            && let Some(report) = raftpb::LinkHeartbeat::decode(heartbeat)?.report
        {
            self.report = Some(report);
        }
        Ok(())
    }

    /// Builds the append that continues where the one before ended.
    fn joined(&mut self, entries: Vec<raftpb::Entry>, commit: u64) -> raftpb::Message {
        let LogPosition { index, term } = self.reached;
        self.reached.index = index.saturating_add(entries.len() as u64);
        raftpb::Message {
            r#type: MessageType::MsgApp.into(),
            from: self.from,
            to: self.to,
            term,
            log_term: term,
            index,
            entries,
            history: self.history,
            commit,
            ..raftpb::Message::default()
        }
    }
}

fn first_state(kind: Kind) -> State {
    match kind {
        Kind::MsgApp => State::FrameType,
        Kind::Message => State::MessageLength,
    }
}

fn bounded(bytes: u64) -> Result<u64, Malformed> {
    if bytes > FRAME_BYTES_MAX { Err(Malformed::TooLong(bytes)) } else { Ok(bytes) }
}

fn is_link_heartbeat(message: &raftpb::Message) -> bool {
    message.r#type() == MessageType::MsgHeartbeat && message.from == 0 && message.to == 0
}

/// Bytes that have arrived. Data that lies in one piece is returned without a copy.
#[derive(Debug, Default)]
struct Input {
    rest: Bytes,
    /// The beginning of the next item, when it arrives in several pieces.
    partial: BytesMut,
}

impl Input {
    /// Adds data.
    fn add(&mut self, bytes: Bytes) {
        debug_assert!(self.rest.is_empty(), "what is left over is in the partial piece");
        self.rest = bytes;
    }

    /// Returns the next `needed` bytes, if they have arrived.
    fn take(&mut self, needed: u64) -> Option<Bytes> {
        // A frame that does not fit into the address space does not arrive either.
        let needed = usize::try_from(needed).unwrap_or(usize::MAX);
        if self.partial.is_empty() && self.rest.len() >= needed {
            return Some(self.rest.split_to(needed));
        }
        let missing = needed - self.partial.len();
        let more = self.rest.split_to(missing.min(self.rest.len()));
        self.partial.extend_from_slice(&more);
        (self.partial.len() == needed).then(|| self.partial.split().freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> raftpb::Entry {
        let data = Bytes::from(format!("entry {index}"));
        raftpb::Entry { r#type: 0, term, index, data }
    }

    fn append(term: u64, index: u64, log_term: u64, count: u64) -> raftpb::Message {
        raftpb::Message {
            r#type: MessageType::MsgApp.into(),
            from: 1,
            to: 2,
            term,
            log_term,
            index,
            entries: (index + 1..=index + count).map(|index| entry(index, term)).collect(),
            commit: index,
            ..raftpb::Message::default()
        }
    }

    #[test]
    fn a_report_is_a_heartbeat_of_the_stream_and_no_message() {
        let report = raftpb::HealthReport { priority: 7, hears: vec![2, 3], ..Default::default() };
        let (mut decoder, mut messages) = (Decoder::new(Kind::Message, 1, 2), Vec::new());
        decoder.decode(report_frame(report.clone()).into(), &mut messages).unwrap();
        assert_eq!((decoder.take_report(), messages), (Some(report), Vec::new()));
    }

    #[test]
    fn short_frames_keep_the_history_of_their_messages() {
        let sent: Vec<raftpb::Message> = (7..)
            .zip([0, 0, 5, 5, 6])
            .map(|(index, history)| raftpb::Message { history, ..append(3, index, 3, 1) })
            .collect();
        assert_eq!(decoded(Kind::MsgApp, &encoded(Kind::MsgApp, &sent), 100), Ok(sent));
    }

    #[test]
    fn other_messages_between_appends_keep_their_type() {
        let heartbeat =
            raftpb::Message { r#type: MessageType::MsgHeartbeat.into(), ..append(3, 8, 3, 0) };
        let sent = vec![append(3, 7, 3, 1), heartbeat, append(3, 8, 3, 1)];
        assert_eq!(decoded(Kind::MsgApp, &encoded(Kind::MsgApp, &sent), 100), Ok(sent));
    }

    /// Appends of one leader: a probe, entries, a commit only, a jump back, another term.
    fn appends() -> Vec<raftpb::Message> {
        vec![
            append(3, 7, 2, 0),
            append(3, 7, 2, 2),
            append(3, 9, 3, 1),
            append(3, 10, 3, 0),
            append(3, 10, 3, 5),
            append(3, 9, 3, 6),
            append(3, 15, 3, 1),
            append(5, 16, 3, 1),
            append(5, 17, 5, 1),
        ]
    }

    fn others() -> Vec<raftpb::Message> {
        let kinds = [MessageType::MsgAppResp, MessageType::MsgVote, MessageType::MsgReadIndex];
        let message = |kind: MessageType| raftpb::Message {
            r#type: kind.into(),
            from: 2,
            to: 1,
            term: 4,
            index: 77,
            reject: true,
            reject_hint: 70,
            context: Bytes::from_static(b"context"),
            ..append(3, 7, 2, 1)
        };
        kinds.map(message).into()
    }

    fn encoded(kind: Kind, messages: &[raftpb::Message]) -> Bytes {
        let mut encoder = Encoder::new(kind);
        let mut out = BytesMut::new();
        for message in messages {
            encoder.encode_heartbeat(&mut out);
            encoder.encode(message, &mut out);
        }
        out.freeze()
    }

    fn decoded(kind: Kind, bytes: &Bytes, piece: usize) -> Result<Vec<raftpb::Message>, Malformed> {
        let mut decoder = Decoder::new(kind, 1, 2);
        let mut messages = Vec::new();
        for piece in bytes.chunks(piece) {
            decoder.decode(Bytes::copy_from_slice(piece), &mut messages)?;
        }
        Ok(messages)
    }

    #[test]
    fn encoded_messages_are_decoded_from_pieces_of_any_length() {
        for (kind, messages) in
            [(Kind::MsgApp, appends()), (Kind::Message, [appends(), others()].concat())]
        {
            let bytes = encoded(kind, &messages);
            for piece in [1, 2, 7, 8, 9, 64, bytes.len()] {
                assert_eq!(decoded(kind, &bytes, piece).as_ref(), Ok(&messages), "{piece}");
            }
        }
    }

    #[test]
    fn appends_that_join_are_short_and_the_first_never_does() {
        let types: Vec<u8> = appends()
            .iter()
            .scan(Encoder::new(Kind::MsgApp), |encoder, message| {
                let mut out = BytesMut::new();
                encoder.encode(message, &mut out);
                Some(out[0])
            })
            .collect();
        assert_eq!(types, [2, 2, 1, 1, 1, 2, 1, 2, 1]);
    }

    /// Heartbeats as sent by members of 3.5 and 3.7, and by 3.6 (§3.1).
    #[test]
    fn link_heartbeats_of_all_releases_are_passed_over() {
        let of_3_5 = [
            0x08, 0x08, 0x10, 0x00, 0x18, 0x00, 0x20, 0x00, 0x28, 0x00, 0x30, 0x00, 0x40, 0x00,
            0x4a, 0x0a, 0x12, 0x08, 0x0a, 0x02, 0x28, 0x00, 0x10, 0x00, 0x18, 0x00, 0x50, 0x00,
            0x58, 0x00,
        ];
        let of_3_6 = [
            0x08, 0x08, 0x10, 0x00, 0x18, 0x00, 0x20, 0x00, 0x28, 0x00, 0x30, 0x00, 0x40, 0x00,
            0x50, 0x00, 0x58, 0x00, 0x68, 0x00,
        ];
        for heartbeat in [&of_3_5[..], &of_3_6, &[0x08, 0x08]] {
            let mut bytes = BytesMut::new();
            bytes.put_u64(heartbeat.len() as u64);
            bytes.put_slice(heartbeat);
            assert_eq!(decoded(Kind::Message, &bytes.freeze(), 5), Ok(vec![]));
        }
    }

    #[test]
    fn invalid_frames_are_refused_before_memory_is_allocated() {
        let long = [&[2][..], &u64::MAX.to_be_bytes()].concat();
        assert_eq!(decoded(Kind::MsgApp, &long.into(), 100), Err(Malformed::TooLong(u64::MAX)));
        let many = [&[1][..], &(1_u64 << 40).to_be_bytes()].concat();
        assert!(matches!(decoded(Kind::MsgApp, &many.into(), 100), Err(Malformed::TooLong(_))));
        assert_eq!(
            decoded(Kind::MsgApp, &Bytes::from_static(&[3]), 1),
            Err(Malformed::FrameType(3))
        );
        let no_message = [&1_u64.to_be_bytes()[..], &[0xff]].concat();
        assert!(matches!(
            decoded(Kind::Message, &no_message.into(), 100),
            Err(Malformed::InvalidMessage(_))
        ));
    }

    #[test]
    fn a_length_that_is_claimed_is_not_allocated() {
        let mut decoder = Decoder::new(Kind::Message, 1, 2);
        let claimed = Bytes::copy_from_slice(&FRAME_BYTES_MAX.to_be_bytes());
        let mut messages = Vec::new();
        decoder.decode(claimed, &mut messages).expect("it may be");
        decoder.decode(Bytes::from_static(b"12345"), &mut messages).expect("some of it");
        assert!(decoder.input.partial.capacity() < 1024);
    }
}
