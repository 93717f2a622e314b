//! The members of a cluster, and requests to whichever of them answers.

use std::cell::Cell;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use client::{HttpClient, HttpResponse, Tls};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderValue, Method, Request, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tools::command::{Flag, Kind, Values};
use tools::exit::Failure;
use tools::program::is_quorate;
use tools::session::{complain, prompt, srv};

use super::choice::{HEAD_START, PROBE_INTERVAL};
use super::{REFUSED, UNREACHABLE, error, text};

pub(super) const DEBUG: Flag =
    Flag::switch("debug", "output cURL commands which can be used to reproduce the request");
pub(super) const NO_SYNC: Flag =
    Flag::switch("no-sync", "don't synchronize cluster information before sending request");
pub(super) const PEERS: Flag = text(
    "peers",
    "a comma-delimited list of machine addresses in the cluster (default: \"127.0.0.1:4001,127.0.0.1:2379\")",
)
.short('C');
pub(super) const ENDPOINTS: Flag = text("endpoints", "the same as --peers");
pub(super) const ENDPOINT: Flag = text("endpoint", "the same as --peers");
pub(super) const DISCOVERY_SRV: Flag =
    text("discovery-srv", "domain name to query for SRV records describing cluster endpoints")
        .short('D');
pub(super) const INSECURE_DISCOVERY: Flag =
    Flag::switch("insecure-discovery", "accept insecure SRV records describing cluster endpoints");
pub(super) const TIMEOUT: Flag = Flag::with(
    "timeout",
    Kind::Duration,
    "5s",
    "how long to look for a member that can serve a request",
);
pub(super) const USERNAME: Flag =
    text("username", "username[:password] for authentication (prompt if password is not supplied)")
        .short('u');
pub(super) const CERT_FILE: Flag =
    text("cert-file", "identify HTTPS client using this SSL certificate file");
pub(super) const KEY_FILE: Flag = text("key-file", "identify HTTPS client using this SSL key file");
pub(super) const CA_FILE: Flag =
    text("ca-file", "verify certificates of HTTPS-enabled servers using this CA bundle");

/// The ports of etcd 2 and of today.
const DEFAULT_ENDPOINTS: &str = "127.0.0.1:4001,127.0.0.1:2379";

const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(1);

const PLAIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const PATH: &AsciiSet = &PLAIN.remove(b'/');

/// A cluster.
#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) http: HttpClient,
    /// The client URLs of its members.
    pub(super) endpoints: Vec<String>,
    /// The index of the endpoint that gets the next request.
    pub(super) present: Cell<usize>,
    /// When that was chosen.
    pub(super) chosen: Cell<Option<Instant>>,
    /// How long the search for a member may take.
    pub(super) timeout: Duration,
    authorization: Option<HeaderValue>,
    is_debug: bool,
}

/// A request that any member can answer.
#[derive(Debug)]
pub(super) struct Query {
    method: Method,
    path: String,
    parameters: Pairs,
    form: Pairs,
    document: Option<String>,
}

type Pairs = Vec<(&'static str, String)>;

impl Query {
    pub(super) fn new(method: Method, path: &str) -> Self {
        let path = utf8_percent_encode(path, PATH).to_string();
        Self { method, path, parameters: Vec::new(), form: Vec::new(), document: None }
    }

    /// A request for a node.
    pub(super) fn node(method: Method, key: &str) -> Self {
        Self::new(method, &format!("/v2/keys/{}", key.trim_start_matches('/')))
    }

    #[expect(clippy::needless_pass_by_value, reason = "most are numbers or truth values")]
    pub(super) fn parameter(mut self, name: &'static str, value: impl ToString) -> Self {
        self.parameters.push((name, value.to_string()));
        self
    }

    /// Adds a field to the form in the body.
    #[expect(clippy::needless_pass_by_value, reason = "as for parameters")]
    pub(super) fn field(mut self, name: &'static str, value: impl ToString) -> Self {
        self.form.push((name, value.to_string()));
        self
    }

    /// Makes a JSON document the body.
    pub(super) fn document(self, document: &serde_json::Value) -> Self {
        Self { document: Some(document.to_string()), ..self }
    }

    fn uri(&self) -> String {
        match &self.parameters[..] {
            [] => self.path.clone(),
            parameters => format!("{}?{}", self.path, encode(parameters)),
        }
    }
}

fn encode(pairs: &[(&'static str, String)]) -> String {
    let pairs =
        pairs.iter().map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, PLAIN)));
    pairs.collect::<Vec<_>>().join("&")
}

impl Cluster {
    /// Reads the options, and asks a member for the URLs of all.
    pub(super) async fn connect(values: &Values) -> Result<Self, Failure> {
        let path = |flag: &'static Flag, variable| {
            let path = PathBuf::from(given(values, &[flag], &[variable]));
            Some(path).filter(|path| !path.as_os_str().is_empty())
        };
        let domain = given(values, &[&DISCOVERY_SRV], &["ETCDCTL_DISCOVERY_SRV"]);
        let files = Tls {
            server_name: srv::server_name(&domain, values.bool(&INSECURE_DISCOVERY)),
            cert: path(&CERT_FILE, "ETCDCTL_CERT_FILE"),
            key: path(&KEY_FILE, "ETCDCTL_KEY_FILE"),
            cacert: path(&CA_FILE, "ETCDCTL_CA_FILE"),
            ..Tls::default()
        };
        let mut cluster = Self {
            http: HttpClient::new(files).map_err(|reason| error(REFUSED, reason))?,
            endpoints: endpoints(values, &domain)?,
            present: Cell::new(0),
            chosen: Cell::new(None),
            timeout: Some(values.duration(&TIMEOUT))
                .filter(|timeout| !timeout.is_zero())
                .unwrap_or(Duration::MAX),
            authorization: authorization(values)?,
            is_debug: values.bool(&DEBUG),
        };
        if !values.bool(&NO_SYNC) {
            cluster.sync().await?;
        }
        if cluster.is_debug {
            complain(&format!("Cluster-Endpoints: {}\n", cluster.endpoints.join(", ")))?;
        }
        Ok(cluster)
    }

    async fn sync(&mut self) -> Result<(), Failure> {
        let machines = Query::new(Method::GET, "/v2/machines");
        let first = self.first(&machines, HEAD_START, |head| {
            head.status != StatusCode::NOT_FOUND && !head.status.is_server_error()
        });
        let reason = match tokio::time::timeout(self.timeout, first).await {
            Ok(Ok((_, (head, urls)))) => {
                // Not every user may see the members.
                if head.status == StatusCode::OK {
                    self.prefer(&String::from_utf8_lossy(&urls));
                }
                return Ok(());
            }
            Ok(Err(replies)) => {
                let mut reason = String::new();
                for (index, reply) in replies {
                    match reply.map(|(head, _)| head.status) {
                        Ok(StatusCode::NOT_FOUND) => {
                            let endpoint = &self.endpoints[index];
                            let text = format!(
                                "{endpoint} does not serve the v2 API: --enable-v2 is missing there"
                            );
                            return Err(error(UNREACHABLE, text));
                        }
                        Ok(_) => return Ok(()),
                        Err(error) => reason = format!(": {error}"),
                    }
                }
                reason
            }
            Err(_elapsed) => ": no answer within --timeout".to_owned(),
        };
        let reason = if is_quorate() { reason } else { String::new() };
        let endpoints = self.endpoints.join(", ");
        Err(error(
            UNREACHABLE,
            format!("cannot sync with the cluster using endpoints {endpoints}{reason}"),
        ))
    }

    /// Puts the URLs of all members first. The given ones stay, in case that the others cannot be reached from here.
    fn prefer(&mut self, urls: &str) {
        let urls = urls.split(", ").filter(|url| !url.is_empty()).map(str::to_owned);
        let mut given = std::mem::replace(&mut self.endpoints, urls.collect());
        given.retain(|endpoint| !self.endpoints.contains(endpoint));
        self.endpoints.append(&mut given);
    }

    /// Sends a request to a healthy member, and then to one after the other, until one answers. A change is sent again only if it was not sent before.
    pub(super) async fn open(&self, query: &Query) -> Result<HttpResponse, Failure> {
        let is_read = query.method == Method::GET;
        let attempts = (2 * self.endpoints.len()).saturating_sub(1);
        let mut pause = PAUSE_MIN;
        let is_local = is_read && !query.parameters.iter().any(|(name, _)| *name == "quorum");
        self.choose(if is_local { PROBE_INTERVAL } else { self.timeout }).await;
        let mut cause = String::new();
        for attempt in 1..=attempts {
            let index = self.present.get();
            let endpoint = &self.endpoints[index];
            if self.is_debug {
                let form = query.form.iter().map(|(name, value)| format!(" -d {name}={value}"));
                let (form, uri) = (form.collect::<String>(), query.uri());
                complain(&format!(
                    "Curl-Example: curl -X {} {endpoint}{uri}{form}\n",
                    query.method
                ))?;
            }
            let request = self.request(query)?;
            let mut is_sent = false;
            let response = async {
                let connection = self.http.connect(endpoint).await?;
                is_sent = true;
                connection.send(request).await
            };
            let response = tokio::select! {
                response = response => response,
                () = self.replaced(), if is_read => continue,
            };
            match response {
                Ok(response)
                    if is_read && response.head.status.is_server_error() && attempt < attempts => {}
                Ok(response) => return Ok(response),
                Err(reason) if is_sent && !is_read => {
                    let text =
                        format!("{reason}; whether {endpoint} has made the change is not known");
                    return Err(error(REFUSED, text));
                }
                Err(reason) if is_quorate() => cause = format!(": {endpoint}: {reason}"),
                Err(_) => {}
            }
            self.present.set((index + 1) % self.endpoints.len());
            if attempt < attempts {
                tokio::time::sleep(pause).await;
                pause = (2 * pause).min(PAUSE_MAX);
            }
        }
        let text = "501: All the given peers are not reachable (Tried to connect to each peer twice and failed) [0]";
        Err(error(REFUSED, format_args!("{text}{cause}")))
    }

    pub(super) fn request(&self, query: &Query) -> io::Result<Request<Bytes>> {
        let (content_type, body) = match &query.document {
            Some(document) => ("application/json", document.clone()),
            None => ("application/x-www-form-urlencoded", encode(&query.form)),
        };
        let request = Request::builder().method(&query.method).uri(query.uri());
        let mut request = request.body(Bytes::from(body)).map_err(io::Error::other)?;
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        Ok(request)
    }
}

/// Returns the first of some options, or else variables, that is given.
fn given(values: &Values, flags: &[&Flag], variables: &[&str]) -> String {
    let flags = flags.iter().map(|flag| values.text(flag).to_owned());
    let variables = variables.iter().filter_map(|name| std::env::var(name).ok());
    flags.chain(variables).find(|text| !text.is_empty()).unwrap_or_default()
}

fn endpoints(values: &Values, domain: &str) -> Result<Vec<String>, Failure> {
    if !domain.is_empty() {
        let found = srv::endpoints(domain, "", values.bool(&INSECURE_DISCOVERY))?;
        if !found.is_empty() {
            return Ok(found);
        }
    }
    let variables = ["ETCDCTL_PEERS", "ETCDCTL_ENDPOINTS", "ETCDCTL_ENDPOINT"];
    let list = match given(values, &[&PEERS, &ENDPOINTS, &ENDPOINT], &variables) {
        list if list.is_empty() => DEFAULT_ENDPOINTS.to_owned(),
        list => list,
    };
    let endpoints = list.split(',').map(|endpoint| endpoint.trim().trim_end_matches('/'));
    let with_scheme = |endpoint: &str| match endpoint.split_once("://") {
        Some(_) => endpoint.to_owned(),
        None => format!("http://{endpoint}"),
    };
    Ok(endpoints.map(with_scheme).collect())
}

fn authorization(values: &Values) -> Result<Option<HeaderValue>, Failure> {
    let user = given(values, &[&USERNAME], &["ETCDCTL_USERNAME"]);
    if user.is_empty() {
        return Ok(None);
    }
    let credentials = match user.split_once(':') {
        Some(_) => user,
        None => format!("{user}:{}", prompt::password("Password: ")?),
    };
    let header = HeaderValue::try_from(format!("Basic {}", STANDARD.encode(credentials)));
    header.map(Some).map_err(|reason| error(REFUSED, reason))
}
