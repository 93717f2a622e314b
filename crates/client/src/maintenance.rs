//! Maintenance: alarms, status, hashes, defragmentation, leadership transfer, downgrades.
//!
//! Except for alarms and downgrades, these concern the member that responds.

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, MoveLeaderRequest, MoveLeaderResponse,
    StatusRequest, StatusResponse,
};

use crate::call::Retry;
use crate::{Client, Error};

impl Client {
    /// Lists all alarms of all members.
    pub async fn alarm_list(&self) -> Result<AlarmResponse, Error> {
        self.alarm(AlarmRequest::default()).await
    }

    /// Disarms all current alarms. The response has no header.
    pub async fn alarm_disarm_all(&self) -> Result<AlarmResponse, Error> {
        let mut disarmed = AlarmResponse::default();
        for alarm in self.alarm_list().await?.alarms {
            let request = AlarmRequest {
                action: AlarmAction::Deactivate.into(),
                member_id: alarm.member_id,
                alarm: alarm.alarm,
            };
            disarmed.alarms.extend(self.alarm(request).await?.alarms);
        }
        Ok(disarmed)
    }

    async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, Error> {
        self.call(Retry::Repeatable, "/etcdserverpb.Maintenance/Alarm", request).await
    }

    /// Returns the status of a member.
    pub async fn status(&self) -> Result<StatusResponse, Error> {
        self.call(Retry::Local, "/etcdserverpb.Maintenance/Status", StatusRequest {}).await
    }

    /// Returns the hash of a member's history up to `revision`; zero is the latest.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse, Error> {
        self.call(Retry::Local, "/etcdserverpb.Maintenance/HashKV", HashKvRequest { revision })
            .await
    }

    /// Defragments a member's storage.
    pub async fn defragment(&self) -> Result<DefragmentResponse, Error> {
        self.call(Retry::NeverSent, "/etcdserverpb.Maintenance/Defragment", DefragmentRequest {})
            .await
    }

    /// Validates, enables or cancels a downgrade to `version`.
    pub async fn downgrade(
        &self,
        action: DowngradeAction,
        version: String,
    ) -> Result<DowngradeResponse, Error> {
        let request = DowngradeRequest { action: action.into(), version };
        self.call(Retry::NeverSent, "/etcdserverpb.Maintenance/Downgrade", request).await
    }

    /// Transfers the leadership to another voting member. The member that is asked has to be the leader.
    pub async fn move_leader(&self, target_id: u64) -> Result<MoveLeaderResponse, Error> {
        self.call(
            Retry::Repeatable,
            "/etcdserverpb.Maintenance/MoveLeader",
            MoveLeaderRequest { target_id },
        )
        .await
    }
}
