//! The response of `/health`.

use http::{Response, StatusCode};

use super::body::ResponseBody;
use super::{answer, text};

/// Creates the response of `/health`, from the reason why the process is not healthy.
pub fn report(bad: Option<String>) -> Response<ResponseBody> {
    let Some(reason) = bad else {
        let body = r#"{"health":"true","reason":""}"#;
        return answer(StatusCode::OK, "text/plain; charset=utf-8", body);
    };
    tracing::warn!(reason, "serving /health false");
    let reason = serde_json::Value::from(reason);
    let body = format!("{{\"health\":\"false\",\"reason\":{reason}}}\n");
    text(StatusCode::SERVICE_UNAVAILABLE, body)
}
