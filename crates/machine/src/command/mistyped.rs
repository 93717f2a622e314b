//! Fields that have a known number but another wire type.
//!
//! etcd 3.7 takes them for unknown fields: it ignores them, but keeps them in its log entries, users and roles. Our
//! decoders refuse them, which would let any client of an etcd member stop this member.

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::encode_varint;
use proto::{authpb, etcdserverpb as pb};

use super::{PAYLOADS, decode_command};
use crate::request_kind::RequestKind;
use crate::wire::{skip_field, take_bytes, take_varint};

const DELIMITED: u64 = 2;
const GROUP_START: u64 = 3;
const GROUP_END: u64 = 4;
/// The tag of a number in field 15, which no [`Shape`] has.
const UNKNOWN_TAG: u8 = 15 << 3;

/// The type of a message that holds what a client has sent.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Shape {
    Entry,
    Request(RequestKind),
    Compare,
    Op,
    User,
    UserOptions,
    Role,
    Permission,
}

impl Shape {
    /// Returns a copy of `data` with unknown fields in the place of mistyped ones; `None` if it is malformed.
    pub(crate) fn without_mistyped(self, data: &[u8]) -> Option<Bytes> {
        let mut copy = data.to_vec();
        // No recursion: transactions nest thousands of levels deep.
        let mut open = vec![(self, 0..data.len())];
        while let Some((shape, span)) = open.pop() {
            let mut input = &data[span.clone()];
            let place = |rest: &[u8]| span.end - rest.len();
            while !input.is_empty() {
                let start = place(input);
                let tag = take_varint(&mut input)?;
                if let Some(inner) = shape.field(tag >> 3).filter(|_| tag & 7 == DELIMITED) {
                    let len = take_bytes(&mut input)?.len();
                    open.push((inner, place(input) - len..place(input)));
                    continue;
                }
                skip_field_or_group(&mut input, tag)?;
                if !shape.takes(tag) {
                    blank(&mut copy[start..place(input)]);
                }
            }
        }
        Some(copy.into())
    }

    fn field(self, number: u64) -> Option<Self> {
        Some(match (self, number) {
            (Self::Entry, _) => Self::Request(PAYLOADS.iter().find(|it| it.field == number)?.kind),
            (Self::Request(RequestKind::Txn), 1) => Self::Compare,
            (Self::Request(RequestKind::Txn), 2 | 3) => Self::Op,
            (Self::Op, 1) => Self::Request(RequestKind::Range),
            (Self::Op, 2) => Self::Request(RequestKind::Put),
            (Self::Op, 3) => Self::Request(RequestKind::DeleteRange),
            (Self::Op, 4) => Self::Request(RequestKind::Txn),
            (Self::Request(RequestKind::AuthUserAdd), 3) | (Self::User, 4) => Self::UserOptions,
            (Self::Request(RequestKind::AuthRoleGrantPermission) | Self::Role, 2) => {
                Self::Permission
            }
            _ => return None,
        })
    }

    /// Asks the decoder whether it takes a field with `tag` and the value zero. A group has no such value.
    fn takes(self, tag: u64) -> bool {
        let mut field = Vec::new();
        encode_varint(tag, &mut field);
        let value_bytes = match tag & 7 {
            1 => 8,
            5 => 4,
            _ => 1,
        };
        field.resize(field.len() + value_bytes, 0);
        let field = Bytes::from(field);
        match self {
            // Members write these themselves.
            Self::Entry | Self::User | Self::Role => true,
            Self::Request(kind) => decode_command(kind, field).is_ok(),
            Self::Compare => pb::Compare::decode(field).is_ok(),
            Self::Op => pb::RequestOp::decode(field).is_ok(),
            Self::UserOptions => authpb::UserAddOptions::decode(field).is_ok(),
            Self::Permission => authpb::Permission::decode(field).is_ok(),
        }
    }
}

fn skip_field_or_group(input: &mut &[u8], mut tag: u64) -> Option<()> {
    let mut depth = 0_usize;
    loop {
        if tag >> 3 == 0 {
            return None;
        }
        match tag & 7 {
            GROUP_START => depth += 1,
            GROUP_END => depth = depth.checked_sub(1)?,
            _ => skip_field(input, tag)?,
        }
        if depth == 0 {
            return Some(());
        }
        tag = take_varint(input)?;
    }
}

/// Overwrites a field with unknown ones, so that the lengths of the messages around it stay right.
fn blank(field: &mut [u8]) {
    for pair in field.rchunks_exact_mut(2) {
        pair.copy_from_slice(&[UNKNOWN_TAG, 0]);
    }
    if field.len() % 2 == 1 {
        field[..3].copy_from_slice(&[UNKNOWN_TAG, 0x80, 0]);
    }
}
