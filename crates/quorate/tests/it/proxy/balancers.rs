//! Balancers between the proxy and its member that end connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lab::frames::{DATA, GOAWAY, RST_STREAM, frame};
use lab::testing::client::{Client, in_time};
use lab::testing::proxy::{grant, proxy};
use lab::testing::server::Setup;
use proto::etcdserverpb::LeaseRevokeRequest;
use proto::v3lockpb::LockRequest;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tonic::Code;

const IDLE_MAX: Duration = Duration::from_secs(10);
/// The first request with this value gets the balancer's own frame.
const MARKER: &str = "marker";
const STREAM_ID_MAX: u32 = u32::MAX >> 1;
const REFUSED_STREAM: u32 = 7;

/// What a balancer answers the marked request with.
#[derive(Debug, Clone, Copy)]
enum Refusal {
    /// It accepts the streams up to this one.
    GoAway(u32),
    /// HAProxy sends that even if a member has read the request.
    RefusedStream,
}

/// Returns the URL of a balancer that closes idle connections. The marked request never reaches
/// the member.
async fn balancer(member: SocketAddr, refusal: Refusal) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    let has_sent = Arc::new(AtomicBool::new(false));
    tokio::spawn(async move {
        while let Ok((client, _address)) = listener.accept().await {
            tokio::spawn(relay(client, member, refusal, Arc::clone(&has_sent)));
        }
    });
    url
}

async fn relay(
    mut client: TcpStream,
    member: SocketAddr,
    refusal: Refusal,
    has_sent: Arc<AtomicBool>,
) -> std::io::Result<()> {
    let mut member = TcpStream::connect(member).await?;
    let (mut request, mut response) = (vec![0; 4096], vec![0; 4096]);
    loop {
        tokio::select! {
            Ok(len @ 1..) = client.read(&mut request) => {
                let is_marked = String::from_utf8_lossy(&request[..len]).contains(MARKER);
                if is_marked && !has_sent.swap(true, Ordering::Relaxed) {
                    return client.write_all(&frame_of(refusal, &request[..len])).await;
                }
                member.write_all(&request[..len]).await?;
            }
            Ok(len @ 1..) = member.read(&mut response) => client.write_all(&response[..len]).await?,
            () = tokio::time::sleep(IDLE_MAX) => return Ok(()),
        }
    }
}

fn frame_of(refusal: Refusal, mut request: &[u8]) -> Vec<u8> {
    match refusal {
        Refusal::GoAway(last) => frame(GOAWAY, 0, 0, &[last.to_be_bytes(), [0; 4]].concat()),
        Refusal::RefusedStream => {
            while request[3] != DATA {
                request = &request[9 + usize::from(u16::from_be_bytes([request[1], request[2]]))..];
            }
            let stream = u32::from_be_bytes([request[5], request[6], request[7], request[8]]);
            frame(RST_STREAM, 0, stream, &REFUSED_STREAM.to_be_bytes())
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_is_repeated_only_if_a_goaway_has_refused_it() {
    for (refusal, result) in [
        (Refusal::GoAway(0), Ok(2)),
        (Refusal::GoAway(STREAM_ID_MAX), Err(Code::Unavailable)),
        (Refusal::RefusedStream, Err(Code::Unavailable)),
    ] {
        let member = Setup::new().start();
        let (_proxy, client) = proxy(&balancer(member.address(), refusal).await, &[]).await;
        assert_eq!(client.put("k", MARKER).await.map_err(|it| it.code()), result);
        let written = Client::connect(&member).await.get("k").await.unwrap();
        assert_eq!(written.is_some(), result.is_ok());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_lock_outlasts_the_idle_timeout() {
    let member = Setup::new().start();
    let (_proxy, client) = proxy(&balancer(member.address(), Refusal::GoAway(0)).await, &[]).await;
    let direct = Client::connect(&member).await;
    let (holder, waiter) = (grant(&direct, 600).await, grant(&direct, 600).await);
    direct.lock().lock(LockRequest { name: "job".into(), lease: holder }).await.unwrap();
    let request = LockRequest { name: "job".into(), lease: waiter };
    let waiting = tokio::spawn(async move { client.lock().lock(request).await });
    tokio::time::sleep(IDLE_MAX + Duration::from_secs(3)).await;
    direct.lease().lease_revoke(LeaseRevokeRequest { id: holder }).await.unwrap();
    in_time("the lock", waiting).await.unwrap().unwrap();
}
