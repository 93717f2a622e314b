//! A watch stream.

use std::fmt;

use anyhow::{Context as _, Result, bail, ensure};
use prost::Message as _;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};

use crate::grpc::{self, Answer, Connection, Frames, Sender};

pub const PATH: &str = "/etcdserverpb.Watch/Watch";
const UNAVAILABLE: &str = "14";

pub struct Watch {
    sender: Sender,
    responses: Frames,
}

/// The error of [`Watch::next`] for a response that cancels or refuses a watcher.
#[derive(Debug)]
pub struct Canceled(pub WatchResponse);

impl fmt::Display for Canceled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the watcher was canceled: {:?}", self.0)
    }
}

impl Watch {
    /// Opens a stream, and waits until the watcher is created.
    pub async fn open(connection: &Connection, create: WatchCreateRequest) -> Result<Self> {
        let (mut sender, response) = connection.stream(PATH).await?;
        sender.send(&request(RequestUnion::CreateRequest(create)))?;
        let (head, body) = response.await?.into_parts();
        if let Ok(refusal) = grpc::status(&head.headers, Vec::new()) {
            bail!(refusal);
        }
        let mut watch = Self { sender, responses: Frames::new(body) };
        let response = watch.next().await?;
        ensure!(response.created, "the first response is {response:?}");
        Ok(watch)
    }

    /// Returns the next response. The end of the stream or of the watcher is an error.
    pub async fn next(&mut self) -> Result<WatchResponse> {
        let Some(message) = self.responses.next().await? else {
            bail!(self.responses.status().await?);
        };
        let response = WatchResponse::decode(message)?;
        ensure!(!response.canceled, Canceled(response));
        Ok(response)
    }

    /// Requests another watcher on this stream. If the stream has ended, [`Self::next`] returns the reason.
    pub fn add(&mut self, create: WatchCreateRequest) {
        let _has_ended = self.sender.send(&request(RequestUnion::CreateRequest(create)));
    }

    pub fn request_progress(&mut self) -> Result<()> {
        let progress = request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        self.sender.send(&progress).context("requesting progress")
    }
}

/// Encodes a request.
pub fn request(union: RequestUnion) -> Vec<u8> {
    WatchRequest { request_union: Some(union) }.encode_to_vec()
}

/// Whether a client resumes its watch after this error: the connection was lost, or the status is `Unavailable`.
pub fn is_resumable(error: &anyhow::Error) -> bool {
    error.is::<std::io::Error>()
        || error.downcast_ref().is_some_and(|error: &h2::Error| !error.is_reset())
        || error.downcast_ref().is_some_and(|answer: &Answer| answer.code == UNAVAILABLE)
}
