//! Members: lists them, and adds, removes or updates one at a time.
//!
//! Changes are not retried: after a lost response, only the list of members shows whether the change took effect.

use proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};

use crate::call::Retry;
use crate::{Client, Error, check_peer_urls};

impl Client {
    /// Lists the members. Unless `linearizable`, the list may be outdated.
    pub async fn member_list(&self, linearizable: bool) -> Result<MemberListResponse, Error> {
        let request = MemberListRequest { linearizable };
        self.call(Retry::of_read(linearizable), "/etcdserverpb.Cluster/MemberList", request).await
    }

    /// Adds a member with `peer_urls`, as a learner if `is_learner`.
    pub async fn member_add(
        &self,
        peer_urls: Vec<String>,
        is_learner: bool,
    ) -> Result<MemberAddResponse, Error> {
        check_peer_urls(&peer_urls)?;
        let request = MemberAddRequest { peer_urls, is_learner };
        self.call(Retry::NeverSent, "/etcdserverpb.Cluster/MemberAdd", request).await
    }

    /// Adds a learner with `peer_urls` that promotes itself when it has caught up. etcd lacks this call.
    pub async fn member_add_promoting(
        &self,
        peer_urls: Vec<String>,
    ) -> Result<MemberAddResponse, Error> {
        check_peer_urls(&peer_urls)?;
        let request = MemberAddRequest { peer_urls, is_learner: true };
        self.call(Retry::NeverSent, "/quoratepb.Members/AddPromoting", request).await
    }

    /// Removes a member, and adds a learner with its URLs, which promotes itself if the member was a voter. Another member has
    /// to get this call. etcd lacks it.
    pub async fn member_replace(&self, id: u64) -> Result<MemberAddResponse, Error> {
        self.call(Retry::NeverSent, "/quoratepb.Members/Replace", MemberRemoveRequest { id }).await
    }

    /// Removes a member permanently: its id cannot be used again.
    pub async fn member_remove(&self, id: u64) -> Result<MemberRemoveResponse, Error> {
        let request = MemberRemoveRequest { id };
        self.call(Retry::NeverSent, "/etcdserverpb.Cluster/MemberRemove", request).await
    }

    /// Replaces the peer URLs of a member.
    pub async fn member_update(
        &self,
        id: u64,
        peer_urls: Vec<String>,
    ) -> Result<MemberUpdateResponse, Error> {
        check_peer_urls(&peer_urls)?;
        let request = MemberUpdateRequest { id, peer_urls };
        self.call(Retry::NeverSent, "/etcdserverpb.Cluster/MemberUpdate", request).await
    }

    /// Promotes a learner. Refused until it has caught up with the leader.
    pub async fn member_promote(&self, id: u64) -> Result<MemberPromoteResponse, Error> {
        let request = MemberPromoteRequest { id };
        self.call(Retry::NeverSent, "/etcdserverpb.Cluster/MemberPromote", request).await
    }
}
