//! The memory that clients without a password, or with few permissions, can use up.

use lab::testing::auth::{Place, assert_refused, authenticate, signed, token};
use lab::testing::client::{Client, in_time};
use lab::testing::server::Setup;
use proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchRequest, watch_request};
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;

const MEMORY_MAX: u64 = 100 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guessed_passwords_take_little_memory_and_do_not_keep_others_out() {
    let place = Place::enable(Setup::new().flag("--bcrypt-cost=12").start()).await;
    let (guesser, before) = (Client::connect(&place.server).await, place.server.memory());
    let mut guesses = JoinSet::new();
    while !guesses.try_join_next().is_some_and(|is_full| is_full.expect("no panic")) {
        assert!(guesses.len() < 3000, "all guesses wait");
        let client = guesser.clone();
        guesses.spawn(async move {
            let refused = authenticate(&client, "root", &"x".repeat(60_000)).await;
            refused.expect_err("it is wrong").message().contains("too many requests")
        });
        // Lets the guess arrive: incomplete requests have a bound of their own.
        assert_refused(guesser.put("a", vec![0; 60_000]).await, "user name is empty");
    }
    in_time("a token for another connection", token(&place.client, "root")).await;
    let grown = place.server.growth_over(before.resident);
    assert!(grown < MEMORY_MAX, "{grown} bytes more");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canceled_watchers_take_no_memory() {
    use watch_request::RequestUnion::{CancelRequest, CreateRequest};
    let place = Place::start().await;
    let (requests, receiver) = tokio::sync::mpsc::unbounded_channel();
    let send = |request| requests.send(WatchRequest { request_union: Some(request) });
    let create = WatchCreateRequest { key: vec![1; 1 << 20].into(), ..Default::default() };
    send(CreateRequest(create.clone())).expect("it is open");
    let stream = signed(&place.root, UnboundedReceiverStream::new(receiver));
    let mut answers = place.client.watch().watch(stream).await.expect("it serves").into_inner();
    let before = place.server.memory();
    for watch_id in 0..200 {
        send(CancelRequest(WatchCancelRequest { watch_id })).expect("it is open");
        send(CreateRequest(create.clone())).expect("it is open");
        while !answers.message().await.expect("it is open").expect("an answer").canceled {}
    }
    let grown = place.server.growth_over(before.resident);
    assert!(grown < MEMORY_MAX, "{grown} bytes more");
}
