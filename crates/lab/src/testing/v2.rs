//! Requests of the v2 API.

use std::net::SocketAddr;

use serde_json::Value;

use super::http1;

pub const V2: &str = "--enable-v2";

/// Sends a request with a form, and returns the status and the document of the response.
pub async fn send(address: SocketAddr, method: &str, path: &str, form: &str) -> (u16, Value) {
    let head = format!(
        "{method} /v2/keys{path} HTTP/1.1\r\nHost: {address}\r\n\
         Content-Type: application/x-www-form-urlencoded"
    );
    let response = http1::request(address, &head, form).await;
    let text = response.unchunked().unwrap_or_else(|| response.body.clone());
    (response.status, serde_json::from_str(&text).unwrap_or(Value::Null))
}

pub async fn get(address: SocketAddr, path: &str) -> (u16, Value) {
    let response = http1::get(address, path).await;
    (response.status, serde_json::from_str(&response.body).unwrap_or(Value::Null))
}

/// Sends a request with the name and the password of a user, in base64.
pub async fn send_as(
    address: SocketAddr,
    user: &str,
    method: &str,
    path: &str,
    body: &str,
) -> (u16, Value) {
    let head =
        format!("{method} /v2{path} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Basic {user}");
    let response = http1::request(address, &head, body).await;
    (response.status, serde_json::from_str(&response.body).unwrap_or(Value::Null))
}
