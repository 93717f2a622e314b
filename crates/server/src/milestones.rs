//! Log lines about the stages of a start.
//!
//! They have etcd's words, because programs wait for them. For example, Testcontainers for Node
//! connects as soon as it has read `"status":"SERVING"`.

use process::logging::DETAIL;
use service::MemberHandles;

use crate::config::{Config, ETCD_VERSION, texts};

pub(crate) fn starting(config: &Config, is_initialized: bool) {
    let data_dir = config.data_dir.display();
    if is_initialized {
        tracing::info!(target: DETAIL, %data_dir, "server has already been initialized");
    } else {
        tracing::info!(target: DETAIL, %data_dir, "Initialize and start etcd server");
    }
}

/// The member has opened its data and accepts its peers. It may not have a leader yet.
pub(crate) fn started(config: &Config, member: &MemberHandles) {
    let local_member_id = format!("{:x}", member.status.member());
    tracing::info!(
        target: DETAIL,
        local_member_id,
        local_server_version = ETCD_VERSION,
        cluster_id = format!("{:x}", member.status.cluster()),
        "starting etcd server"
    );
    if let Some(version) = member.reader.membership().cluster_version {
        let cluster_version = format!("{}.{}", version.major, version.minor);
        tracing::info!(target: DETAIL, cluster_version, "enabled capabilities for version");
    }
    tracing::info!(
        target: DETAIL,
        local_member_id,
        listen_peer_urls = texts(&config.urls.listen_peer).join(","),
        listen_client_urls = texts(&config.urls.listen_client).join(","),
        "now serving peer/client/metrics"
    );
}

/// The client port is open, and the member serves all requests.
pub(crate) fn ready(member: &MemberHandles) {
    tracing::info!(
        target: DETAIL,
        local_member_id = format!("{:x}", member.status.member()),
        cluster_id = format!("{:x}", member.status.cluster()),
        "published local member to cluster through raft"
    );
    tracing::info!(target: DETAIL, "ready to serve client requests");
    tracing::info!(target: DETAIL, service = "", status = "SERVING", "grpc service status changed");
}
