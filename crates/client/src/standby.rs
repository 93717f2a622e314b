//! The Standby service, which only Quorate has. Each call concerns the member that responds.

use proto::quoratepb::{StandbyRequest, StandbyStatus};

use crate::client::Leader;
use crate::codec::{decode, encode};
use crate::link::Need;
use crate::{Client, Error};

/// A method of the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StandbyCall {
    /// Describes the replica.
    Status,
    /// Stores a plan, and leaves the old cluster.
    Detach,
    /// Carries out the stored plan.
    Promote,
    /// Discards the stored plan.
    Cancel,
}

impl Client {
    /// Makes one attempt of a call. The client should have one endpoint and no credentials: those are in the request.
    pub async fn standby(
        &self,
        call: StandbyCall,
        request: StandbyRequest,
    ) -> Result<StandbyStatus, Error> {
        let path = match call {
            StandbyCall::Status => "/quoratepb.Standby/Status",
            StandbyCall::Detach => "/quoratepb.Standby/Detach",
            StandbyCall::Promote => "/quoratepb.Standby/Promote",
            StandbyCall::Cancel => "/quoratepb.Standby/Cancel",
        };
        let link = self.pick(Need::Answer).await?;
        let sent = self.unary(&link, path, self.request(encode(&request), Leader::Optional));
        self.bound(sent).await?.and_then(decode).map_err(|status| self.failed(&link, &status))
    }
}
