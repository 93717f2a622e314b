//! Lists of all sizes and orders: their content, and their memory while clients do not read them.

use std::time::Duration;

use lab::frames::message;
use lab::testing::client::{Client, fill, in_time, silent};
use lab::testing::healthy_clients::with_healthy_clients;
use lab::testing::http1;
use lab::testing::http2::Connection;
use lab::testing::server::{MIB, Setup, TIMEOUT};
use prost::Message as _;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{RangeRequest, RangeResponse, RequestOp, TxnRequest, request_op};
use tonic::Status;

use crate::slow::list_without_window;

/// `list/` to `list0`.
const GATEWAY_LIST: &str = r#"{"key":"bGlzdC8=","range_end":"bGlzdDA="}"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateway_lists_are_sent_as_they_are_read() {
    let server = Setup::new().start();
    let client = Client::connect(&server).await;
    let few = http1::post(server.address(), "/v3/kv/range", GATEWAY_LIST).await;
    assert!(few.header("content-length").is_some() && few.json()["kvs"].is_null(), "{few:?}");
    fill(&client, "list/", 40_000, 500).await;
    // From here on the values are in memory: this is about answers, not about the disk.
    read(&client, list(SortOrder::None, SortTarget::Key)).await.expect("read");
    with_healthy_clients(&server, 150 * MIB, async {
        let request = format!(
            "POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{GATEWAY_LIST}",
            GATEWAY_LIST.len()
        );
        let held = silent(server.address(), 20, request.as_bytes()).await;
        let list = http1::post(server.address(), "/v3/kv/range", GATEWAY_LIST).await;
        assert_eq!(list.header("transfer-encoding"), Some("chunked"));
        let list: serde_json::Value =
            serde_json::from_str(&list.unchunked().expect("to its end")).expect("JSON");
        assert_eq!(list["count"], "40000");
        let kvs = list["kvs"].as_array().expect("a list");
        assert_eq!(kvs.len(), 40_000);
        assert!(kvs.iter().all(|kv| kv["version"] == "1"));
        held
    })
    .await;
}

fn list(order: SortOrder, target: SortTarget) -> RangeRequest {
    RangeRequest {
        key: "list/".into(),
        range_end: "list0".into(),
        sort_order: order.into(),
        sort_target: target.into(),
        ..Default::default()
    }
}

async fn read(client: &Client, request: RangeRequest) -> Result<RangeResponse, Status> {
    let mut kv = client.kv();
    Ok(in_time("a list", kv.range(request)).await?.into_inner())
}

fn keys(response: &RangeResponse) -> Vec<&[u8]> {
    response.kvs.iter().map(|kv| &kv.key[..]).collect()
}

/// Connections with calls whose responses are not read.
async fn unread(
    server: &lab::testing::server::Server,
    requests: &[RangeRequest],
) -> Vec<Connection> {
    let mut held = Vec::new();
    for request in requests {
        let request = message(&request.encode_to_vec());
        let mut connection = Connection::open(server.address()).await;
        let calls = (0..10).flat_map(|number| {
            list_without_window("/etcdserverpb.KV/Range", 1 + 2 * number, &request)
        });
        assert!(connection.send(&calls.collect::<Vec<u8>>()).await);
        held.push(connection);
    }
    held
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_in_any_order_are_sent_as_they_are_read() {
    let server = Setup::new().start();
    let client = Client::connect(&server).await;
    fill(&client, "list/", 40_000, 500).await;
    let natural = read(&client, list(SortOrder::None, SortTarget::Key)).await.expect("read");
    assert_eq!((natural.kvs.len(), natural.count), (40_000, 40_000));
    let orders = [
        list(SortOrder::Descend, SortTarget::Key),
        list(SortOrder::Descend, SortTarget::Mod),
        list(SortOrder::Ascend, SortTarget::Create),
        list(SortOrder::Ascend, SortTarget::Value),
    ];
    with_healthy_clients(&server, 300 * MIB, async {
        let held = unread(&server, &orders).await;
        for request in &orders {
            let ordered = read(&client, request.clone()).await.expect("read");
            assert_eq!((ordered.count, ordered.more), (40_000, false));
            let (mut ordered, mut expected) = (keys(&ordered), keys(&natural));
            match (request.sort_order(), request.sort_target()) {
                (SortOrder::Descend, SortTarget::Key) => expected.reverse(),
                // Keys of one transaction have the same revision.
                _ => ordered.sort_unstable(),
            }
            expected.sort_unstable_by(|a, b| match request.sort_target() {
                SortTarget::Key => b.cmp(a),
                _ => a.cmp(b),
            });
            assert!(ordered == expected, "{request:?}");
        }
        held
    })
    .await;
}

/// Gathers a `RangeStream`.
async fn stream(client: &Client, request: RangeRequest) -> RangeResponse {
    let mut kv = client.kv();
    in_time("a stream", async {
        let mut parts = kv.range_stream(request).await?.into_inner();
        let mut whole = RangeResponse::default();
        while let Some(part) = parts.message().await? {
            let part = part.range_response.expect("a response");
            whole.kvs.extend(part.kvs);
            (whole.header, whole.more, whole.count) = (part.header, part.more, part.count);
        }
        Ok::<_, Status>(whole)
    })
    .await
    .expect("streamed")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_without_order_are_sorted_by_their_target() {
    let server = Setup::new().start();
    let client = Client::connect(&server).await;
    // More than one page; neither values nor versions are in the order of keys.
    for number in 0..600_u32 {
        for _ in 0..=number % 3 {
            let value = format!("{:03}", number * 7 % 600);
            client.put(format!("list/{number:03}"), value).await.expect("put");
        }
    }
    let targets = [SortTarget::Value, SortTarget::Version, SortTarget::Create, SortTarget::Mod];
    for target in targets {
        for (limit, keys_only) in [(0, false), (0, true), (6, false), (400, false)] {
            let request = RangeRequest { limit, keys_only, ..list(SortOrder::None, target) };
            let expected = read(&client, request.clone()).await.expect("read");
            let streamed = stream(&client, request.clone()).await;
            assert!(streamed == expected, "{request:?}: {:?}", keys(&streamed));
        }
    }
    let by_value = stream(&client, list(SortOrder::None, SortTarget::Value)).await;
    assert!(by_value.kvs.is_sorted_by(|a, b| a.value <= b.value));
    assert_eq!((by_value.kvs.len(), by_value.more, by_value.count), (600, false, 600));
    let counted = RangeRequest { count_only: true, ..list(SortOrder::None, SortTarget::Value) };
    assert_eq!(stream(&client, counted).await.count, 600);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_has_small_chunks_where_large_values_follow_small_ones() {
    let server = Setup::new().flag("--answer-memory-bytes=33554432").start();
    let client = Client::connect(&server).await;
    fill(&client, "list/a", 700, 2000).await;
    for number in 0..60 {
        client.put(format!("list/b{number}"), vec![number; 400_000]).await.expect("put");
    }
    let streamed = stream(&client, list(SortOrder::None, SortTarget::Key)).await;
    assert_eq!((streamed.kvs.len(), streamed.count), (760, 760));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_readers_leave_memory_for_another_list() {
    let server = Setup::new().flag(format!("--answer-memory-bytes={}", 32 * MIB)).start();
    let client = Client::connect(&server).await;
    fill(&client, "list/", 2000, 10_000).await;
    let large = list(SortOrder::None, SortTarget::Key);
    let held = unread(&server, &vec![large.clone(); 6]).await;
    for connection in &held {
        connection.heard(lab::frames::HEADERS, 10).await;
    }
    assert_eq!(read(&client, large).await.expect("read").kvs.len(), 2000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_memory_of_responses_is_limited() {
    let server = Setup::new().flag("--answer-memory-bytes=16777216").start();
    let client = Client::connect(&server).await;
    fill(&client, "list/", 40_000, 500).await;
    let large = || list(SortOrder::None, SortTarget::Key);
    // 20 MB, which are read in pages.
    let sorted = [SortTarget::Mod, SortTarget::Value].map(|by| list(SortOrder::Descend, by));
    for order in sorted.into_iter().chain([large()]) {
        assert_eq!(read(&client, order).await.expect("read").kvs.len(), 40_000);
    }
    let op = RequestOp { request: Some(request_op::Request::RequestRange(large())) };
    let txn = TxnRequest { success: vec![op.clone(), op], ..Default::default() };
    let answer = in_time("a transaction", client.kv().txn(txn)).await.expect("read");
    assert_eq!(answer.into_inner().responses.len(), 2);

    // Few large records: a list is measured before it holds a page, and one that is not read is
    // dropped after 30 s.
    fill(&client, "wide/", 130, 100_000).await;
    let wide = RangeRequest { key: "wide/".into(), range_end: "wide0".into(), ..large() };
    let (held, waiting) = with_healthy_clients(&server, 150 * MIB, async {
        // Each of these 600 lists holds a page, or waits for one.
        let held = unread(&server, &vec![wide.clone(); 60]).await;
        // The budget is used up: large lists wait, small ones never.
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        let waiting = loop {
            let (mut kv, wide) = (client.kv(), wide.clone());
            let mut list = tokio::spawn(async move { kv.range(wide).await });
            match tokio::time::timeout(Duration::from_secs(6), &mut list).await {
                Ok(listed) => drop(listed.expect("no panic").expect("read")),
                Err(_elapsed) => break list,
            }
            assert!(tokio::time::Instant::now() < deadline, "no list waits");
        };
        let few = RangeRequest { limit: 10, ..large() };
        assert_eq!(read(&client, few.clone()).await.expect("read").kvs.len(), 10);
        let few = RangeRequest { sort_order: SortOrder::Descend.into(), ..few };
        assert_eq!(read(&client, few).await.expect("read").kvs[9].key, "list/00039990");
        (held, waiting)
    })
    .await;
    for connection in held {
        connection.close().await;
    }
    let listed = in_time("the list that has waited", waiting).await.expect("no panic");
    assert_eq!(listed.expect("read").into_inner().kvs.len(), 130);
}
