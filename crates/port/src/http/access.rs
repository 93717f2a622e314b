//! Checks of host names and origins.

use std::net::IpAddr;

use http::Method;
use http::header::{
    ACCEPT_LANGUAGE, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, HOST, HeaderMap, HeaderName, HeaderValue, ORIGIN,
    SEC_WEBSOCKET_KEY, USER_AGENT,
};
use http::request::Parts;

use super::{HttpOptions, asks_for_websocket};
use crate::config::AllowList;

const FOREIGN_ORIGIN: &str = "the Origin is not listed in --cors";
const FOREIGN_HOST: &str = "the Host of a browser's request is not listed in --host-whitelist";

/// Checks the `Host` of a plain-text request against `allowed`, and returns the text of the refusal. Protects browsers
/// from DNS rebinding.
pub fn check_host(headers: &HeaderMap, allowed: &AllowList) -> Result<(), String> {
    let host = without_port(text(headers, HOST));
    if allowed.allows(host) {
        return Ok(());
    }
    Err(format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         To fix this, choose one of the following options:\n\
         - Enable TLS, then any HTTPS request will be allowed.\n\
         - Add the hostname you want to use to the whitelist, e.g. if hostname is {host:?}, \
         add '--host-whitelist {host:?}' as an etcd flag.\n"
    ))
}

fn without_port(host: &str) -> &str {
    if let Some(rest) = host.strip_prefix('[') {
        return rest.split_once(']').map_or(host, |(address, _)| address);
    }
    host.split_once(':').map_or(host, |(name, _)| name)
}

/// Refuses the request of a web page that may not call the APIs. CORS headers would only keep the response from the page.
pub fn check_page(head: &Parts, options: &HttpOptions) -> Result<(), &'static str> {
    let AllowList::Only(listed) = &options.origins else { return Ok(()) };
    let headers = &head.headers;
    let is_own_host = options.tls || is_own_name(without_port(text(headers, HOST)), options);
    if !is_from_page(headers) {
        return if is_own_host || !is_plain_browser_get(head) { Ok(()) } else { Err(FOREIGN_HOST) };
    }
    let is_admitted = listed.contains(text(headers, ORIGIN))
        || (is_own_host && is_same_origin(headers))
        || (listed.is_empty() && is_websocket_of_program(head));
    if is_admitted { Ok(()) } else { Err(FOREIGN_ORIGIN) }
}

/// Returns false for a name that another site could have pointed at this member (DNS rebinding).
fn is_own_name(host: &str, options: &HttpOptions) -> bool {
    host == "localhost"
        || host.parse::<IpAddr>().is_ok()
        || options.advertised.iter().any(|name| name.eq_ignore_ascii_case(host))
        || matches!(&options.hosts, AllowList::Only(listed) if listed.contains(host))
}

/// A page sends no `Origin` with a GET for its own host. But it can neither remove the first of these headers, nor add the
/// second, which browsers send only over TLS or to loopback names. The `fetch` of Node.js has both.
/// That of Deno has only the first, and passes with the POST of the gateway.
fn is_plain_browser_get(head: &Parts) -> bool {
    matches!(head.method, Method::GET | Method::HEAD)
        && head.headers.contains_key(ACCEPT_LANGUAGE)
        && !head.headers.contains_key("sec-fetch-mode")
}

/// Python's libraries send the address that they call as the `Origin`, and behind a reverse proxy that is no name of the
/// member. A page has no influence on the headers of a WebSocket, so their absence shows a program.
fn is_websocket_of_program(head: &Parts) -> bool {
    asks_for_websocket(head)
        && head.headers.contains_key(SEC_WEBSOCKET_KEY)
        && !head.headers.contains_key(ACCEPT_LANGUAGE)
        && !text(&head.headers, USER_AGENT).starts_with("Mozilla/")
}

/// Returns whether a browser may have sent a request, for a port that only members call.
pub fn is_from_browser(headers: &HeaderMap) -> bool {
    is_from_page(headers) || headers.contains_key(ACCEPT_LANGUAGE)
}

fn text(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Returns whether a page in a browser has made the request. The browser adds its client certificate to the requests of any
/// page, so the certificate must not count as their user.
pub fn is_from_page(headers: &HeaderMap) -> bool {
    headers.contains_key(ORIGIN)
}

/// Returns whether a request comes from no page, or from one of the host that it is sent to.
pub fn is_same_origin(headers: &HeaderMap) -> bool {
    let origin = text(headers, ORIGIN).split_once("://");
    !is_from_page(headers) || origin.is_some_and(|(_, host)| host == text(headers, HOST))
}

/// Adds the CORS headers for a browser from `request`'s origin.
pub fn add_cors(request: &HeaderMap, allowed: &AllowList, response: &mut HeaderMap) {
    let origin = match allowed {
        AllowList::Any => Some(HeaderValue::from_static("*")),
        AllowList::Only(origins) => request
            .get(ORIGIN)
            .filter(|origin| origin.to_str().is_ok_and(|origin| origins.contains(origin)))
            .cloned(),
    };
    let Some(origin) = origin else { return };
    response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    response.insert(
        ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
    );
    response.insert(
        ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static("accept, content-type, authorization"),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: HeaderName, value: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(name, HeaderValue::from_static(value))])
    }

    #[test]
    fn hosts_are_compared_without_port() {
        let allowed = AllowList::Only(["example.com".into(), "::1".into()].into());
        assert_eq!(check_host(&headers(HOST, "example.com:2379"), &allowed), Ok(()));
        assert_eq!(check_host(&headers(HOST, "[::1]:2379"), &allowed), Ok(()));
        assert!(check_host(&headers(HOST, "evil.example"), &allowed).is_err());
        assert!(check_host(&HeaderMap::new(), &allowed).is_err());
        assert_eq!(check_host(&HeaderMap::new(), &AllowList::Any), Ok(()));
    }

    fn passes(origins: &[&str], lines: &str) -> bool {
        let mut request = http::Request::builder();
        for (name, value) in lines.split("; ").filter_map(|line| line.split_once(": ")) {
            request =
                if name == "method" { request.method(value) } else { request.header(name, value) };
        }
        let options = HttpOptions {
            origins: AllowList::Only(origins.iter().map(ToString::to_string).collect()),
            advertised: vec!["m1.example".into()],
            ..HttpOptions::metrics_only()
        };
        check_page(&request.body(()).unwrap().into_parts().0, &options).is_ok()
    }

    #[test]
    fn by_default_programs_pass_and_foreign_pages_do_not() {
        const SOCKET: &str = "upgrade: websocket; sec-websocket-key: a";
        for lines in [
            "host: tunnel.example",
            "host: tunnel.example; accept-language: *; sec-fetch-mode: cors",
            "method: POST; host: tunnel.example; accept-language: *",
            "host: localhost:2379; accept-language: en",
            "host: [::1]:2379; origin: http://[::1]:2379",
            "host: M1.example:2379; origin: http://M1.example:2379",
            &format!("host: 10.0.0.1:2379; origin: https://proxy.example; {SOCKET}"),
        ] {
            assert!(passes(&[], lines), "{lines}");
        }
        for lines in [
            "host: localhost:2379; origin: http://localhost:8080",
            "host: localhost:2379; origin: null",
            "host: rebound.example; origin: http://rebound.example",
            "method: POST; host: rebound.example; origin: null; accept-language: en",
            "host: rebound.example; accept-language: en",
            &format!("host: localhost; origin: http://a; user-agent: Mozilla/5.0; {SOCKET}"),
        ] {
            assert!(!passes(&[], lines), "{lines}");
        }
    }

    #[test]
    fn origins_are_allowed_by_list() {
        let allow = |allowed: &AllowList, origin| {
            let mut response = HeaderMap::new();
            add_cors(&headers(ORIGIN, origin), allowed, &mut response);
            response.get(ACCESS_CONTROL_ALLOW_ORIGIN).map(|value| value.as_bytes().to_vec())
        };
        let only = AllowList::Only(["http://a".into()].into());
        assert_eq!(allow(&AllowList::Any, "http://a"), Some(b"*".to_vec()));
        assert_eq!(allow(&only, "http://a"), Some(b"http://a".to_vec()));
        assert_eq!(allow(&only, "http://b"), None);
    }
}
