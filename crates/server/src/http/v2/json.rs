//! Nodes and events as JSON, with the fields in etcd's order.

use std::fmt::Write as _;
use std::time::Duration;

use jiff::Timestamp;
use machine::schema::go_json;
use service::v2::{Error, Event, Node};

/// Enough for an event with two short nodes.
const USUAL_EVENT_BYTES: usize = 256;

/// A node and all that follow it in a list, as nested objects.
#[derive(Debug)]
pub(super) struct NestedNodes {
    now: Duration,
    /// The nodes that are not complete, from the top.
    open: Vec<Open>,
}

/// What the end of a node needs. It has no path, since those of deep directories would take much memory together.
#[derive(Debug)]
struct Open {
    path_len: usize,
    indexes: [i64; 2],
    has_nodes: bool,
}

impl Open {
    fn of(node: &Node) -> Self {
        Self { path_len: node.path.as_str().len(), indexes: indexes(node), has_nodes: false }
    }
}

impl NestedNodes {
    /// Begins with the node that contains all others.
    pub(super) fn new(first: &Node, now: Duration, out: &mut String) -> Self {
        begin(first, now, out);
        Self { now, open: vec![Open::of(first)] }
    }

    /// Writes the next nodes.
    pub(super) fn extend(&mut self, nodes: Vec<Node>, out: &mut String) {
        for node in nodes {
            self.push(&node, out);
        }
    }

    fn push(&mut self, node: &Node, out: &mut String) {
        // A node comes after its own directory, so that is the open one of this length.
        let parent_len = node.path.as_str().rfind('/').unwrap_or(0);
        while self.open.last().is_some_and(|directory| directory.path_len > parent_len) {
            self.close(out);
        }
        if let Some(Open { has_nodes, .. }) = self.open.last_mut() {
            out.push_str(if *has_nodes { "," } else { r#","nodes":["# });
            *has_nodes = true;
        }
        begin(node, self.now, out);
        if node.is_directory {
            self.open.push(Open::of(node));
        } else {
            end(indexes(node), out);
        }
    }

    /// Completes all objects.
    pub(super) fn finish(mut self, out: &mut String) {
        while !self.open.is_empty() {
            self.close(out);
        }
    }

    fn close(&mut self, out: &mut String) {
        if let Some(Open { indexes, has_nodes, .. }) = self.open.pop() {
            if has_nodes {
                out.push(']');
            }
            end(indexes, out);
        }
    }
}

/// An event, with a line end. Without nodes, it only says what was done.
pub(super) fn event(event: &Event, now: Duration, has_nodes: bool) -> String {
    // An old event shows the TTL that was written: without one, its node would seem permanent.
    let now = event.time.unwrap_or(now);
    let mut out = String::with_capacity(USUAL_EVENT_BYTES);
    out.extend([r#"{"action":""#, event.action.name(), "\""]);
    let mut put = |name: &str, node: &Node| {
        out.extend([",\"", name, "\":"]);
        begin(node, now, &mut out);
        end(indexes(node), &mut out);
    };
    if has_nodes {
        put("node", &event.node);
        if let Some(previous) = &event.previous {
            put("prevNode", previous);
        }
    }
    out.push_str("}\n");
    out
}

/// An error, with a line end.
pub(super) fn error(error: &Error) -> String {
    let cause = match &*error.cause {
        "" => String::new(),
        cause => format!(r#","cause":{}"#, go_json(&cause)),
    };
    let (number, message) = (error.code as u16, error.code.message());
    format!(
        "{{\"errorCode\":{number},\"message\":\"{message}\"{cause},\"index\":{}}}\n",
        error.index
    )
}

/// Writes the fields of a node up to its nodes.
fn begin(node: &Node, now: Duration, out: &mut String) {
    // Only the root has no key, and it is a directory.
    if node.path.is_root() {
        return out.push_str(r#"{"dir":true"#);
    }
    out.extend([r#"{"key":"#, &go_json(&node.path.as_str())]);
    if let Some(value) = &node.value {
        out.extend([r#","value":"#, &go_json(&String::from_utf8_lossy(value))]);
    }
    if node.is_directory {
        out.push_str(r#","dir":true"#);
    }
    if let Some(expiration) = node.expiration {
        let nanos = i128::try_from(expiration.as_nanos()).unwrap_or(i128::MAX);
        if let Ok(time) = Timestamp::from_nanosecond(nanos) {
            let _infallible = write!(out, r#","expiration":"{time}""#);
        }
        // Rounded up. A node whose time is over may be there for a moment.
        let left = expiration.saturating_sub(now);
        let seconds = left.as_secs() + u64::from(left.subsec_nanos() > 0);
        if seconds > 0 {
            let _infallible = write!(out, r#","ttl":{seconds}"#);
        }
    }
}

fn indexes(node: &Node) -> [i64; 2] {
    [node.modified_index, node.created_index]
}

/// Writes the rest of a node.
fn end(indexes: [i64; 2], out: &mut String) {
    for (name, index) in ["modifiedIndex", "createdIndex"].into_iter().zip(indexes) {
        if index != 0 {
            let _infallible = write!(out, r#","{name}":{index}"#);
        }
    }
    out.push('}');
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use service::v2::{Action, Path};

    use super::*;

    fn node(path: &str, value: Option<&'static str>, index: i64) -> Node {
        Node {
            path: Path::new(path).expect("a valid path"),
            value: value.map(Bytes::from),
            is_directory: value.is_none(),
            expiration: None,
            modified_index: index,
            created_index: index,
        }
    }

    #[test]
    fn nodes_are_in_their_directories() {
        let mut out = String::new();
        let mut nodes = NestedNodes::new(&node("/", None, 0), Duration::ZERO, &mut out);
        let all = vec![
            node("/a", None, 4),
            node("/a/b", Some("<1>"), 4),
            node("/c", None, 5),
            node("/d", Some(""), 6),
        ];
        nodes.extend(all, &mut out);
        nodes.finish(&mut out);
        assert_eq!(
            out,
            r#"{"dir":true,"nodes":[{"key":"/a","dir":true,"nodes":[{"key":"/a/b","value":"\u003c1\u003e","modifiedIndex":4,"createdIndex":4}],"modifiedIndex":4,"createdIndex":4},{"key":"/c","dir":true,"modifiedIndex":5,"createdIndex":5},{"key":"/d","value":"","modifiedIndex":6,"createdIndex":6}]}"#
        );
    }

    #[test]
    fn events_say_what_was_before() {
        let expiration = Some(Duration::new(1_422_446_400, 120_000_000));
        let set = Event {
            action: Action::Set,
            node: Node { expiration, ..node("/a", Some("1"), 7) },
            previous: Some(node("/a", Some("0"), 6)),
            time: None,
        };
        let now = Duration::from_secs(1_422_446_396);
        assert_eq!(
            event(&set, now, true),
            concat!(
                r#"{"action":"set","node":{"key":"/a","value":"1","expiration":"2015-01-28T12:00:00.12Z","ttl":5,"#,
                r#""modifiedIndex":7,"createdIndex":7},"#,
                r#""prevNode":{"key":"/a","value":"0","modifiedIndex":6,"createdIndex":6}}"#,
                "\n"
            )
        );
        assert_eq!(event(&set, now, false), "{\"action\":\"set\"}\n");
    }
}
