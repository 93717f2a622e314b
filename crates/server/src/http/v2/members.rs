//! `/v2/members` and `/v2/machines`: the members and their URLs.

use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method as HttpMethod, Response, StatusCode};
use machine::membership::Membership;
use machine::schema::go_json;
use port::http::body::{RequestBody, ResponseBody};
use port::http::{method_not_allowed, text};
use prost::Message;
use proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberRemoveRequest, MemberUpdateRequest,
};
use rpc::api::errors;
use rpc::api::method::Method;
use rpc::api::status::Status;
use serde::{Deserialize, Serialize};
use service::v2::Auth;

use super::{Refusal, answer, collect};
use crate::http::serving::Serving;

/// A member in requests and responses.
#[derive(Serialize)]
struct Member<'a> {
    id: String,
    name: &'a str,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "clientURLs")]
    client_urls: &'a [String],
}

#[derive(Deserialize)]
struct Urls {
    /// Go's decoder ignores the case of the name.
    #[serde(rename = "peerURLs", alias = "PeerURLs", alias = "peerUrls", alias = "peerurls")]
    peer_urls: Vec<String>,
}

/// Answers a request; `path` is the rest after `/v2/members`.
pub(super) async fn respond(
    serving: &Serving,
    auth: &Auth,
    path: &str,
    head: &http::request::Parts,
    body: RequestBody,
) -> Response<ResponseBody> {
    let path = path.trim_start_matches('/');
    let answered = match head.method {
        HttpMethod::GET => read(serving, path),
        HttpMethod::PUT | HttpMethod::DELETE if path.is_empty() => {
            return method_not_allowed("GET,POST");
        }
        HttpMethod::POST | HttpMethod::PUT | HttpMethod::DELETE => {
            change(serving, auth, path, head, body).await
        }
        _ => return method_not_allowed("GET,POST,DELETE,PUT"),
    };
    answer(serving, answered)
}

/// Answers `/v2/machines`: the client URLs of all members.
pub(super) fn machines(serving: &Serving, method: &HttpMethod) -> Response<ResponseBody> {
    if !matches!(*method, HttpMethod::GET | HttpMethod::HEAD) {
        return method_not_allowed("GET,HEAD");
    }
    let cluster = serving.services.cluster();
    let mut urls: Vec<&str> =
        cluster.members().flat_map(|member| &member.client_urls).map(String::as_str).collect();
    urls.sort_unstable();
    text(StatusCode::OK, urls.join(", "))
}

fn read(serving: &Serving, path: &str) -> Result<(StatusCode, String), Refusal> {
    let cluster = serving.services.cluster();
    let text = match path {
        "" => {
            let members: Vec<_> = cluster.members().map(member).collect();
            format!("{{\"members\":{}}}", go_json(&members))
        }
        "leader" => {
            let leader = cluster.member(serving.services.status().leader());
            let during_election =
                || Refusal(StatusCode::SERVICE_UNAVAILABLE, "During election".to_owned());
            go_json(&member(leader.ok_or_else(during_election)?))
        }
        _ => return Err(Refusal(StatusCode::NOT_FOUND, "Not found".to_owned())),
    };
    Ok((StatusCode::OK, text))
}

fn member(member: &machine::membership::Member) -> Member<'_> {
    let machine::membership::Member { id, name, peer_urls, client_urls, .. } = member;
    Member { id: format!("{id:x}"), name, peer_urls, client_urls }
}

async fn change(
    serving: &Serving,
    auth: &Auth,
    path: &str,
    head: &http::request::Parts,
    body: RequestBody,
) -> Result<(StatusCode, String), Refusal> {
    // Before the request is read, as in etcd.
    auth.authorize().await?;
    if head.method == HttpMethod::POST {
        let peer_urls = urls(head, body).await?;
        let add = MemberAddRequest { peer_urls, is_learner: false };
        let added = auth.change_member(Method::MemberAdd, add.encode_to_vec().into()).await?;
        let added = added.map_err(|status| refusal(&status, None, &serving.services.cluster()))?;
        let added = MemberAddResponse::decode(added).ok().and_then(|added| added.member);
        let added = added.unwrap_or_default();
        let text = go_json(&Member {
            id: format!("{:x}", added.id),
            name: "",
            peer_urls: &added.peer_urls,
            client_urls: &[],
        });
        return Ok((StatusCode::CREATED, text));
    }
    let unknown = || Refusal(StatusCode::NOT_FOUND, format!("No such member: {path}"));
    let id = u64::from_str_radix(path, 16).map_err(|_invalid| unknown())?;
    let changed = if head.method == HttpMethod::PUT {
        let peer_urls = urls(head, body).await?;
        let update = MemberUpdateRequest { id, peer_urls };
        auth.change_member(Method::MemberUpdate, update.encode_to_vec().into()).await?
    } else {
        auth.change_member(Method::MemberRemove, MemberRemoveRequest { id }.encode_to_vec().into())
            .await?
    };
    changed.map_err(|status| refusal(&status, Some(id), &serving.services.cluster()))?;
    Ok((StatusCode::NO_CONTENT, String::new()))
}

/// Reads the URLs in a request.
async fn urls(head: &http::request::Parts, body: RequestBody) -> Result<Vec<String>, Refusal> {
    let content_type = head.headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    let content_type = String::from_utf8_lossy(content_type.unwrap_or_default());
    if content_type != "application/json" {
        let text = format!("Bad Content-Type {content_type}, accept application/json");
        return Err(Refusal(StatusCode::UNSUPPORTED_MEDIA_TYPE, text));
    }
    let urls: Result<Urls, _> = serde_json::from_slice(&collect(head, body).await?);
    urls.map(|urls| urls.peer_urls)
        .map_err(|error| Refusal(StatusCode::BAD_REQUEST, error.to_string()))
}

fn refusal(status: &Status, id: Option<u64>, cluster: &Membership) -> Refusal {
    let id = id.unwrap_or_default();
    if *status == errors::MEMBER_NOT_FOUND {
        return if cluster.is_removed(id) {
            Refusal(StatusCode::GONE, format!("Member permanently removed: {id:x}"))
        } else {
            Refusal(StatusCode::NOT_FOUND, format!("No such member: {id:x}"))
        };
    }
    let (code, text) = if *status == errors::PEER_URL_EXISTS {
        (StatusCode::CONFLICT, "etcdserver: peerURL exists".into())
    } else if *status == errors::MEMBER_EXISTS {
        (StatusCode::CONFLICT, "etcdserver: ID exists".into())
    } else if *status == errors::MEMBER_BAD_URLS {
        (StatusCode::BAD_REQUEST, status.message.clone())
    } else {
        (StatusCode::INTERNAL_SERVER_ERROR, status.message.clone())
    };
    Refusal(code, text.into())
}
