//! The Inspect service, which only Quorate has. Each call concerns the member that responds.

use std::time::Duration;

use proto::quoratepb::{
    InfoRequest, InfoResponse, LoadRequest, LoadResponse, PrefixesRequest, PrefixesResponse,
    RequestsRequest, RequestsResponse, TimesRequest, TimesResponse, UsageRequest, UsageResponse,
    WatchersRequest, WatchersResponse,
};
use tonic::Streaming;

use crate::call::Retry;
use crate::client::Leader;
use crate::link::Need;
use crate::{Client, Error};

impl Client {
    /// Sums the records below a prefix. Calls `progress` with the number of keys that were read.
    /// Fails if the member sends nothing for `silence_max`.
    pub async fn inspect_usage(
        &self,
        request: UsageRequest,
        silence_max: Duration,
        mut progress: impl FnMut(u64),
    ) -> Result<UsageResponse, Error> {
        let soon = || self.with_timeout(silence_max);
        // Renews the token only if it has expired: a login needs a quorum, and this call does not.
        match soon().inspect_times(TimesRequest::default()).await {
            // A user without the role root may still measure its own prefix.
            Err(error) if !error.is_permission_denied() => return Err(error),
            _ => {}
        }
        let link = soon().in_time(self.pick(Need::Answer)).await?;
        let opened = self.stream(
            &link,
            "/quoratepb.Inspect/Usage",
            tokio_stream::once(request),
            Leader::Optional,
        );
        let mut responses: Streaming<UsageResponse> =
            soon().bound(opened).await?.map_err(|status| self.failed(&link, &status))?;
        loop {
            let response = soon().bound(responses.message()).await??.ok_or(Error::StreamEnded)?;
            if response.total.is_some() {
                return Ok(response);
            }
            progress(response.keys_read);
        }
    }

    /// Sums the calls of the last minutes.
    pub async fn inspect_load(&self, request: LoadRequest) -> Result<LoadResponse, Error> {
        self.call(Retry::Local, "/quoratepb.Inspect/Load", request).await
    }

    /// Lists recent slow and destructive calls.
    pub async fn inspect_requests(&self) -> Result<RequestsResponse, Error> {
        self.call(Retry::Local, "/quoratepb.Inspect/Requests", RequestsRequest {}).await
    }

    /// Sums the open watches by client.
    pub async fn inspect_watchers(&self) -> Result<WatchersResponse, Error> {
        self.call(Retry::Local, "/quoratepb.Inspect/Watchers", WatchersRequest {}).await
    }

    /// Converts between revisions and times.
    pub async fn inspect_times(&self, request: TimesRequest) -> Result<TimesResponse, Error> {
        self.call(Retry::Local, "/quoratepb.Inspect/Times", request).await
    }

    /// Lists the usage of the prefixes that rules cover.
    pub async fn inspect_prefixes(&self) -> Result<PrefixesResponse, Error> {
        self.call(Retry::Local, "/quoratepb.Inspect/Prefixes", PrefixesRequest {}).await
    }

    /// Returns the member's settings.
    pub async fn inspect_info(&self) -> Result<InfoResponse, Error> {
        self.call(Retry::Local, "/quoratepb.Inspect/Info", InfoRequest {}).await
    }
}
