//! The requests of a member that repairs itself (`docs/formats/repair.md`), and who may make them.
//!
//! They give out all data. So a request has a secret, and the member whose URLs it claims has to confirm that: only the
//! process at those URLs is helped, and never while the member runs there.

use std::time::Duration;

use bytes::Bytes;
use http::header::HeaderName;
use http::{HeaderMap, Method, Response, StatusCode};
use node::repair::{CopyOffer, CopyRequest, PlaceRequest, Refusal};
use port::http::body::ResponseBody;
use port::http::{JSON, answer, header_value};
use serde::Serialize;
use service::Services;

use super::connect;
use super::snapshot_send::copy_body;
use super::transport::Transport;
use super::urls::Urls;

/// The path of a [`CopyRequest`].
pub const COPY_PATH: &str = "/members/copy";
/// The path of a [`PlaceRequest`].
pub const REPLACE_PATH: &str = "/members/replace";
/// The path at which a member that repairs itself confirms its secret.
pub const CONFIRM_PATH: &str = "/members/confirm";

/// The header with the secret.
pub const SECRET: HeaderName = HeaderName::from_static("x-quorate-secret");
/// The header with the [`CopyOffer`].
pub const OFFER: HeaderName = HeaderName::from_static("x-quorate-offer");
/// The header by which a member without data says that it knows no cluster.
pub const FIRST_START: HeaderName = HeaderName::from_static("x-quorate-first-start");

/// The status of a response with a [`Refusal`].
pub const REFUSED: StatusCode = StatusCode::CONFLICT;

const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// One request.
#[derive(Debug)]
pub(super) struct Helper<'a> {
    pub(super) transport: &'a Transport,
    pub(super) services: &'a Services,
    pub(super) headers: &'a HeaderMap,
    /// Whether the connection has a verified certificate.
    pub(super) has_certificate: bool,
}

impl Helper<'_> {
    /// Sends a copy of the database.
    pub(super) async fn copy(
        &self,
        request: &CopyRequest,
    ) -> Result<Response<ResponseBody>, Refusal> {
        let (offer, id) = (self.services.offer_copy(request).await?, request.identity.member);
        let urls = self.transport.membership().member(id).map(|member| member.peer_urls.clone());
        self.admit(&urls.ok_or(Refusal::NoMember)?).await?;
        let (reader, workers) =
            (self.services.reader().clone(), self.services.workers().short.clone());
        let view = workers.run(move || reader.snapshot()).await;
        let view = view.map_err(|status| Refusal::Later(status.message.into_owned()))?;
        let copy = view.map_err(|error| Refusal::Later(error.to_string()))?.copy();
        let offer = CopyOffer { bytes: copy.total_bytes(), ..offer };
        tracing::info!(
            to = format!("{id:x}"),
            bytes = offer.bytes,
            "sending a copy of the database for a repair"
        );
        let stats = self.transport.node_inbox().network().known(id).unwrap_or_default();
        let mut response = Response::new(copy_body(workers, stats, copy));
        response.headers_mut().insert(OFFER, header_value(&json(&offer)));
        Ok(response)
    }

    /// Takes the next step of a replacement.
    pub(super) async fn place(
        &self,
        request: PlaceRequest,
    ) -> Result<Response<ResponseBody>, Refusal> {
        // Before `NoMember`, which the other side takes for a removal.
        if self.services.status().lineage().contradicts(request.lineage) {
            return Err(Refusal::other_cluster());
        }
        let membership = self.services.confirmed_cluster().await?;
        let holder = membership.member_at(&request.peer_urls).map(|member| &member.peer_urls);
        let approved = request.approved.as_ref().filter(|it| membership.is_removed(it.old));
        let peer_urls =
            holder.or_else(|| approved.map(|it| &it.peer_urls)).ok_or(Refusal::NoMember)?.clone();
        self.admit(&peer_urls).await?;
        let approved = request.approved.filter(|it| it.peer_urls == peer_urls);
        let place = self.services.place(&PlaceRequest { peer_urls, approved, ..request }).await?;
        Ok(answer(StatusCode::OK, JSON, json(&place)))
    }

    /// Checks that the request comes from the process at `urls`.
    async fn admit(&self, urls: &[String]) -> Result<(), Refusal> {
        if !self.has_certificate && self.services.has_authentication().await {
            return Err(Refusal::Never(
                "authentication is enabled, and its peer port asks for no certificates (--peer-client-cert-auth)".to_owned(),
            ));
        }
        let secret: HeaderMap =
            self.headers.get(SECRET).map(|it| (SECRET, it.clone())).into_iter().collect();
        let mut refusal = Refusal::Never("this member has no usable peer URL".to_owned());
        for url in Urls::parse(urls) {
            let asked = async {
                let mut connection = self.transport.settings().connector.open(&url).await?;
                let request =
                    connect::request(Method::GET, &url, CONFIRM_PATH, secret.clone(), Bytes::new());
                connect::send(&mut connection, request, CONFIRM_TIMEOUT).await
            };
            refusal = match asked.await.map(|response| response.status()) {
                Ok(StatusCode::NO_CONTENT) => return Ok(()),
                Ok(StatusCode::NOT_FOUND | StatusCode::FORBIDDEN) => Refusal::Never(format!(
                    "another process answers at {url}; check --data-dir and --initial-advertise-peer-urls"
                )),
                Ok(status) => Refusal::Later(format!("it gets {status} from {url}")),
                Err(error) => {
                    Refusal::Later(format!("it cannot reach this member at {url}: {error}"))
                }
            };
        }
        Err(refusal)
    }
}

/// Makes the response with a refusal.
pub(super) fn refusal(refusal: &Refusal) -> Response<ResponseBody> {
    answer(REFUSED, JSON, json(refusal))
}

/// Encodes a request or an answer.
pub fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("texts and numbers")
}
