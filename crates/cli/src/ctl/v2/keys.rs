//! Commands for files and directories.

use std::io::Read as _;

use http::Method;
use tools::command::{Flag, Values};
use tools::exit::Failure;
use tools::go::push;
use tools::session::print;

use super::cluster::{Cluster, Query};
use super::node::{Answer, Node, OUTPUT};
use super::{Call, Command, REFUSED, error, number, text};

const TTL: Flag = number("ttl", "key time-to-live");
const IN_ORDER: Flag = Flag::switch("in-order", "create in-order key under directory <key>");
const SWAP_WITH_VALUE: Flag = text("swap-with-value", "previous value");
const SWAP_WITH_INDEX: Flag = number("swap-with-index", "previous index");
const WITH_VALUE: Flag = text("with-value", "previous value");
const WITH_INDEX: Flag = number("with-index", "previous index");
const SORT: Flag = Flag::switch("sort", "returns result in sorted order");
const QUORUM: Flag = Flag::switch("quorum", "require quorum for get request").short('q');
const DIR: Flag =
    Flag::switch("dir", "removes the key if it is an empty directory or a key-value pair");
const REMOVE_ALL: Flag =
    Flag::switch("recursive", "removes the key and all child keys(if it is a directory)")
        .short('r');
const LIST_ALL: Flag =
    Flag::switch("recursive", "returns all values for key and child keys").short('r');
const SLASH: Flag = Flag::switch("p", "append slash (/) to directories");

pub(super) const MK: Command =
    Command::new("mk", "make a new key with a given value", &[IN_ORDER, TTL], |call| {
        Box::pin(make(call))
    });
pub(super) const MKDIR: Command = Command::new("mkdir", "make a new directory", &[TTL], |call| {
    Box::pin(put_directory(call, Some(false)))
});
pub(super) const RM: Command =
    Command::new("rm", "remove a key", &[DIR, REMOVE_ALL, WITH_VALUE, WITH_INDEX], |call| {
        Box::pin(remove(call))
    });
pub(super) const RMDIR: Command = Command::new(
    "rmdir",
    "removes the key if it is an empty directory or a key-value pair",
    &[],
    |call| Box::pin(remove_directory(call)),
);
pub(super) const GET: Command =
    Command::new("get", "retrieve the value of a key", &[SORT, QUORUM], |call| Box::pin(get(call)));
pub(super) const LS: Command =
    Command::new("ls", "retrieve a directory", &[SORT, LIST_ALL, SLASH, QUORUM], |call| {
        Box::pin(list(call))
    });
pub(super) const SET: Command = Command::new(
    "set",
    "set the value of a key",
    &[TTL, SWAP_WITH_VALUE, SWAP_WITH_INDEX],
    |call| Box::pin(set(call)),
);
pub(super) const SETDIR: Command =
    Command::new("setdir", "create a new or existing directory", &[TTL], |call| {
        Box::pin(put_directory(call, None))
    });
pub(super) const UPDATE: Command =
    Command::new("update", "update an existing key with a given value", &[TTL], |call| {
        Box::pin(update(call))
    });
pub(super) const UPDATEDIR: Command =
    Command::new("updatedir", "update an existing directory", &[TTL], |call| {
        Box::pin(put_directory(call, Some(true)))
    });

async fn make(call: Call) -> Result<(), Failure> {
    let cluster = Cluster::connect(&call.values).await?;
    let query = if call.values.bool(&IN_ORDER) {
        Query::node(Method::POST, call.key()?)
    } else {
        Query::node(Method::PUT, call.key()?).parameter("prevExist", false)
    };
    ask(&cluster, query.field("value", value(&call)?), &call).await?.show(call.values.text(&OUTPUT))
}

async fn set(call: Call) -> Result<(), Failure> {
    let cluster = Cluster::connect(&call.values).await?;
    let query = Query::node(Method::PUT, call.key()?).field("value", value(&call)?);
    let query = compare(query, &call.values, &SWAP_WITH_VALUE, &SWAP_WITH_INDEX);
    ask(&cluster, query, &call).await?.show(call.values.text(&OUTPUT))
}

async fn update(call: Call) -> Result<(), Failure> {
    let cluster = Cluster::connect(&call.values).await?;
    let query = Query::node(Method::PUT, call.key()?).parameter("prevExist", true);
    ask(&cluster, query.field("value", value(&call)?), &call).await?.show(call.values.text(&OUTPUT))
}

/// Writes a directory, if it exists or not as `expected`.
async fn put_directory(call: Call, expected: Option<bool>) -> Result<(), Failure> {
    let cluster = Cluster::connect(&call.values).await?;
    let mut query = Query::node(Method::PUT, call.key()?).parameter("dir", true);
    if let Some(exists) = expected {
        query = query.parameter("prevExist", exists);
    }
    ask(&cluster, query, &call).await.map(drop)
}

async fn remove(call: Call) -> Result<(), Failure> {
    let cluster = Cluster::connect(&call.values).await?;
    let (values, query) = (&call.values, Query::node(Method::DELETE, call.key()?));
    let (is_recursive, is_directory) = (values.bool(&REMOVE_ALL), values.bool(&DIR));
    let query = if values.text(&WITH_VALUE).is_empty() && values.int(&WITH_INDEX) == 0 {
        query.parameter("dir", is_directory && !is_recursive).parameter("recursive", is_recursive)
    } else {
        compare(query, values, &WITH_VALUE, &WITH_INDEX)
    };
    ask(&cluster, query, &call).await?.show(values.text(&OUTPUT))
}

async fn remove_directory(call: Call) -> Result<(), Failure> {
    let cluster = Cluster::connect(&call.values).await?;
    let query = Query::node(Method::DELETE, call.key()?).parameter("dir", true);
    ask(&cluster, query, &call).await.map(drop)
}

async fn get(call: Call) -> Result<(), Failure> {
    let cluster = Cluster::connect(&call.values).await?;
    let query = read(call.key()?, &call.values);
    ask(&cluster, query, &call).await?.show_file(call.values.text(&OUTPUT))
}

async fn list(call: Call) -> Result<(), Failure> {
    let cluster = Cluster::connect(&call.values).await?;
    let key = call.arguments.first().map_or("/", String::as_str);
    let query = read(key, &call.values).parameter("recursive", call.values.bool(&LIST_ALL));
    let Answer { node, .. } = ask(&cluster, query, &call).await?;
    let mut text = String::new();
    if !node.dir {
        push(&mut text, format_args!("{}\n", node.key));
    }
    push_names(&mut text, &node.nodes, if call.values.bool(&SLASH) { "/" } else { "" });
    print(&text)
}

fn push_names(text: &mut String, nodes: &[Node], slash: &str) {
    for node in nodes {
        push(text, format_args!("{}{}\n", node.key, if node.dir { slash } else { "" }));
        push_names(text, &node.nodes, slash);
    }
}

fn read(key: &str, values: &Values) -> Query {
    let query = Query::node(Method::GET, key).parameter("sorted", values.bool(&SORT));
    if values.bool(&QUORUM) { query.parameter("quorum", true) } else { query }
}

/// Adds what a file has to be like.
fn compare(mut query: Query, values: &Values, value: &Flag, index: &Flag) -> Query {
    if !values.text(value).is_empty() {
        query = query.parameter("prevValue", values.text(value));
    }
    match values.int(index) {
        0 => query,
        index => query.parameter("prevIndex", index.cast_unsigned()),
    }
}

/// Returns the second argument, or all of standard input.
fn value(call: &Call) -> Result<String, Failure> {
    if let Some(value) = call.arguments.get(1) {
        return Ok(value.clone());
    }
    let mut value = Vec::new();
    match tools::session::input::stdin().read_to_end(&mut value) {
        Ok(1..) => Ok(String::from_utf8_lossy(&value).into_owned()),
        Ok(0) => Err(error(REFUSED, "Value required")),
        Err(cause) => Err(error(REFUSED, cause.to_string())),
    }
}

/// Sends a request, with the TTL if there is one.
async fn ask(cluster: &Cluster, mut query: Query, call: &Call) -> Result<Answer, Failure> {
    let ttl = call.values.int(&TTL);
    if ttl != 0 {
        query = query.field("ttl", ttl.cast_unsigned());
    }
    let response = cluster.open(&query).await?;
    let (head, body) = response.whole().await.map_err(|reason| error(REFUSED, reason))?;
    Answer::read(&head, &body)
}
