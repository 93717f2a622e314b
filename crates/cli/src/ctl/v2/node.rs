//! Answers about nodes, and how they are shown.

use bytes::Bytes;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use tools::command::{Flag, Kind};
use tools::exit::Failure;
use tools::session::{complain, print};

use super::{FAILED, REFUSED, error};

pub(super) const OUTPUT: Flag = Flag::with(
    "output",
    Kind::String,
    "simple",
    "output response in the given format (`simple` or `json`)",
)
.short('o');

/// An event, or the answer to a read.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Answer {
    pub(super) action: String,
    pub(super) node: Node,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) prev_node: Option<Node>,
    #[serde(skip_deserializing)]
    pub(super) etcd_index: u64,
    #[serde(skip_deserializing)]
    pub(super) raft_index: u64,
    #[serde(skip_deserializing)]
    pub(super) raft_term: u64,
}

/// A file or directory. Fields with their defaults are left out, as by etcdctl.
#[derive(Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Node {
    pub(super) key: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) value: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) dir: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) expiration: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) ttl: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) nodes: Vec<Self>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) modified_index: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) created_index: u64,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Refusal {
    error_code: u64,
    message: String,
    #[serde(default)]
    cause: String,
    index: u64,
}

impl Answer {
    /// Decodes a response.
    pub(super) fn read(head: &http::response::Parts, body: &Bytes) -> Result<Self, Failure> {
        if !matches!(head.status, StatusCode::OK | StatusCode::CREATED) {
            let text = match serde_json::from_slice(body) {
                Ok(Refusal { error_code, message, cause, index }) => {
                    format!("{error_code}: {message} ({cause}) [{index}]")
                }
                Err(_) => format!("unexpected status code {}", head.status.as_u16()),
            };
            return Err(error(REFUSED, text));
        }
        let answer: Self = serde_json::from_slice(body).map_err(|reason| error(REFUSED, reason))?;
        let number = |name| head.headers.get(name)?.to_str().ok()?.parse().ok();
        Ok(Self {
            etcd_index: number("x-etcd-index").unwrap_or_default(),
            raft_index: number("x-raft-index").unwrap_or_default(),
            raft_term: number("x-raft-term").unwrap_or_default(),
            ..answer
        })
    }

    /// Prints a file. Of a directory there is nothing to print.
    pub(super) fn show(&self, format: &str) -> Result<(), Failure> {
        let Self { node, prev_node, .. } = self;
        let text = match format {
            _ if node.dir => return Ok(()),
            "simple" => node.value.clone(),
            "extended" => {
                let previous =
                    prev_node.iter().map(|node| format!("PrevNode.Value: {}\n", node.value));
                format!(
                    "Key: {}\nCreated-Index: {}\nModified-Index: {}\n{}TTL: {}\nEtcd-Index: {}\nRaft-Index: {}\nRaft-Term: {}\n\n{}",
                    node.key,
                    node.created_index,
                    node.modified_index,
                    previous.collect::<String>(),
                    node.ttl,
                    self.etcd_index,
                    self.raft_index,
                    self.raft_term,
                    node.value
                )
            }
            "json" => machine::schema::go_json(self),
            other => return complain(&format!("Unsupported output format: {other}\n")),
        };
        print(&format!("{text}\n"))
    }

    /// Prints the value of a file, and refuses a directory.
    pub(super) fn show_file(&self, format: &str) -> Result<(), Failure> {
        if self.node.dir {
            return Err(Failure::new(FAILED, format_args!("{}: is a directory", self.node.key)));
        }
        self.show(format)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_shown_as_json_like_by_etcdctl() {
        let body = Bytes::from_static(
            br#"{"action":"get","node":{"key":"/a","value":"","ttl":5,"expiration":"2015-01-28T12:00:05Z","modifiedIndex":7,"createdIndex":6}}"#,
        );
        let response =
            http::Response::builder().header("X-Etcd-Index", "9").body(()).expect("valid");
        let answer = Answer::read(&response.into_parts().0, &body).expect("valid");
        assert_eq!(
            machine::schema::go_json(&answer),
            r#"{"action":"get","node":{"key":"/a","expiration":"2015-01-28T12:00:05Z","ttl":5,"modifiedIndex":7,"createdIndex":6},"etcdIndex":9,"raftIndex":0,"raftTerm":0}"#
        );
    }
}
