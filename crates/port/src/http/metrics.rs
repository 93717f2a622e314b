//! `/metrics`, always in the text format 0.0.4 and compressed if the client accepts gzip. As in etcd, the OpenMetrics
//! format is disabled even if the client prefers it.

use std::io::{self, Write as _};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, HeaderMap, HeaderValue};
use http::{Response, StatusCode};

use super::body::ResponseBody;
use super::{answer, text};

const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";
const GZIP: HeaderValue = HeaderValue::from_static("gzip");

/// Answers a scrape.
pub async fn metrics(
    encoded: prometheus::Result<String>,
    headers: &HeaderMap,
) -> Response<ResponseBody> {
    let shown = match encoded {
        Ok(shown) => shown,
        Err(error) => {
            tracing::error!(%error, "could not encode the metrics");
            return text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n"));
        }
    };
    let is_gzip = takes_gzip(headers);
    let body = if is_gzip { compressed(shown).await } else { Some(shown.into()) };
    let Some(body) = body else {
        return text(StatusCode::INTERNAL_SERVER_ERROR, "the process is ending\n");
    };
    let mut response = answer(StatusCode::OK, TEXT_FORMAT, body);
    if is_gzip {
        response.headers_mut().insert(CONTENT_ENCODING, GZIP);
    }
    response
}

/// Compresses on another thread. Fails only while the process is ending.
async fn compressed(shown: String) -> Option<Bytes> {
    let compressed = tokio::task::spawn_blocking(move || gzip(&shown)).await.ok()?;
    Some(compressed.expect("writing to memory does not fail").into())
}

fn gzip(shown: &str) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(shown.len() / 8), Compression::fast());
    encoder.write_all(shown.as_bytes())?;
    encoder.finish()
}

/// Returns whether `Accept-Encoding` accepts gzip.
fn takes_gzip(headers: &HeaderMap) -> bool {
    let values = headers.get_all(ACCEPT_ENCODING).into_iter().filter_map(|v| v.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|coding| {
        let (name, parameters) = coding.split_once(';').unwrap_or((coding, ""));
        let weight = parameters.trim().strip_prefix("q=").map(str::parse::<f32>);
        name.trim().eq_ignore_ascii_case("gzip")
            && !matches!(weight, Some(Ok(weight)) if weight <= 0.0)
    })
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    /// As recorded from etcd.
    #[test]
    fn gzip_needs_a_header_that_accepts_it() {
        let takes = |value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT_ENCODING, HeaderValue::from_static(value));
            takes_gzip(&headers)
        };
        for value in ["gzip", "deflate, gzip", "gzip, zstd", "gzip;q=0.5"] {
            assert!(takes(value), "{value}");
        }
        for value in ["", "identity", "*", "zstd", "gzip;q=0", "gzipped"] {
            assert!(!takes(value), "{value}");
        }
        assert!(!takes_gzip(&HeaderMap::new()));
    }

    #[test]
    fn compressed_text_can_be_decompressed() {
        let shown = "etcd_server_has_leader 1\n".repeat(1000);
        let compressed = gzip(&shown).unwrap();
        assert!(compressed.len() < shown.len() / 10);
        let mut read = String::new();
        flate2::read::GzDecoder::new(&compressed[..]).read_to_string(&mut read).unwrap();
        assert_eq!(read, shown);
    }
}
