//! Reads the pages that a member serves over HTTP beside gRPC, such as `/health` and `/metrics`.

use bytes::Bytes;
use client::{Client, HttpClient};
use http::Request;

use super::context::Context;

/// Returns the body of the page at `path`, whatever its status, by the deadline of `client`.
pub async fn get(
    context: &Context,
    client: &Client,
    endpoint: &str,
    path: &str,
) -> Result<String, String> {
    let tls = context.config.tls.clone();
    // As for gRPC, the options decide about TLS if the endpoint leaves it open.
    let endpoint = match endpoint.strip_prefix("unix:") {
        _ if tls.is_none() => endpoint.to_owned(),
        Some(path) => format!("unixs:{path}"),
        None if endpoint.contains("://") || endpoint.starts_with("unixs:") => endpoint.to_owned(),
        None => format!("https://{endpoint}"),
    };
    let http = HttpClient::new(tls.unwrap_or_default()).map_err(|error| error.to_string())?;
    let request = Request::get(path).body(Bytes::new()).map_err(|error| error.to_string())?;
    let page = async { http.connect(&endpoint).await?.send(request).await?.whole().await };
    let page = client.bound(page).await.map_err(|error| error.to_string())?;
    let (_, body) = page.map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}
