//! What the calls of a client's connection have in common, and the metadata of a call.

use std::sync::{Arc, OnceLock};

use http::HeaderMap;
use rpc::api::errors;
use rpc::api::status::Status;
use rpc::budget::Budget;
use rpc::{Caller, Client, Remote};
use tokio::sync::Semaphore;

use super::partial_request::PartialRequests;

/// A client's connection, with its shares of the budgets that all connections have in common. Clones are the same one.
#[derive(Debug, Clone)]
pub struct Connection(Arc<Shares>);

#[derive(Debug)]
struct Shares {
    client: Client,
    requests: PartialRequests,
    /// One request at a time is decompressed: a few kilobytes may become megabytes.
    decompressions: Budget,
    /// Made for the first large write, which most connections never send.
    large_writes: OnceLock<Arc<Semaphore>>,
}

impl Connection {
    /// Creates the connection from `remote` with these shares.
    pub fn new(remote: Remote, requests: PartialRequests, responses: Budget) -> Self {
        let client = Client::new(remote, requests.budget().clone(), responses);
        let (decompressions, large_writes) = (Budget::new(1), OnceLock::new());
        Self(Arc::new(Shares { client, requests, decompressions, large_writes }))
    }

    /// The client, as services see it.
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// Requests of which only a part has arrived.
    pub fn requests(&self) -> &PartialRequests {
        &self.0.requests
    }

    /// Reserved by the request that is being decompressed.
    pub fn decompressions(&self) -> &Budget {
        &self.0.decompressions
    }

    /// Taken by the large writes that arrive or are served.
    pub(super) fn room_for_large_writes(&self) -> Arc<Semaphore> {
        let create = || self.requests().large_writes().connection_room();
        Arc::clone(self.0.large_writes.get_or_init(create))
    }
}

/// A connection that shares its budgets with no other one.
impl Default for Connection {
    fn default() -> Self {
        let bytes = u32::MAX as usize;
        Self::new(Remote::default(), PartialRequests::new(bytes), Budget::fair(bytes))
    }
}

/// Reads the sender of a call from gRPC metadata.
pub fn caller(metadata: &HeaderMap, client: &Client) -> Result<Caller, Status> {
    let (mut has_leader, mut api_version, mut is_forwarded) = (None, None, false);
    let (mut token, mut authorization, mut claim) = (None, None, None);
    // A call has few headers, so one pass costs less than a lookup for each name.
    for (name, value) in metadata {
        let value = Some(value.as_bytes());
        match name.as_str() {
            "hasleader" => has_leader = has_leader.or(value),
            "client-api-version" => api_version = api_version.or(value),
            "token" => token = token.or(value),
            // Proxies and browsers send the token this way.
            "authorization" => authorization = authorization.or(value),
            "grpcgateway-accept" => is_forwarded = true,
            rpc::api::call::FORWARDED_FOR => claim = value,
            _ => {}
        }
    }
    let api_version = api_version.map(std::str::from_utf8).transpose();
    let api_version = api_version.map_err(|_not_utf8| errors::INVALID_CLIENT_API_VERSION)?;
    let token = token.or(authorization).map(String::from_utf8_lossy);
    let token = token.map(|text| text.strip_prefix("Bearer ").unwrap_or(&text).into());
    let caller =
        Caller::new(client.clone(), has_leader == Some(b"true"), api_version.map(Into::into))
            .with_token(token)
            .claiming(claim);
    Ok(if is_forwarded { caller.forwarded() } else { caller })
}
