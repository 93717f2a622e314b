//! Calls a member's peer port in the name of another member.

use std::net::SocketAddr;

use proto::etcdserverpb::MemberAddRequest;
use proto::raftpb::{self, MessageType};
use tokio::net::TcpStream;

use super::client::Client;
use super::http1::{self, Response};
use super::server::{Server, Setup, free_port};

/// A member with a second one that is known and does not run.
pub struct Place {
    pub server: Server,
    pub peer: SocketAddr,
    pub cluster: String,
    pub own: u64,
    /// The member that does not run.
    pub other: u64,
}

impl Place {
    /// Starts the member; the other one, which has no vote, is said to be at `other`.
    pub async fn start(other: &str) -> Self {
        Self::start_as(Setup::new(), other).await
    }

    pub async fn start_as(setup: Setup, other: &str) -> Self {
        let url = format!("http://127.0.0.1:{}", free_port());
        let server = setup
            .flag(format!("--listen-peer-urls={url}"))
            .flag(format!("--initial-advertise-peer-urls={url}"))
            .flag(format!("--initial-cluster=default={url}"))
            .start();
        let peer: SocketAddr = url.trim_start_matches("http://").parse().expect("an address");
        let add = MemberAddRequest { peer_urls: vec![other.to_owned()], is_learner: true };
        let added = Client::connect(&server).await.cluster().member_add(add).await;
        let added = added.expect("it may").into_inner();
        let other = added.member.expect("the new one").id;
        let own = added.header.expect("always there").member_id;
        let listed = http1::get(peer, "/members").await;
        let cluster = listed.header("x-etcd-cluster-id").expect("always there").to_owned();
        Self { server, peer, cluster, own, other }
    }

    /// A request with everything by which a member introduces itself.
    pub fn head(&self, request: &str) -> String {
        format!(
            "{request} HTTP/1.1\r\nHost: a\r\nX-Server-From: {:x}\r\nX-Server-Version: 3.7.5\r\n\
             X-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: {}\r\nX-Raft-To: {:x}",
            self.other, self.cluster, self.own
        )
    }

    pub async fn ask(&self, request: &str, body: &[u8]) -> Response {
        self.send(&self.head(request), body).await
    }

    pub async fn send(&self, head: &str, body: &[u8]) -> Response {
        let length = body.len();
        let mut bytes =
            format!("{head}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n").into_bytes();
        bytes.extend_from_slice(body);
        let stream = TcpStream::connect(self.peer).await.expect("it listens");
        let answer = http1::raw(stream, &bytes).await;
        answer.unwrap_or_else(|| panic!("no answer to {head:?}"))
    }

    /// Sends what is no HTTP, or not whole, and reads until the connection is closed.
    pub async fn raw(&self, bytes: &[u8]) -> Option<Response> {
        let stream = TcpStream::connect(self.peer).await.expect("it listens");
        http1::raw(stream, bytes).await
    }

    pub fn message(&self, kind: MessageType) -> raftpb::Message {
        let (from, to) = (self.other, self.own);
        raftpb::Message { r#type: kind.into(), from, to, term: 2, ..raftpb::Message::default() }
    }
}

/// A URL at which no process listens.
pub fn nowhere() -> String {
    format!("http://127.0.0.1:{}", free_port())
}
