//! What other members answer: any bytes as an HTTP answer, and its body as each of the things that members are asked for.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use server::config::Url;
use server::peer::handshake::{self, CLUSTER_ID};
use server::peer::{connect, member_client, version_monitor};
use server::start::cluster::join;
use service::runtime::MemberRequest;

use crate::http2::Scripted;
use crate::input::Input;

/// Bytes of an answer.
const BYTES_MAX: usize = 1 << 16;
/// Everything is there at once.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the target: the first byte decides whether a head comes before the body.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    if input.byte() == 0 {
        return read(&input.rest().to_vec().into());
    }
    let piece_bytes = usize::from(input.byte()) + 1;
    let io = Scripted { bytes: input.rest().to_vec(), at: 0, piece_bytes };
    thread_local! {
        static RUNTIME: tokio::runtime::Runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("a runtime");
    }
    RUNTIME.with(|runtime| {
        tokio::task::LocalSet::new().block_on(runtime, async move {
            // Bytes that are not a response are an error.
            if let Ok(body) = asked(io).await {
                read(&body);
            }
        });
    });
}

async fn asked(io: Scripted) -> std::io::Result<Bytes> {
    let url = Url::parse("http://127.0.0.1:2380").expect("a URL");
    let mut connection = connect::connect_http(io, std::future::pending()).await?;
    let request = connect::request(Method::GET, &url, "/members", HeaderMap::new(), Bytes::new());
    let answer = connect::send(&mut connection, request, TIMEOUT).await?;
    let _cluster = handshake::text(answer.headers(), &CLUSTER_ID).and_then(handshake::id);
    let body = connect::collect(answer.into_body(), BYTES_MAX, TIMEOUT).await?;
    assert!(body.len() <= BYTES_MAX, "it is bounded");
    Ok(body)
}

fn read(body: &Bytes) {
    // Each may be none of these.
    drop(version_monitor::parse(body));
    let _version = join::parse_cluster_version(body);
    for request in [
        MemberRequest::KeepAlive { lease: 1, checked: None },
        MemberRequest::TimeToLive { lease: 1, keys: true },
        MemberRequest::HashKv { revision: 0 },
    ] {
        drop(member_client::decode(request, StatusCode::OK, body));
    }
    if let Ok(members_found) = server::peer::survey::parse_members(body) {
        let url = Url::parse("http://127.0.0.1:2380").expect("a URL");
        let members = [("m0".to_owned(), vec![url])].into();
        drop(join::matched(&members_found, &members, "m0", &|_name| Ok(Vec::new())));
    }
}
