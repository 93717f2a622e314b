//! The bounds and the accuracy of the tables.

use std::time::Duration;

use bytes::Bytes;
use machine::KeyUsage;
use node::Now;
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::quoratepb::{LoadRequest, LoadRow, TimesRequest};
use rpc::api::method::Method;

use super::space::{ROWS_MAX, Tree, sizes_below};
use super::times::{Mark, Times};
use crate::activity::load::Windows;
use crate::activity::table::Table;
use crate::activity::{Sampler, prefix};
use crate::recording::count::first_key;

fn requests(rows: &[LoadRow], name: &str) -> u64 {
    rows.iter().find(|row| row.name == name).map_or(0, |row| row.requests)
}

#[test]
fn a_busy_client_and_a_busy_prefix_stand_out_among_a_million_others() {
    let (sampler, mut windows) = (Sampler::default(), Windows::default());
    for call in 0..1_200_000 {
        let weight = sampler.weight();
        let name = |busy: u64| {
            if call % 8 == busy { "busy".into() } else { Bytes::from(call.to_string()) }
        };
        if weight > 0 {
            let names = [name(0), Bytes::new(), "Put".into(), name(1)];
            windows.add(
                Now(Duration::from_secs(call / 20_000)),
                &[(names, [weight, 0, 0, 0, 0, weight - 1])],
            );
        }
    }
    assert!(windows.rows() < 7 * 410, "{}", windows.rows());
    let sum = windows
        .sum(&LoadRequest { seconds: 900, ..LoadRequest::default() }, Now(Duration::from_mins(1)));
    assert!(
        sum.total.is_some_and(|total| total.is_estimate && total.requests.abs_diff(1_200_000) < 64)
    );
    for rows in [sum.clients, sum.prefixes] {
        assert!(
            rows.len() <= 200 && requests(&rows, "busy").abs_diff(150_000) < 15_000,
            "{}",
            requests(&rows, "busy")
        );
    }
}

#[test]
fn load_is_filtered_and_forgotten_after_fifteen_minutes() {
    let mut windows = Windows::default();
    for second in 0..2000 {
        let row = |client, prefix| ([client, "", "Put", prefix].map(Bytes::from), [1; 6]);
        windows.add(Now(Duration::from_secs(second)), &[row("a", "/x/1/"), row("b", "/y/")]);
    }
    let request = LoadRequest {
        seconds: u32::MAX,
        prefix: Some("/x".into()),
        method: Some("put".into()),
        ..LoadRequest::default()
    };
    let sum = windows.sum(&request, Now(Duration::from_secs(2000)));
    assert_eq!((requests(&sum.clients, "a"), sum.clients.len(), sum.period_ms), (900, 1, 900_000));
    assert_eq!(
        (sum.window_requests, sum.is_approximate, windows.rows()),
        (vec![10; 90], true, 91 * 8)
    );
}

#[test]
fn one_stalled_client_survives_a_million_that_watch() {
    let mut table = Table::new(200);
    for client in 0..1_000_000 {
        table.add(&client, [1, u64::from(client == 500_000)]);
        assert!(table.rows.len() <= 400);
    }
    assert_eq!((table.rows[&500_000], table.total), ([1, 1], [1_000_000, 1]));
}

#[test]
fn a_million_keys_give_exact_sums_in_bounded_rows() {
    let mut tree = Tree::new(b"", 9);
    for number in 0..1_000_000_u64 {
        let key = format!("/{:02}/{:02}/{:02}", number / 10_000, number / 100 % 100, number % 100);
        let live_bytes = if number == 777_777 { 1_000_001 } else { 1 };
        tree.add(key.as_bytes(), KeyUsage { live_bytes, ..KeyUsage::default() });
    }
    let (response, mut rows) = (tree.finish(), Vec::new());
    let total = response.total.unwrap();
    sizes_below(&total, &mut rows);
    assert!(rows.len() <= ROWS_MAX);
    assert_eq!(
        (total.keys, total.live_bytes, &rows[..3]),
        (1_000_000, 2_000_000, &[1_010_000, 1_000_100, 1_000_001][..])
    );
    assert_eq!(
        (&response.largest[0].name[..], response.most_rewritten.len()),
        (&b"/77/77/77"[..], 0)
    );
}

#[test]
fn the_first_key_is_found_in_any_beginning_of_a_request_and_is_never_a_value() {
    let put = |key: &'static str| pb::PutRequest {
        key: key.into(),
        value: "/se/cr/et".into(),
        ..Default::default()
    };
    let txn = |request| pb::TxnRequest {
        failure: vec![pb::RequestOp { request: Some(request) }],
        ..Default::default()
    };
    let compare = vec![pb::Compare { key: "/a/b".into(), target: 2, ..Default::default() }];
    for (method, request, key) in [
        (Method::Put, put("/a/b").encode_to_vec(), "/a/b"),
        (Method::Put, put("").encode_to_vec(), ""),
        (Method::Authenticate, put("/a/b").encode_to_vec(), ""),
        (Method::Txn, pb::TxnRequest { compare, ..Default::default() }.encode_to_vec(), "/a/b"),
        (
            Method::Txn,
            txn(Request::RequestTxn(txn(Request::RequestPut(put("/a/b"))))).encode_to_vec(),
            "/a/b",
        ),
    ] {
        let found = |length| first_key(method, &request[..length]).unwrap_or_default();
        assert_eq!(found(request.len()), key.as_bytes());
        assert!((0..request.len()).all(|length| key.as_bytes().starts_with(found(length))));
    }
    assert_eq!([&b"/a/b/c/d/e"[..], b"a/b", b"/a"].map(prefix), [&b"/a/b/c/"[..], b"a/", b""]);
}

#[test]
fn times_are_exact_for_an_hour_and_then_to_the_minute() {
    let (mut times, mark) = (Times::default(), |second: i64| Mark {
        time_ms: 1000 * second,
        revision: 10 * second,
        is_late: second == 70,
    });
    (1..=10_000).for_each(|second| times.note(mark(second), second.cast_unsigned() / 1000));
    let request = TimesRequest {
        revisions: vec![10, 695, 705, 99_985, 100_005, 999_999],
        time_ms: 9_000_500,
    };
    let response = times.convert(&request, mark(10_001));
    assert_eq!(
        (response.times_ms, response.revision),
        (vec![0, 0, 119_000, 9_999_000, 10_001_000, 0], 90_000)
    );
    assert_eq!(times.leader_changes(), 4);
}
