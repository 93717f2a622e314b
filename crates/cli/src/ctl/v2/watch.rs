//! `watch` and `exec-watch`.

use std::process::Stdio;
use std::time::Duration;

use http::Method;
use tools::command::{Flag, Values};
use tools::exit::Failure;
use tools::session::signal::Interruption;

use super::cluster::{Cluster, Query};
use super::node::{Answer, OUTPUT};
use super::{Call, Command, FAILED, REFUSED, error, number};

const FOREVER: Flag = Flag::switch("forever", "forever watch a key until CTRL+C").short('f');
const AFTER_INDEX: Flag = number("after-index", "watch after the given index");
const RECURSIVE: Flag =
    Flag::switch("recursive", "returns all values for key and child keys").short('r');
const EXEC_RECURSIVE: Flag =
    Flag::switch("recursive", "watch all values for key and child keys").short('r');

/// The pause after a wait that has ended without an event.
const PAUSE: Duration = Duration::from_millis(100);

pub(super) const WATCH: Command =
    Command::new("watch", "watch a key for changes", &[FOREVER, AFTER_INDEX, RECURSIVE], |call| {
        Box::pin(watch(call))
    });
pub(super) const EXEC_WATCH: Command = Command::new(
    "exec-watch",
    "watch a key for changes and exec an executable",
    &[AFTER_INDEX, EXEC_RECURSIVE],
    |call| Box::pin(exec_watch(call)),
);

/// Waits for the changes of a node, one after the other.
struct Watcher<'a> {
    cluster: &'a Cluster,
    key: &'a str,
    is_recursive: bool,
    /// The first index of interest; 0 for the next change.
    next: u64,
}

impl<'a> Watcher<'a> {
    fn new(cluster: &'a Cluster, key: &'a str, values: &Values) -> Self {
        let after = values.int(&AFTER_INDEX).cast_unsigned();
        let next = if after == 0 { 0 } else { after.wrapping_add(1) };
        Self { cluster, key, is_recursive: values.bool(&RECURSIVE), next }
    }

    /// Returns the next change. If a wait ends without one, because the member stops for instance, the next wait begins where that did.
    async fn next(&mut self) -> Result<Answer, Failure> {
        loop {
            let mut query = Query::node(Method::GET, self.key).parameter("wait", true);
            if self.next != 0 {
                query = query.parameter("waitIndex", self.next);
            }
            if self.is_recursive {
                query = query.parameter("recursive", true);
            }
            let response = self.cluster.open(&query).await?;
            let index = response.head.headers.get("x-etcd-index");
            let index = index.and_then(|index| index.to_str().ok()?.parse::<u64>().ok());
            let whole = tokio::select! {
                whole = response.whole() => whole.ok(),
                () = self.cluster.replaced() => None,
            };
            if let Some((head, body)) = whole.filter(|(_, body)| !body.is_empty()) {
                let answer = Answer::read(&head, &body)?;
                self.next = answer.node.modified_index + 1;
                return Ok(answer);
            }
            if let Some(index) = index.filter(|_| self.next == 0) {
                self.next = index + 1;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

async fn watch(call: Call) -> Result<(), Failure> {
    let cluster = Cluster::connect(&call.values).await?;
    let mut watcher = Watcher::new(&cluster, call.key()?, &call.values);
    let format = call.values.text(&OUTPUT);
    if !call.values.bool(&FOREVER) {
        return watcher.next().await?.show(format);
    }
    let mut interruption = Interruption::catch()?;
    loop {
        tokio::select! {
            change = watcher.next() => change?.show(format)?,
            () = interruption.wait() => return Ok(()),
        }
    }
}

async fn exec_watch(call: Call) -> Result<(), Failure> {
    let cluster = Cluster::connect(&call.values).await?;
    // Without options in front of it, the key has become the last word.
    let (key, program) = match &call.arguments[..] {
        [key, dashes, program @ ..] if dashes == "--" => (key, program),
        [program @ .., key] => (key, program),
        [] => return Err(error(REFUSED, "Key and command to exec required")),
    };
    let [program, arguments @ ..] = program else {
        return Err(error(REFUSED, "Key and command to exec required"));
    };
    let mut watcher = Watcher::new(&cluster, key, &call.values);
    let mut interruption = Interruption::catch()?;
    loop {
        let change = tokio::select! {
            change = watcher.next() => change?,
            () = interruption.wait() => return Ok(()),
        };
        let mut child = tokio::process::Command::new(program)
            .args(arguments)
            .env("ETCD_WATCH_ACTION", &change.action)
            .env("ETCD_WATCH_MODIFIED_INDEX", change.node.modified_index.to_string())
            .env("ETCD_WATCH_KEY", &change.node.key)
            .env("ETCD_WATCH_VALUE", &change.node.value)
            .stdin(Stdio::null())
            .spawn()
            .map_err(|error| Failure::new(FAILED, format_args!("{program}: {error}")))?;
        tokio::select! {
            ended = child.wait() => drop(ended?),
            () = interruption.wait() => return Ok(()),
        }
    }
}
