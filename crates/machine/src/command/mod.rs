//! Decodes log entries.
//!
//! A request has one payload; if there were several, the order of [`PAYLOADS`] decides. Everything
//! that cannot be decoded is a fault, because a skipped entry would make members diverge without
//! notice. Only the selected payload is decoded, and its byte strings are slices of the entry.

mod auth;
mod conf_change;
pub(crate) mod empty_revocation;
mod mistyped;

use bytes::Bytes;
use prost::{DecodeError, Message};
use proto::etcdserverpb as pb;
use proto::membershippb;

use crate::fault::EntryFault;
use crate::membership::Member;
use crate::nesting::{DeepTxn, TxnDecodeError, decode_txn};
use crate::request_kind::RequestKind;
use crate::schema;
use crate::wire::{skip_field, take_bytes, take_varint};
pub(crate) use auth::{AuthRequest, NAME_BYTES_MAX};
pub(crate) use conf_change::decode_conf_change;
pub(crate) use mistyped::Shape;

/// The decoded request of an entry.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Command {
    /// Without effect: the first entry of a leader's term, or one for tests of downgrades.
    NoOp,
    ClusterVersion {
        version: String,
    },
    Attributes {
        id: u64,
        name: String,
        client_urls: Vec<String>,
    },
    Downgrade {
        is_enabled: bool,
        version: String,
    },
    Range(pb::RangeRequest),
    Put(pb::PutRequest),
    DeleteRange(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    DeepTxn(DeepTxn),
    Compaction {
        revision: i64,
    },
    LeaseGrant {
        id: i64,
        ttl: i64,
    },
    LeaseRevoke {
        id: i64,
    },
    LeaseCheckpoint(Vec<pb::LeaseCheckpoint>),
    Alarm(pb::AlarmRequest),
    Auth(AuthRequest),
}

/// A decoded entry.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Request {
    /// The request id, by which the proposer finds the waiting caller; 0 for a no-op.
    pub(crate) id: u64,
    pub(crate) kind: RequestKind,
    pub(crate) command: Command,
}

/// The user who proposed an entry, from its header, or who sent a request. A member has
/// authenticated the user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Author {
    /// The user's name.
    pub username: Bytes,
    /// The auth revision at which the user was authenticated; 0 without a user.
    pub revision: u64,
}

const ID: u64 = 1;
const LEGACY: u64 = 2;
const HEADER: u64 = 100;

/// Payload fields in the order in which they are looked for.
const PAYLOADS: [Payload; 30] = [
    Payload::new(1300, "cluster_version_set", RequestKind::ClusterVersionSet),
    Payload::new(1301, "cluster_member_attr_set", RequestKind::ClusterMemberAttrSet),
    Payload::new(1302, "downgrade_info_set", RequestKind::DowngradeInfoSet),
    Payload::new(9900, "downgrade_version_test", RequestKind::NoOp),
    Payload::new(3, "range", RequestKind::Range),
    Payload::new(4, "put", RequestKind::Put),
    Payload::new(5, "delete_range", RequestKind::DeleteRange),
    Payload::new(6, "txn", RequestKind::Txn),
    Payload::new(7, "compaction", RequestKind::Compaction),
    Payload::new(8, "lease_grant", RequestKind::LeaseGrant),
    Payload::new(9, "lease_revoke", RequestKind::LeaseRevoke),
    Payload::new(11, "lease_checkpoint", RequestKind::LeaseCheckpoint),
    Payload::new(10, "alarm", RequestKind::Alarm),
    Payload::new(1012, "authenticate", RequestKind::Authenticate),
    Payload::new(1000, "auth_enable", RequestKind::AuthEnable),
    Payload::new(1011, "auth_disable", RequestKind::AuthDisable),
    Payload::new(1013, "auth_status", RequestKind::AuthStatus),
    Payload::new(1100, "auth_user_add", RequestKind::AuthUserAdd),
    Payload::new(1101, "auth_user_delete", RequestKind::AuthUserDelete),
    Payload::new(1103, "auth_user_change_password", RequestKind::AuthUserChangePassword),
    Payload::new(1104, "auth_user_grant_role", RequestKind::AuthUserGrantRole),
    Payload::new(1102, "auth_user_get", RequestKind::AuthUserGet),
    Payload::new(1105, "auth_user_revoke_role", RequestKind::AuthUserRevokeRole),
    Payload::new(1200, "auth_role_add", RequestKind::AuthRoleAdd),
    Payload::new(1203, "auth_role_grant_permission", RequestKind::AuthRoleGrantPermission),
    Payload::new(1202, "auth_role_get", RequestKind::AuthRoleGet),
    Payload::new(1204, "auth_role_revoke_permission", RequestKind::AuthRoleRevokePermission),
    Payload::new(1201, "auth_role_delete", RequestKind::AuthRoleDelete),
    Payload::new(1106, "auth_user_list", RequestKind::AuthUserList),
    Payload::new(1107, "auth_role_list", RequestKind::AuthRoleList),
];

#[derive(Debug, Clone, Copy)]
struct Payload {
    field: u64,
    name: &'static str,
    kind: RequestKind,
}

impl Payload {
    const fn new(field: u64, name: &'static str, kind: RequestKind) -> Self {
        Self { field, name, kind }
    }
}

/// Decodes an entry's data.
pub(crate) fn decode(data: &Bytes) -> Result<Request, EntryFault> {
    if data.is_empty() {
        return Ok(Request { id: 0, kind: RequestKind::NoOp, command: Command::NoOp });
    }
    let Some(envelope) = Envelope::decode(data) else {
        return legacy(data.clone());
    };
    if let Some(nested) = envelope.legacy {
        // A legacy request has its method in the same field. That is text, so it does not decode as
        // a nested request.
        let is_nested = LegacyRequest::decode(nested.clone()).is_ok_and(|r| !r.method.is_empty());
        return legacy(if is_nested { nested } else { data.clone() });
    }
    let Some((position, bytes)) = envelope.payload else {
        return Err(EntryFault::UnknownRequest { field: envelope.unknown });
    };
    let id = match envelope.id {
        0 => envelope.header_id.ok_or(EntryFault::NoRequestId)?,
        id => id,
    };
    let Payload { name: request, kind, .. } = PAYLOADS[position];
    let command = decode_command(kind, bytes)
        .map_err(|source| EntryFault::Undecodable { request, source })?;
    Ok(Request { id, kind, command })
}

/// Decodes an entry that is in the log, and so has to be applied even if [`decode`] refuses it as a proposal.
pub(crate) fn decode_committed(data: &Bytes) -> Result<Request, EntryFault> {
    decode(data).or_else(|fault| decode(&Shape::Entry.without_mistyped(data).ok_or(fault)?))
}

/// Returns the id by which the proposer of an entry finds its caller.
pub fn request_id(data: &Bytes) -> Option<u64> {
    Some(decode(data).ok()?.id)
}

/// Returns the id of the lease that an entry grants.
pub fn granted_lease(data: &Bytes) -> Option<i64> {
    let (position, bytes) = Envelope::decode(data)?.payload?;
    match PAYLOADS[position].kind {
        RequestKind::LeaseGrant => Some(pb::LeaseGrantRequest::decode(bytes).ok()?.id),
        _ => None,
    }
}

/// Returns whether an entry revokes a lease.
pub fn revokes_lease(data: &Bytes) -> bool {
    let payload = Envelope::decode(data).and_then(|envelope| envelope.payload);
    payload.is_some_and(|(position, _)| PAYLOADS[position].kind == RequestKind::LeaseRevoke)
}

/// The top-level fields of a request.
#[derive(Debug, Default)]
struct Envelope {
    id: u64,
    header_id: Option<u64>,
    legacy: Option<Bytes>,
    /// Position in [`PAYLOADS`] and encoded payload.
    payload: Option<(usize, Bytes)>,
    /// The number of an unknown field.
    unknown: u64,
}

impl Envelope {
    fn decode(data: &Bytes) -> Option<Self> {
        let mut out = Self::default();
        let mut input: &[u8] = data;
        while !input.is_empty() {
            let tag = take_varint(&mut input)?;
            match (tag >> 3, tag & 7) {
                (ID, 0) => out.id = take_varint(&mut input)?,
                (HEADER, 2) => out.header_id = Some(header_id(take_bytes(&mut input)?)?),
                (LEGACY, 2) => out.legacy = Some(data.slice_ref(take_bytes(&mut input)?)),
                (field, 2) => out.take_payload(field, data.slice_ref(take_bytes(&mut input)?)),
                (field, _) => {
                    out.unknown = field;
                    skip_field(&mut input, tag)?;
                }
            }
        }
        Some(out)
    }

    fn take_payload(&mut self, field: u64, bytes: Bytes) {
        let Some(position) = PAYLOADS.iter().position(|payload| payload.field == field) else {
            self.unknown = field;
            return;
        };
        if self.payload.as_ref().is_none_or(|(present, _)| position <= *present) {
            self.payload = Some((position, bytes));
        }
    }
}

fn header_id(mut header: &[u8]) -> Option<u64> {
    let mut id = 0;
    while !header.is_empty() {
        let tag = take_varint(&mut header)?;
        if tag == ID << 3 {
            id = take_varint(&mut header)?;
        } else {
            skip_field(&mut header, tag)?;
        }
    }
    Some(id)
}

/// Reads the author of an entry. Only needed while authentication is enabled.
pub(crate) fn author(data: &Bytes) -> Author {
    // Entries without a request and legacy ones have no author.
    let header = header(data).unwrap_or_default();
    Author { username: header.username.into(), revision: header.auth_revision }
}

fn header(data: &Bytes) -> Result<pb::RequestHeader, DecodeError> {
    /// A request with its header only.
    #[derive(Clone, PartialEq, Message)]
    struct Headed {
        #[prost(message, optional, tag = "100")]
        header: Option<pb::RequestHeader>,
    }
    Ok(Headed::decode(data.clone())?.header.unwrap_or_default())
}

/// Returns whether etcd, too, can decode an entry that decodes here: it decodes the whole header
/// and every payload, not only the one that is executed.
pub(crate) fn decodes_at_etcd(data: &Bytes) -> bool {
    let mut input: &[u8] = data;
    let mut payloads = 0;
    while let Some(tag) = take_varint(&mut input) {
        match tag >> 3 {
            // The fields of a legacy request have the same numbers as payloads.
            LEGACY => return true,
            field => payloads += usize::from(PAYLOADS.iter().any(|known| known.field == field)),
        }
        if skip_field(&mut input, tag).is_none() {
            return false;
        }
    }
    payloads <= 1 && header(data).is_ok()
}

fn decode_command(kind: RequestKind, bytes: Bytes) -> Result<Command, DecodeError> {
    fn message<M: Message + Default>(bytes: Bytes) -> Result<M, DecodeError> {
        M::decode(bytes)
    }
    Ok(match kind {
        RequestKind::NoOp => Command::NoOp,
        RequestKind::ClusterVersionSet => {
            let request: membershippb::ClusterVersionSetRequest = message(bytes)?;
            Command::ClusterVersion { version: request.ver }
        }
        RequestKind::ClusterMemberAttrSet => {
            let request: membershippb::ClusterMemberAttrSetRequest = message(bytes)?;
            let attributes = request.member_attributes.unwrap_or_default();
            Command::Attributes {
                id: request.member_id,
                name: attributes.name,
                client_urls: attributes.client_urls,
            }
        }
        RequestKind::DowngradeInfoSet => {
            let request: membershippb::DowngradeInfoSetRequest = message(bytes)?;
            Command::Downgrade { is_enabled: request.enabled, version: request.ver }
        }
        RequestKind::Range => Command::Range(message(bytes)?),
        RequestKind::Put => Command::Put(message(bytes)?),
        RequestKind::DeleteRange => Command::DeleteRange(message(bytes)?),
        RequestKind::Txn => match decode_txn(bytes.clone()) {
            Ok(txn) => Command::Txn(txn),
            Err(TxnDecodeError::TooDeep) => Command::DeepTxn(DeepTxn::decode(bytes)?),
            Err(TxnDecodeError::Malformed(error)) => return Err(error),
        },
        RequestKind::Compaction => {
            let request: pb::CompactionRequest = message(bytes)?;
            Command::Compaction { revision: request.revision }
        }
        RequestKind::LeaseGrant => {
            let request: pb::LeaseGrantRequest = message(bytes)?;
            Command::LeaseGrant { id: request.id, ttl: request.ttl }
        }
        RequestKind::LeaseRevoke => {
            let request: pb::LeaseRevokeRequest = message(bytes)?;
            Command::LeaseRevoke { id: request.id }
        }
        RequestKind::LeaseCheckpoint => {
            let request: pb::LeaseCheckpointRequest = message(bytes)?;
            Command::LeaseCheckpoint(request.checkpoints)
        }
        RequestKind::Alarm => Command::Alarm(message(bytes)?),
        auth => Command::Auth(AuthRequest::decode(auth, bytes)?),
    })
}

/// The fields of a legacy (v2) request that occur in logs of etcd 3.5.
#[derive(Clone, PartialEq, prost::Message)]
struct LegacyRequest {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    method: String,
    #[prost(string, tag = "3")]
    path: String,
    #[prost(string, tag = "4")]
    val: String,
}

/// Returns the path in the v2 API that an entry changes which no release of ours can apply, if it does.
pub fn legacy_path(data: &Bytes) -> Option<String> {
    match decode(data) {
        Err(EntryFault::Legacy { path, .. }) => Some(path),
        Ok(_) | Err(_) => None,
    }
}

fn legacy(data: Bytes) -> Result<Request, EntryFault> {
    let request = LegacyRequest::decode(data)
        .map_err(|source| EntryFault::Undecodable { request: "request", source })?;
    let refuse =
        || EntryFault::Legacy { method: request.method.clone(), path: request.path.clone() };
    let (kind, command) = match request.method.as_str() {
        // Reads and clock entries of etcd 2, without effect on our state.
        "SYNC" | "QGET" => (RequestKind::NoOp, Command::NoOp),
        "PUT" if request.path == "/0/version" => {
            let version = request.val.clone();
            (RequestKind::ClusterVersionSet, Command::ClusterVersion { version })
        }
        "PUT" => {
            let id = member_of_path(&request.path).ok_or_else(refuse)?;
            let member = schema::decode_member(request.val.as_bytes()).ok_or_else(refuse)?;
            let Member { name, client_urls, .. } = member;
            (RequestKind::ClusterMemberAttrSet, Command::Attributes { id, name, client_urls })
        }
        _ => return Err(refuse()),
    };
    Ok(Request { id: request.id, kind, command })
}

fn member_of_path(path: &str) -> Option<u64> {
    let id = path.strip_prefix("/0/members/")?.strip_suffix("/attributes")?;
    u64::from_str_radix(id, 16).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn request() -> pb::InternalRaftRequest {
        pb::InternalRaftRequest {
            header: Some(pb::RequestHeader { id: 7, ..Default::default() }),
            ..Default::default()
        }
    }

    fn decode_message(message: &impl Message) -> Result<Request, EntryFault> {
        decode(&message.encode_to_vec().into())
    }

    #[test]
    fn the_id_is_field_one_or_else_the_headers() {
        let put = pb::PutRequest { key: "k".into(), ..Default::default() };
        let mut message = pb::InternalRaftRequest { put: Some(put.clone()), ..request() };
        let expected = Command::Put(put);
        assert_eq!(
            decode_message(&message),
            Ok(Request { id: 7, kind: RequestKind::Put, command: expected.clone() })
        );
        message.id = 9;
        assert_eq!(
            decode_message(&message),
            Ok(Request { id: 9, kind: RequestKind::Put, command: expected })
        );
        message = pb::InternalRaftRequest { id: 0, header: None, ..message };
        assert_eq!(decode_message(&message), Err(EntryFault::NoRequestId));
    }

    #[test]
    fn of_several_payloads_the_first_in_order_counts() {
        let message = pb::InternalRaftRequest {
            put: Some(pb::PutRequest::default()),
            txn: Some(pb::TxnRequest::default()),
            downgrade_info_set: Some(membershippb::DowngradeInfoSetRequest {
                enabled: true,
                ver: "3.6.0".into(),
            }),
            ..request()
        };
        let command = Command::Downgrade { is_enabled: true, version: "3.6.0".into() };
        assert_eq!(
            decode_message(&message),
            Ok(Request { id: 7, kind: RequestKind::DowngradeInfoSet, command })
        );
    }

    #[test]
    fn unknown_payloads_are_faults() {
        assert_eq!(decode_message(&request()), Err(EntryFault::UnknownRequest { field: 0 }));
        // Field 2000, two bytes long.
        let mut data = request().encode_to_vec();
        data.extend_from_slice(b"\x82\x7d\x02hi");
        assert_eq!(decode(&data.into()), Err(EntryFault::UnknownRequest { field: 2000 }));
    }

    #[test]
    fn an_entry_names_its_author() {
        let header = pb::RequestHeader { id: 7, username: "alice".into(), auth_revision: 3 };
        let put = Some(pb::PutRequest::default());
        let message = pb::InternalRaftRequest { header: Some(header), put, ..Default::default() };
        let expected = Author { username: "alice".into(), revision: 3 };
        assert_eq!(author(&message.encode_to_vec().into()), expected);
        assert_eq!(author(&Bytes::new()), Author::default());
    }

    #[test]
    fn legacy_entries_of_the_two_known_shapes_are_read() {
        let version = LegacyRequest {
            id: 3,
            method: "PUT".into(),
            path: "/0/version".into(),
            val: "3.5.0".into(),
        };
        let command = Command::ClusterVersion { version: "3.5.0".into() };
        let kind = RequestKind::ClusterVersionSet;
        assert_eq!(decode_message(&version), Ok(Request { id: 3, kind, command }));

        let attributes = LegacyRequest {
            path: "/0/members/8e9e05c52164694d/attributes".into(),
            val: r#"{"name":"m1","clientURLs":["http://c:1"]}"#.into(),
            ..version.clone()
        };
        let command = Command::Attributes {
            id: 0x8e9e_05c5_2164_694d,
            name: "m1".into(),
            client_urls: vec!["http://c:1".into()],
        };
        let request = Request { id: 3, kind: RequestKind::ClusterMemberAttrSet, command };
        assert_eq!(decode_message(&attributes), Ok(request.clone()));

        // Inside field 2 of a request.
        let mut nested = vec![0x12];
        prost::encoding::encode_varint(attributes.encoded_len() as u64, &mut nested);
        nested.extend(attributes.encode_to_vec());
        assert_eq!(decode(&nested.into()), Ok(request));

        let other = LegacyRequest { path: "/1/key".into(), ..version };
        assert!(matches!(decode_message(&other), Err(EntryFault::Legacy { .. })));
    }

    proptest! {
        #[test]
        fn decoding_survives_any_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..128)) {
            // As an entry, and as the transaction in one.
            let mut entry = vec![0x08, 1, 0x32, u8::try_from(bytes.len()).unwrap()];
            entry.extend(&bytes);
            let _ = [bytes, entry].map(|data| decode_committed(&data.into()));
        }
    }
}
