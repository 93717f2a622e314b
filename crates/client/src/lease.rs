//! Leases: grant, revoke, list, renew once.

use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use tokio_stream::Stream;
use tonic::{Code, Streaming};

use crate::call::Retry;
use crate::client::Leader;
use crate::error::LEASE_NOT_FOUND;
use crate::link::{HEAD_START, Link, Need};
use crate::{Client, Error};

impl Client {
    /// Grants a lease of `ttl` seconds with an id that the server chooses.
    pub async fn lease_grant(&self, ttl: i64) -> Result<LeaseGrantResponse, Error> {
        let request = LeaseGrantRequest { ttl, id: 0 };
        self.call(Retry::NeverSent, "/etcdserverpb.Lease/LeaseGrant", request).await
    }

    /// Revokes a lease, which deletes its keys.
    pub async fn lease_revoke(&self, id: i64) -> Result<LeaseRevokeResponse, Error> {
        let request = LeaseRevokeRequest { id };
        self.call(Retry::Repeatable, "/etcdserverpb.Lease/LeaseRevoke", request).await
    }

    /// Revokes a lease unless a key has it, and otherwise fails as if there were no such lease.
    /// Only a leader of Quorate takes this call, and only from an administrator.
    pub async fn lease_revoke_empty(&self, id: i64) -> Result<LeaseRevokeResponse, Error> {
        let request = LeaseRevokeRequest { id };
        self.call(Retry::Repeatable, "/quoratepb.Leases/RevokeEmpty", request).await
    }

    /// Returns the remaining TTL of a lease, with its keys if `keys`.
    pub async fn lease_time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        let request = LeaseTimeToLiveRequest { id, keys };
        self.call(Retry::Repeatable, "/etcdserverpb.Lease/LeaseTimeToLive", request).await
    }

    /// Lists all leases.
    pub async fn lease_leases(&self) -> Result<LeaseLeasesResponse, Error> {
        self.call(Retry::Repeatable, "/etcdserverpb.Lease/LeaseLeases", LeaseLeasesRequest {}).await
    }

    /// Renews a lease once. Retries while members are unavailable.
    pub async fn lease_keep_alive_once(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        loop {
            match self.in_time(self.renew_lease(id)).await {
                Ok(answer) if answer.ttl <= 0 => {
                    return Err(Error::refused(Code::NotFound, LEASE_NOT_FOUND));
                }
                Ok(answer) => return Ok(answer),
                Err(error) if error.is_final() => return Err(error),
                Err(_unavailable) => {}
            }
        }
    }

    async fn renew_lease(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        self.renew_token().await?;
        let link = self.pick(Need::Quorum).await?;
        let renewal = async {
            let requests = tokio_stream::once(LeaseKeepAliveRequest { id });
            let mut answers = self.renewals(&link, requests, Leader::Optional).await?;
            answers.message().await?.ok_or(Error::StreamEnded)
        };
        self.unless_replaced(&link, Need::Quorum, HEAD_START, renewal).await
    }

    /// Opens a stream for renewals.
    pub(crate) async fn renewals(
        &self,
        link: &Link,
        requests: impl Stream<Item = LeaseKeepAliveRequest> + Send + 'static,
        leader: Leader,
    ) -> Result<Streaming<LeaseKeepAliveResponse>, Error> {
        let opened =
            self.stream(link, "/etcdserverpb.Lease/LeaseKeepAlive", requests, leader).await;
        opened.map_err(|status| self.failed(link, &status))
    }
}
