//! Calls of the crate `etcd`, with their answers: its own tests, which interop/run adds to this package, ignore errors.
#![cfg(test)]

use etcd::kv::{self, Action, GetOptions, KeyValueInfo, WatchOptions};
use etcd::{Client, Error, Response, members};
use futures::Future;
use tokio::runtime::Runtime;

type Answer = Result<Response<KeyValueInfo>, Vec<Error>>;

fn action(answer: Answer) -> (Action, Option<String>) {
    let data = answer.expect("it is allowed").data;
    (data.action, data.node.value)
}

fn code(answer: Answer) -> u64 {
    match answer.expect_err("it is not allowed").first() {
        Some(Error::Api(error)) => error.error_code,
        other => panic!("another error: {:?}", other),
    }
}

fn value(text: &str) -> Option<String> {
    Some(text.to_owned())
}

#[test]
fn calls() {
    let client = Client::new(&["http://localhost:4001"], None).expect("a valid URL");
    let mut runtime = Runtime::new().expect("threads");
    // Requests are sent by the runtime, also those that this thread waits for.
    macro_rules! send {
        ($call:expr) => {
            runtime.block_on($call)
        };
    }
    assert_eq!(
        action(send!(kv::create(&client, "/r/a", "1", Some(60)))),
        (Action::Create, value("1"))
    );
    assert_eq!(code(send!(kv::create(&client, "/r/a", "1", None))), 105);
    assert_eq!(action(send!(kv::set(&client, "/r/a", "2", None))), (Action::Set, value("2")));
    assert_eq!(action(send!(kv::update(&client, "/r/a", "3", None))), (Action::Update, value("3")));
    assert_eq!(code(send!(kv::update(&client, "/r/none", "3", None))), 100);
    assert_eq!(code(send!(kv::compare_and_swap(&client, "/r/a", "4", None, Some("1"), None))), 101);
    let swapped = send!(kv::compare_and_swap(&client, "/r/a", "4", None, Some("3"), None));
    assert_eq!(action(swapped), (Action::CompareAndSwap, value("4")));
    assert_eq!(action(send!(kv::create_dir(&client, "/r/d", None))), (Action::Create, None));
    assert_eq!(code(send!(kv::set_dir(&client, "/r/d", None))), 102);
    assert_eq!(action(send!(kv::update_dir(&client, "/r/d", Some(60)))), (Action::Update, None));
    assert_eq!(
        action(send!(kv::create_in_order(&client, "/r/d", "x", None))),
        (Action::Create, value("x"))
    );

    let options = GetOptions { recursive: true, sort: true, strong_consistency: true };
    let directory = send!(kv::get(&client, "/r", options)).expect("it is there").data.node;
    let nodes = directory.nodes.expect("a directory has nodes");
    assert_eq!(nodes[0].value, value("4"));
    assert_eq!(nodes[1].nodes.as_ref().expect("it has one, too")[0].value, value("x"));

    let index = nodes[0].modified_index;
    let past = WatchOptions { index, ..WatchOptions::default() };
    let seen = send!(kv::watch(&client, "/r/a", past)).expect("an event");
    assert_eq!((seen.data.action, seen.data.node.value), (Action::CompareAndSwap, value("4")));

    assert_eq!(code(send!(kv::delete_dir(&client, "/r/d"))), 108);
    assert_eq!(code(send!(kv::compare_and_delete(&client, "/r/a", Some("1"), None))), 101);
    assert_eq!(
        action(send!(kv::compare_and_delete(&client, "/r/a", None, index))).0,
        Action::CompareAndDelete
    );
    assert_eq!(action(send!(kv::delete(&client, "/r", true))).0, Action::Delete);
    assert_eq!(send!(members::list(&client)).expect("they are known").data.len(), 3);
}
