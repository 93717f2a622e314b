//! A gRPC client for the tests: plain calls that are answered within a time, or fail the test.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use hyper_util::rt::TokioIo;
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, request_op,
};
use proto::v3electionpb::election_client::ElectionClient;
use proto::v3lockpb::lock_client::LockClient;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::server::{Server, TIMEOUT};

/// Answers may be as large as the server makes them.
const ANSWER_BYTES_MAX: usize = 1 << 30;

/// One connection.
#[derive(Debug, Clone)]
pub struct Client {
    channel: Channel,
}

impl Client {
    pub async fn connect(server: &Server) -> Self {
        Self::connect_to(server.url()).await
    }

    pub async fn connect_to(url: &str) -> Self {
        Self::try_connect(url).await.expect("it serves")
    }

    /// Connects to a process that may have ended.
    pub async fn try_connect(url: &str) -> Result<Self, tonic::transport::Error> {
        let endpoint = Endpoint::from_shared(url.to_owned()).expect("a URL").timeout(TIMEOUT);
        endpoint.connect().await.map(Self::over)
    }

    /// Speaks over a connection whose handshake is done.
    pub async fn over_tls(stream: Box<TlsStream<TcpStream>>) -> Self {
        let mut stream = Some(TokioIo::new(stream));
        let connector = tower::service_fn(move |_: http::Uri| {
            let stream = stream.take().ok_or(io::ErrorKind::NotConnected);
            async move { stream.map_err(io::Error::from) }
        });
        let endpoint = Endpoint::from_static("http://localhost");
        let connecting = in_time("a connection", endpoint.connect_with_connector(connector));
        Self::over(connecting.await.expect("it serves"))
    }

    pub fn over(channel: Channel) -> Self {
        Self { channel }
    }

    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    pub fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone())
    }

    pub fn auth(&self) -> AuthClient<Channel> {
        AuthClient::new(self.channel.clone())
    }

    /// The connection, for calls that no other method makes.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel.clone())
    }

    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel.clone())
    }

    pub fn lock(&self) -> LockClient<Channel> {
        LockClient::new(self.channel.clone())
    }

    pub fn election(&self) -> ElectionClient<Channel> {
        ElectionClient::new(self.channel.clone())
    }

    pub fn watch(&self) -> WatchClient<Channel> {
        WatchClient::new(self.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    /// Puts and gives the revision.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<i64, Status> {
        let request = PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        let response = self.kv().put(request).await?.into_inner();
        Ok(response.header.expect("always there").revision)
    }

    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        Ok(self.kv().txn(request).await?.into_inner())
    }

    /// Reads one key.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, Status> {
        let request = RangeRequest { key: key.into(), ..Default::default() };
        let response = self.kv().range(request).await?.into_inner();
        Ok(response.kvs.into_iter().next().map(|kv| kv.value))
    }

    /// Reads all keys below `prefix`.
    pub async fn list(&self, prefix: &str) -> Result<RangeResponse, Status> {
        let mut end = prefix.as_bytes().to_vec();
        *end.last_mut().expect("not empty") += 1;
        let request = RangeRequest {
            key: prefix.to_owned().into(),
            range_end: end.into(),
            ..Default::default()
        };
        Ok(self.kv().range(request).await?.into_inner())
    }
}

/// Whether a call failed because its connection or the member ended, not because it was refused.
pub fn is_lost(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal)
}

/// Waits for `future` no longer than anything may take.
pub async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    within(TIMEOUT, what, future).await
}

/// Waits for `future` for at most `timeout`.
pub async fn within<T>(timeout: Duration, what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(timeout, future).await.unwrap_or_else(|_| panic!("took too long: {what}"))
}

/// Puts `count` keys of `bytes` each below `prefix`, many at a time.
pub async fn fill(client: &Client, prefix: &str, count: usize, bytes: usize) {
    let per_txn = (1_000_000 / bytes).clamp(1, 120);
    let numbers: Vec<usize> = (0..count).collect();
    for chunk in numbers.chunks(per_txn) {
        let put = |number: &usize| RequestOp {
            request: Some(request_op::Request::RequestPut(PutRequest {
                key: format!("{prefix}{number:08}").into(),
                value: vec![b'v'; bytes].into(),
                ..Default::default()
            })),
        };
        let txn = TxnRequest { success: chunk.iter().map(put).collect(), ..Default::default() };
        client.kv().txn(txn).await.expect("acknowledged");
    }
}

/// Opens `count` connections that send `bytes` and then nothing.
pub async fn silent(address: SocketAddr, count: usize, bytes: &[u8]) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    for _ in 0..count {
        let mut stream = TcpStream::connect(address).await.expect("it listens");
        stream.write_all(bytes).await.expect("open");
        streams.push(stream);
    }
    streams
}

pub fn op(request: request_op::Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

pub fn txn(success: impl IntoIterator<Item = RequestOp>) -> TxnRequest {
    TxnRequest { success: success.into_iter().collect(), ..TxnRequest::default() }
}
