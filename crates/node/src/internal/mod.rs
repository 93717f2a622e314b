//! Requests that a member proposes itself: its name and client URLs, the cluster version, alarms, expired
//! leases and automatic compactions.

pub(crate) mod auto_compaction;
pub(crate) mod encode;

pub(crate) mod cluster_version;

use std::sync::Arc;

use bytes::Bytes;
use machine::membership::Version;
use machine::{Machine, Outcome, Refusal};
use prost::Message as _;
use proto::etcdserverpb::{AlarmType, InternalRaftRequest, RequestHeader};

use self::auto_compaction::{AutoCompaction, AutoCompactor};
use self::cluster_version::PeerVersions;
use crate::config::MemberConfig;
use crate::consensus::Status;
use crate::requests::proposals::Purpose;
use crate::{Now, RequestIds};

/// The state of internal requests.
#[derive(Debug)]
pub(crate) struct InternalRequests {
    pub(crate) ids: Arc<RequestIds>,
    attributes: Task,
    cluster_version: Task,
    no_space_alarm: Task,
    corrupt_alarm: Task,
    peer_versions: PeerVersions,
    compactor: AutoCompactor,
}

/// The state of a request that has at most one instance at a time.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Task {
    /// Not proposed, or proposed without an outcome.
    #[default]
    Open,
    /// Proposed.
    InFlight,
    /// Applied, and not needed again.
    Done,
}

impl InternalRequests {
    pub(crate) fn new(
        ids: RequestIds,
        auto_compaction: AutoCompaction,
        now: Now,
        revision: i64,
    ) -> Self {
        Self {
            ids: Arc::new(ids),
            attributes: Task::Open,
            cluster_version: Task::Open,
            no_space_alarm: Task::Open,
            corrupt_alarm: Task::Done,
            peer_versions: PeerVersions::Unknown,
            compactor: AutoCompactor::new(auto_compaction, now, revision),
        }
    }

    /// Returns whether name and client URLs went through the log.
    pub(crate) fn is_announced(&self) -> bool {
        self.attributes == Task::Done
    }

    /// Sets the lowest release of the other members, or `None` if it is not known.
    pub(crate) fn set_peer_versions(&mut self, lowest: Option<Version>) {
        self.peer_versions = lowest.map_or(PeerVersions::Incomplete, PeerVersions::Lowest);
    }

    /// Returns the requests to be proposed now, other than those for leases.
    pub(crate) fn due(
        &mut self,
        member: &MemberConfig,
        status: &Status,
        machine: &Machine,
    ) -> Vec<(Purpose, InternalRaftRequest)> {
        let mut due = Vec::new();
        let membership = machine.membership();
        if status.leader == 0 {
            return due;
        }
        if self.attributes == Task::Open && membership.member(member.id).is_some() {
            let request = encode::attributes(member.id, &member.name, &member.client_urls);
            due.push((Purpose::Attributes, request));
        }
        if self.corrupt_alarm == Task::Open {
            due.push((Purpose::CorruptAlarm, encode::alarm(member.id, AlarmType::Corrupt)));
        }
        if status.is_leader() && status.has_committed_in_term && self.cluster_version == Task::Open
        {
            let peers = if membership.members().len() == 1 {
                PeerVersions::Lowest(cluster_version::CURRENT)
            } else {
                std::mem::take(&mut self.peer_versions)
            };
            let current = membership.cluster_version;
            if let Some(version) = cluster_version::next(current, peers, &membership.downgrade) {
                let request = encode::cluster_version(&version.to_string());
                due.push((Purpose::ClusterVersion, request));
            }
        }
        due
    }

    /// Makes the CORRUPT alarm for this member due until it is applied.
    pub(crate) fn raise_corrupt_alarm(&mut self) {
        self.corrupt_alarm = Task::Open;
    }

    /// Returns whether the NOSPACE alarm has to be raised.
    pub(crate) fn needs_no_space_alarm(&self, machine: &Machine) -> bool {
        self.no_space_alarm != Task::InFlight && !machine.reader().has_alarm(AlarmType::Nospace)
    }

    /// Returns the revision to compact to, if an automatic compaction is due.
    pub(crate) fn compaction(&mut self, now: Now, revision: i64, is_leader: bool) -> Option<i64> {
        self.compactor.tick(now, revision, is_leader)
    }

    /// Adds a header to `request` and encodes it; returns it with its id. While authentication is enabled, the header
    /// names the user `root`: members refuse to revoke a lease for a user who may not delete its keys.
    pub(crate) fn encode(
        &self,
        mut request: InternalRaftRequest,
        machine: &Machine,
    ) -> (u64, Bytes) {
        let id = self.ids.next();
        let mut header = RequestHeader { id, ..RequestHeader::default() };
        if machine.is_auth_enabled() {
            machine::ROOT.clone_into(&mut header.username);
            header.auth_revision = machine.auth_revision();
        }
        request.header = Some(header);
        (id, request.encode_to_vec().into())
    }

    /// Records that a request was proposed.
    pub(crate) fn proposed(&mut self, purpose: Purpose) {
        if let Some(task) = self.task(purpose) {
            *task = Task::InFlight;
        }
    }

    /// Handles the outcome of a request.
    pub(crate) fn applied(&mut self, purpose: Purpose, outcome: &Outcome, now: Now) {
        if let Err(refusal) = &outcome.result {
            tracing::warn!(?purpose, %refusal, "internal request refused");
        }
        if let Some(task) = self.task(purpose) {
            let is_done = matches!(purpose, Purpose::Attributes | Purpose::CorruptAlarm);
            *task = if is_done { Task::Done } else { Task::Open };
        }
        if let Purpose::Compaction(revision) = purpose
            && matches!(outcome.result, Ok(_) | Err(Refusal::Compacted))
        {
            self.compactor.done(now, revision);
        }
    }

    /// Makes requests without an outcome due again.
    pub(crate) fn timed_out(&mut self, purposes: Vec<Purpose>) {
        for purpose in purposes {
            let message = match purpose {
                Purpose::Attributes => "failed to publish local member to cluster through raft",
                Purpose::LeaseRevoke => "failed to revoke lease",
                _ => "internal request timed out",
            };
            tracing::warn!(?purpose, error = "etcdserver: request timed out", "{message}");
            if let Some(task) = self.task(purpose) {
                *task = Task::Open;
            }
        }
    }

    /// Returns the state of a request, or `None` for one that is derived from other state: the lessor returns leases
    /// again as long as they are expired, and a compaction follows with the next interval.
    fn task(&mut self, purpose: Purpose) -> Option<&mut Task> {
        match purpose {
            Purpose::Attributes => Some(&mut self.attributes),
            Purpose::ClusterVersion => Some(&mut self.cluster_version),
            Purpose::NoSpaceAlarm => Some(&mut self.no_space_alarm),
            Purpose::CorruptAlarm => Some(&mut self.corrupt_alarm),
            Purpose::LeaseRevoke | Purpose::LeaseCheckpoint | Purpose::Compaction(_) => None,
        }
    }
}
