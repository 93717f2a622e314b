//! Clients of the v2 API: their requests, and the member's part of each call.

use std::time::Duration;

use bytes::Bytes;
use node::Now;
use rpc::Caller;
use service::Services;
use service::runtime::Runtime;
use service::v2::{Change, Content, Error, Event, Expected, Found, Node, Operation, Path, Scope};

use crate::check::Wait;
use crate::model::v2::Tree;
use crate::rng::Rng;

/// Some nodes are files for some clients, and directories for others.
const PATHS: [&str; 12] = [
    "/", "/a", "/a", "/a/b", "/a/b/c", "/a/b/d", "/a/_h", "/a/_h/x", "/f", "/f/g", "/queue",
    "/queue/x",
];

/// A request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Reads a node, and what a directory contains.
    Get {
        /// The node.
        path: Path,
        /// Whether all levels are listed.
        is_recursive: bool,
        /// Whether the answer must not be old.
        is_linearizable: bool,
    },
    /// Changes a node.
    Change(Change),
    /// Waits for changes.
    Wait {
        /// The node.
        path: Path,
        /// Whether changes below the node count, too.
        is_recursive: bool,
        /// The first index of interest, or 0.
        from: i64,
        /// Whether it is for all events, and how long the client takes for each.
        stream: Option<Duration>,
    },
}

/// A part of the answer to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// A node and those below it, as of an index.
    Got(Vec<Node>, i64),
    /// The change has taken effect.
    Changed(Event),
    /// The client waits from now on; the store has this index.
    Waiting(i64),
    /// What the client has waited for.
    Event(Event),
    /// The wait has ended, because the history that it needs is gone.
    Lost,
    /// An error.
    Refused(Error),
}

impl Request {
    /// Returns whether the call ends with an answer.
    pub fn ends_with(&self, answer: &Answer) -> bool {
        match answer {
            Answer::Waiting(_) => false,
            Answer::Event(_) => matches!(self, Self::Wait { stream: None, .. }),
            _ => true,
        }
    }

    /// Serves a call, as a member's HTTP handler does.
    pub async fn serve(
        &self,
        services: &Services,
        runtime: &dyn Runtime,
        answer: &dyn Fn(Answer),
    ) -> Result<(), Error> {
        let api = services.v2(&Caller::default(), &service::Trail::default()).await?;
        let nodes = |is_recursive| api.nodes(Scope { has_slash: false, is_recursive });
        match self {
            Self::Get { path, is_recursive, is_linearizable } => {
                let Found { node, mut list, index } =
                    nodes(*is_recursive).get(path, *is_linearizable).await?.value;
                let mut found = vec![node];
                while let Some(list) = list.as_mut().filter(|list| !list.is_complete()) {
                    found.extend(list.next().await?.value);
                }
                answer(Answer::Got(found, index));
            }
            Self::Change(change) => {
                answer(Answer::Changed(nodes(false).change(change.clone(), true).await?.value))
            }
            Self::Wait { path, is_recursive, from, stream } => {
                let mut watcher = nodes(*is_recursive).watch(path.clone(), *from).await?;
                answer(Answer::Waiting(watcher.index));
                while let Some(event) = watcher.next().await? {
                    answer(Answer::Event(event.value));
                    let Some(pause) = stream else { return Ok(()) };
                    runtime.sleep_until(Now(runtime.now().0 + *pause)).await;
                }
                answer(Answer::Lost);
            }
        }
        Ok(())
    }
}

/// Generates requests.
#[derive(Debug)]
pub struct Workload {
    rng: Rng,
    /// Makes values unique.
    serial: u64,
}

impl Workload {
    /// Makes a generator that draws from `rng`.
    pub fn new(rng: Rng) -> Self {
        Self { rng, serial: 0 }
    }

    /// Draws the next request, given the current nodes.
    pub fn next(&mut self, tree: &Tree) -> Request {
        let path = self.path();
        if self.rng.chance(25) {
            let (is_recursive, is_linearizable) = (self.rng.chance(50), self.rng.chance(60));
            return Request::Get { path, is_recursive, is_linearizable };
        }
        let known = tree.get(&path, false).ok().map(|mut nodes| nodes.remove(0));
        let is_directory = known.as_ref().is_some_and(|node| node.is_directory);
        let mut ttl = self.rng.chance(35).then(|| self.rng.pick(&[0, 1, 1, 2, 3, 5, 600]));
        let operation = match self.rng.below(20) {
            0..5 => Operation::Set(self.content(10)),
            5..7 => Operation::Create(self.content(40)),
            7..9 => Operation::Append(self.content(10)),
            9..11 if is_directory && self.rng.chance(80) => Operation::Update(Bytes::new()),
            9..11 => Operation::Update(self.value()),
            11..13 => {
                ttl = ttl.or(Some(2));
                let is_compared = self.rng.chance(30);
                let expected =
                    if is_compared { self.expected(known.as_ref()) } else { Expected::default() };
                Operation::Refresh { expected, is_update: self.rng.chance(70) }
            }
            13..15 => Operation::CompareAndSwap(self.expected(known.as_ref()), self.value()),
            15..17 => {
                ttl = None;
                Operation::CompareAndDelete(self.expected(known.as_ref()))
            }
            _ => {
                ttl = None;
                let (is_directory, is_recursive) = (self.rng.chance(80), self.rng.chance(50));
                Operation::Delete { is_directory, is_recursive }
            }
        };
        Request::Change(Change { path, operation, ttl })
    }

    /// Draws what a client waits for, given the store's index.
    pub fn wait(&mut self, index: i64) -> Wait {
        let near = i64::try_from(self.rng.below(12)).unwrap_or(0);
        let from = match self.rng.below(10) {
            0..6 => 0,
            6..9 => (index - near).max(0),
            _ => index + near,
        };
        Wait::new(self.path(), self.rng.chance(60), from)
    }

    /// Draws whether a client waits for all events, and how long it takes for each.
    pub fn stream(&mut self) -> Option<Duration> {
        self.rng.chance(40).then(|| Duration::from_millis(self.rng.pick(&[0, 0, 20, 60])))
    }

    fn path(&mut self) -> Path {
        Path::new(self.rng.pick(&PATHS)).unwrap_or_default()
    }

    fn content(&mut self, directories_percent: u64) -> Content {
        if self.rng.chance(directories_percent) {
            return Content::Directory;
        }
        Content::File(self.value())
    }

    /// Returns a value that no other request has; some are long.
    fn value(&mut self) -> Bytes {
        self.serial += 1;
        let width = if self.rng.chance(10) { 600 } else { 1 };
        format!("{:0width$}", self.serial).into()
    }

    /// Returns what the file is compared with: mostly what it is.
    fn expected(&mut self, known: Option<&Node>) -> Expected {
        let value = known.and_then(|node| node.value.clone()).unwrap_or_else(|| "v".into());
        let index = known.map_or(1, |node| node.modified_index.max(1));
        let index = if self.rng.chance(10) { index + 1 } else { index };
        match self.rng.below(5) {
            0..2 => Expected { value: Some(value), index: 0 },
            2..4 => Expected { value: None, index },
            _ => Expected { value: Some(value), index },
        }
    }
}
