//! One member's API, with a bound on how long a call may take.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, HashKvRequest, HashKvResponse, LeaseGrantRequest,
    LeaseKeepAliveRequest, MemberAddRequest, MemberAddResponse, MoveLeaderRequest, PutRequest,
    RangeRequest, RangeResponse, StatusRequest, StatusResponse,
};
use proto::v3lockpb::lock_client::LockClient;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const LIST_BYTES_MAX: usize = 64 << 20;

/// Calls to one member. Clones share the connection, which is opened again when it is lost.
#[derive(Clone, Debug)]
pub struct Api {
    pub address: SocketAddr,
    /// For all services but Auth.
    pub token: Token,
    /// Whether an etcd may make the responses.
    pub reaches_etcd: bool,
    channel: Channel,
    timeout: Duration,
}

/// An auth token, or none.
#[derive(Clone, Debug)]
pub struct Token(pub Option<String>);

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            let token = token.parse().map_err(|error| Status::from_error(Box::new(error)))?;
            request.metadata_mut().insert("token", token);
        }
        Ok(request)
    }
}

impl Api {
    pub fn new(address: SocketAddr, timeout: Duration) -> Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
        let channel = endpoint.connect_timeout(CONNECT_TIMEOUT).tcp_nodelay(true).connect_lazy();
        Ok(Self { address, token: Token(None), reaches_etcd: false, channel, timeout })
    }

    /// The same member, with another bound.
    pub fn within(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    pub fn kv(&self) -> KvClient<InterceptedService<Channel, Token>> {
        KvClient::with_interceptor(self.channel.clone(), self.token.clone())
            .max_decoding_message_size(LIST_BYTES_MAX)
    }

    pub fn lease(&self) -> LeaseClient<InterceptedService<Channel, Token>> {
        LeaseClient::with_interceptor(self.channel.clone(), self.token.clone())
    }

    pub fn lock(&self) -> LockClient<InterceptedService<Channel, Token>> {
        LockClient::with_interceptor(self.channel.clone(), self.token.clone())
    }

    pub fn cluster(&self) -> ClusterClient<InterceptedService<Channel, Token>> {
        ClusterClient::with_interceptor(self.channel.clone(), self.token.clone())
    }

    pub fn auth(&self) -> AuthClient<Channel> {
        AuthClient::new(self.channel.clone())
    }

    pub fn maintenance(&self) -> MaintenanceClient<InterceptedService<Channel, Token>> {
        MaintenanceClient::with_interceptor(self.channel.clone(), self.token.clone())
    }

    /// Awaits `call` for as long as a call may take.
    pub async fn call<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        match tokio::time::timeout(self.timeout, call).await {
            Ok(answer) => Ok(answer?.into_inner()),
            Err(_elapsed) => Err(Status::deadline_exceeded("the client's deadline")),
        }
    }

    /// Puts and returns the revision.
    pub async fn put(&self, key: &str, value: &str) -> Result<i64, Status> {
        let request = PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..PutRequest::default()
        };
        let answer = self.call(self.kv().put(request)).await?;
        Ok(answer.header.map_or(0, |header| header.revision))
    }

    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.call(self.kv().range(request)).await
    }

    /// A linearizable read of `key`.
    pub async fn get(&self, key: &str) -> Result<RangeResponse, Status> {
        self.range(RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }).await
    }

    /// Grants a lease and returns its id.
    pub async fn grant(&self, ttl: Duration) -> Result<i64, Status> {
        let request = LeaseGrantRequest { id: 0, ttl: ttl.as_secs().cast_signed() };
        Ok(self.call(self.lease().lease_grant(request)).await?.id)
    }

    /// Renews a lease once, and returns whether it exists.
    pub async fn renew(&self, id: i64) -> Result<bool, Status> {
        // The requests end with this function. Endless ones would keep the stream open as long as the connection.
        let (_open, more) = tokio::sync::mpsc::channel(1);
        let requests =
            tokio_stream::once(LeaseKeepAliveRequest { id }).chain(ReceiverStream::new(more));
        let first = async {
            let mut responses = self.lease().lease_keep_alive(requests).await?.into_inner();
            responses.message().await.map(Response::new)
        };
        Ok(self.call(first).await?.is_some_and(|response| response.ttl > 0))
    }

    pub async fn status(&self) -> Result<StatusResponse, Status> {
        self.call(self.maintenance().status(StatusRequest {})).await
    }

    pub async fn hash(&self, revision: i64) -> Result<HashKvResponse, Status> {
        self.call(self.maintenance().hash_kv(HashKvRequest { revision })).await
    }

    pub async fn compact(&self, revision: i64) -> Result<(), Status> {
        self.call(self.kv().compact(CompactionRequest { revision, physical: false }))
            .await
            .map(drop)
    }

    pub async fn defragment(&self) -> Result<(), Status> {
        self.call(self.maintenance().defragment(DefragmentRequest::default())).await.map(drop)
    }

    pub async fn move_leader(&self, target_id: u64) -> Result<(), Status> {
        self.call(self.maintenance().move_leader(MoveLeaderRequest { target_id })).await?;
        Ok(())
    }

    pub async fn add_member(&self, peer_url: &str) -> Result<MemberAddResponse, Status> {
        let request = MemberAddRequest { peer_urls: vec![peer_url.to_owned()], is_learner: false };
        self.call(self.cluster().member_add(request)).await
    }
}

/// Whether a client tries another endpoint after this: the member said so, or the connection was lost.
pub fn is_unavailable(status: &Status) -> bool {
    let lost = std::error::Error::source(status).is_some();
    status.code() == Code::Unavailable || lost
}
