//! Makes the `:authority` of HTTP/2 requests on a Unix socket acceptable to h2.
//!
//! gRPC clients in C, Python and Java name the socket by its path, and h2 resets a stream whose authority is no host
//! name. So the bytes that a host name cannot have are replaced before h2 reads them. Lengths stay, and with them the
//! client's table of headers. These clients do not compress the authority; a compressed one is left as it is.

const PREFACE_BYTES: usize = 24;
const HEAD_BYTES: usize = 9;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
const NAME: &[u8] = b":authority";
/// Its index in HPACK's static table.
const INDEX: usize = 1;

/// Follows the frames of a connection from its first byte. h2 deals with whatever is malformed.
#[derive(Debug)]
pub(super) struct AuthorityFilter {
    /// The part of the next frame's head that has arrived.
    head: Vec<u8>,
    /// The rest of the current frame, in order.
    has_pad_length: bool,
    before: usize,
    block: usize,
    after: usize,
    field: Field,
}

/// The position in a header field (RFC 7541 §6).
#[derive(Debug, Clone, Copy)]
enum Field {
    /// At the first byte of an integer.
    Begin(Integer),
    /// At a later byte of one.
    More {
        integer: Integer,
        value: usize,
        shift: u32,
    },
    /// In a literal name, which so far equals [`NAME`] or does not.
    Name {
        left: usize,
        is_authority: bool,
    },
    Value {
        left: usize,
        is_authority: bool,
    },
}

/// What an integer stands for. A length knows whether its string may be a plain authority.
#[derive(Debug, Clone, Copy)]
enum Integer {
    /// A whole field, or the size of the table.
    Alone,
    NameIndex,
    NameLength(bool),
    ValueLength(bool),
}

const NEXT_FIELD: Field = Field::Begin(Integer::Alone);

impl AuthorityFilter {
    pub(super) fn new() -> Self {
        let (head, field) = (Vec::with_capacity(HEAD_BYTES), NEXT_FIELD);
        Self { head, has_pad_length: false, before: PREFACE_BYTES, block: 0, after: 0, field }
    }

    /// Corrects the next bytes of the connection.
    pub(super) fn filter(&mut self, mut bytes: &mut [u8]) {
        while let Some(first) = bytes.first_mut() {
            let mut used = 1;
            if std::mem::take(&mut self.has_pad_length) {
                self.after = usize::from(*first).min(self.block);
                self.block -= self.after;
            } else if self.before > 0 {
                used = self.before.min(bytes.len());
                self.before -= used;
            } else if self.block > 0 {
                self.block -= 1;
                self.field = self.field.next(first);
            } else if self.after > 0 {
                self.after -= 1;
            } else {
                self.head.push(*first);
                self.begin_frame();
            }
            bytes = &mut bytes[used..];
        }
    }

    fn begin_frame(&mut self) {
        let [a, b, c, kind, flags, _, _, _, _] = self.head[..] else { return };
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        self.head.clear();
        match kind {
            HEADERS => {
                self.has_pad_length = flags & PADDED != 0 && length > 0;
                let length = length - usize::from(self.has_pad_length);
                self.before = if flags & PRIORITY != 0 { PRIORITY_BYTES.min(length) } else { 0 };
                (self.block, self.field) = (length - self.before, NEXT_FIELD);
            }
            CONTINUATION => self.block = length,
            _ => self.before = length,
        }
    }
}

impl Field {
    fn next(self, byte: &mut u8) -> Self {
        match self {
            Self::Begin(integer) => {
                let is_plain = *byte & 0x80 == 0;
                let (integer, mask) = match (integer, *byte) {
                    (Integer::NameLength(_), _) => (Integer::NameLength(is_plain), 0x7f),
                    (Integer::ValueLength(is), _) => (Integer::ValueLength(is && is_plain), 0x7f),
                    (_, 0x80..) => (Integer::Alone, 0x7f),
                    (_, 0x40..) => (Integer::NameIndex, 0x3f),
                    (_, 0x20..) => (Integer::Alone, 0x1f),
                    (_, _) => (Integer::NameIndex, 0x0f),
                };
                let value = usize::from(*byte & mask);
                if *byte & mask == mask {
                    return Self::More { integer, value, shift: 0 };
                }
                Self::after(integer, value)
            }
            Self::More { integer, value, shift } => {
                let value = value.saturating_add(usize::from(*byte & 0x7f) << shift);
                if *byte & 0x80 != 0 {
                    return Self::More { integer, value, shift: (shift + 7).min(21) };
                }
                Self::after(integer, value)
            }
            Self::Name { left, is_authority } => {
                let is_authority = is_authority && NAME[NAME.len() - left] == *byte;
                Self::name(left - 1, is_authority)
            }
            Self::Value { left, is_authority } => {
                if is_authority && !byte.is_ascii_alphanumeric() && *byte != b'.' {
                    *byte = b'-';
                }
                Self::value(left - 1, is_authority)
            }
        }
    }

    fn after(integer: Integer, value: usize) -> Self {
        match integer {
            Integer::Alone => NEXT_FIELD,
            Integer::NameIndex if value == 0 => Self::Begin(Integer::NameLength(true)),
            Integer::NameIndex => Self::Begin(Integer::ValueLength(value == INDEX)),
            Integer::NameLength(is_plain) => Self::name(value, is_plain && value == NAME.len()),
            Integer::ValueLength(is_authority) => Self::value(value, is_authority),
        }
    }

    fn name(left: usize, is_authority: bool) -> Self {
        match left {
            0 => Self::Begin(Integer::ValueLength(is_authority)),
            _ => Self::Name { left, is_authority },
        }
    }

    fn value(left: usize, is_authority: bool) -> Self {
        if left == 0 { NEXT_FIELD } else { Self::Value { left, is_authority } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    fn connection(authority: &[u8]) -> Vec<u8> {
        let long = [&b"\x00\x01a\x7f\x01"[..], &[b'/'; 128]].concat();
        [
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
            frame(0, 0, b"\x41\x04/a/b"),
            frame(HEADERS, 0, &[&b"\x83\x44\x02/p"[..], &long, b"\x41\x04", authority].concat()),
            frame(HEADERS, PADDED | PRIORITY, b"\x02\x41\x04/a/\x3f\xe1\x1f\x00\x0a:auth//"),
            frame(CONTINUATION, 0, &[&b"ority\x04"[..], authority, b"\x41\x82//"].concat()),
        ]
        .concat()
    }

    #[test]
    fn only_authorities_change_wherever_reads_end() {
        for piece in [1, 2, 7, 1000] {
            let (mut bytes, mut filter) = (connection(b"/a%b"), AuthorityFilter::new());
            bytes.chunks_mut(piece).for_each(|bytes| filter.filter(bytes));
            assert_eq!(bytes, connection(b"-a-b"), "{piece}");
        }
    }
}
