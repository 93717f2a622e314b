//! What must differ when the subject is a replica, since the reference is the only member of its cluster.
//!
//! Each such part must have the value that is right for the replica. It is then replaced by the reference's value, and the answers
//! are compared as usual.
//!
//! | answer | what the replica must give |
//! |---|---|
//! | every header | its own cluster id and member id |
//! | `Status` | the voter as leader; `isLearner`; raft indexes that are ahead by the entries of its joining |
//! | `MemberList` | the voter's list |
//! | `MoveLeader` | "not leader", unless the reference refuses the caller |

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use lab::api::Api;
use lab::grpc::Answer;
use prost::Message as _;
use proto::etcdserverpb::{
    self, MemberListRequest, MemberListResponse, ResponseHeader, StatusResponse,
};

use super::gateway;
use super::generate::Call;
use super::member::Member;

/// The tag of a message in field 1, which is the header of most responses.
const FIRST_FIELD: u8 = 0x0a;
const FAILED_PRECONDITION: &str = "9";

/// Translates a replica's answers into those of the reference.
#[derive(Clone)]
pub(crate) struct Replica {
    own: Identity,
    reference: Identity,
}

/// A server's place in its cluster, before the first step.
#[derive(Clone)]
struct Identity {
    /// Has only the cluster id and the member id.
    ids: ResponseHeader,
    leader: u64,
    raft_index: u64,
    members: Vec<etcdserverpb::Member>,
}

impl Replica {
    /// Returns `None` unless the subject is a replica.
    pub(crate) async fn of(reference: &Member, subject: &Member) -> Result<Option<Self>> {
        if !subject.is_replica() {
            return Ok(None);
        }
        let own = Identity::read(subject.voter(), true).await?;
        Ok(Some(Self { own, reference: Identity::read(reference.voter(), false).await? }))
    }

    /// Returns true if the answer to `call` differs only in its header. Other answers are translated over gRPC only.
    pub(crate) fn passes_gateway(call: &Call) -> bool {
        !["MemberList", "MoveLeader"].contains(&call.method.name)
    }

    /// Translates the replica's answer to `call`. Fails if a part that must differ is wrong.
    pub(crate) fn translate(
        &self,
        call: &Call,
        reference: &Answer,
        subject: &mut Answer,
    ) -> Result<()> {
        let is_leaders_answer = reference.code == "0" || reference.text.contains("transferee");
        if call.method.name == "MoveLeader" && is_leaders_answer {
            ensure!(
                subject.code == FAILED_PRECONDITION && subject.text == "etcdserver: not leader",
                "MoveLeader at the replica: {subject}"
            );
            subject.clone_from(reference);
            return Ok(());
        }
        for message in &mut subject.messages {
            self.translate_header(message);
            match call.method.name {
                "Status" => *message = self.status(message)?,
                "MemberList" => *message = self.member_list(message)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Replaces the replica's ids in an encoded response. Decoding it would hide differences in the encoding.
    pub(crate) fn translate_header(&self, message: &mut Bytes) {
        if let Some(translated) = self.with_other_ids(message) {
            *message = translated.into();
        }
    }

    /// Replaces the replica's ids in an answer of the gateway.
    pub(crate) fn translate_json(&self, answer: &mut gateway::Answer) {
        let (own, other) = (self.own.ids, self.reference.ids);
        for value in &mut answer.values {
            let stream = if value.get("result").is_some() { "/result" } else { "" };
            let Some(header) = value.pointer_mut(&format!("{stream}/header")) else { continue };
            let has = |name: &str, id: u64| header[name].as_str() == Some(&id.to_string());
            if has("cluster_id", own.cluster_id) && has("member_id", own.member_id) {
                header["cluster_id"] = other.cluster_id.to_string().into();
                header["member_id"] = other.member_id.to_string().into();
            }
        }
    }

    /// Descends through first fields to the header, which is one level deeper in a `RangeStream`.
    fn with_other_ids(&self, message: &[u8]) -> Option<Vec<u8>> {
        if let Some(rest) = message.strip_prefix(&self.own.ids.encode_to_vec()[..]) {
            return Some([&self.reference.ids.encode_to_vec(), rest].concat());
        }
        let mut rest = message.strip_prefix(&[FIRST_FIELD])?;
        let length = prost::decode_length_delimiter(&mut rest).ok()?;
        let (field, rest) = rest.split_at_checked(length)?;
        let field = self.with_other_ids(field)?;
        let mut head = vec![FIRST_FIELD];
        prost::encode_length_delimiter(field.len(), &mut head).ok()?;
        Some([&head, &field, rest].concat())
    }

    fn status(&self, message: &[u8]) -> Result<Bytes> {
        let mut status = StatusResponse::decode(message)?;
        ensure!(status.is_learner && status.leader == self.own.leader, "the replica's {status:?}");
        (status.is_learner, status.leader) = (false, self.reference.leader);
        for index in [&mut status.raft_index, &mut status.raft_applied_index] {
            *index = (*index + self.reference.raft_index).saturating_sub(self.own.raft_index);
        }
        Ok(status.encode_to_vec().into())
    }

    fn member_list(&self, message: &[u8]) -> Result<Bytes> {
        let mut list = MemberListResponse::decode(message)?;
        let expected = &self.own.members;
        ensure!(list.members == *expected, "the voter lists {expected:?}, the replica {list:?}");
        list.members.clone_from(&self.reference.members);
        Ok(list.encode_to_vec().into())
    }
}

impl Identity {
    /// Asks the only voter of a cluster about its learner, or about itself.
    async fn read(voter: &Api, is_learner: bool) -> Result<Self> {
        let request = MemberListRequest { linearizable: true };
        let members = voter.call(voter.cluster().member_list(request)).await?.members;
        let member = members.iter().find(|member| member.is_learner == is_learner);
        let member_id = member.context("the voter does not list the server")?.id;
        let status = voter.status().await?;
        let cluster_id = status.header.context("no header")?.cluster_id;
        let ids = ResponseHeader { cluster_id, member_id, ..ResponseHeader::default() };
        Ok(Self { ids, leader: status.leader, raft_index: status.raft_index, members })
    }
}
