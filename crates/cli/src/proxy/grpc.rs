//! Validates the flags of `grpc-proxy start`.

use std::time::Duration;

use port::config::{Tls, TlsInfo};
use port::http::limits::Limits;
use process::memory;
use proxy::{Config, Listen, Members, Registration};
use rpc::budget::Budget;
use server::config::{SERVING_THREADS_MAX, Url, default_serving_threads, tls_versions};
use server::node_options::partial_requests;
use tools::command::{Flag, Values};

use super::{address, discovery, endpoints, flags, list, path, text};

/// What a member accepts by default. It has the better errors for what is above its `--max-request-bytes`.
const MESSAGE_BYTES: usize = 2 << 20;
const MEMORY_BYTES_MIN: usize = 64 << 20;
const ANSWER_BYTES: usize = 256 << 20;
const ANSWER_BYTES_MIN: usize = 16 << 20;

pub(super) fn config(values: &Values) -> Result<Config, String> {
    if text(values, &flags::LEASING).is_some() {
        return Err("--experimental-leasing-prefix is not supported; writes through this proxy would leave stale data in leasing proxies".to_owned());
    }
    let (memory_bytes, memory_source) =
        memory::resolve(count(values, &flags::MEMORY, MEMORY_BYTES_MIN)?);
    let serving_threads =
        count(values, &flags::THREADS, 1)?.unwrap_or_else(|| default_serving_threads(memory_bytes));
    if serving_threads > SERVING_THREADS_MAX {
        return Err(format!("--serving-threads must be at most {SERVING_THREADS_MAX}"));
    }
    let advertised = text(values, &flags::ADVERTISE);
    let registration =
        match (text(values, &flags::RESOLVER_PREFIX), values.int(&flags::RESOLVER_TTL)) {
            (None, ..=0) => None,
            (None, _) => {
                return Err("invalid resolver-prefix \"\": --resolver-ttl needs one".to_owned());
            }
            (Some(_), ttl @ ..=0) => {
                return Err(format!(
                    "invalid resolver-ttl {ttl}: --resolver-prefix needs at least 1"
                ));
            }
            (Some(_), _) if advertised.is_none() => {
                return Err(
                    "invalid advertise-client-url \"\": --resolver-prefix needs one".to_owned()
                );
            }
            (Some(prefix), ttl) => Some(Registration { prefix, ttl }),
        };
    Ok(Config {
        listen: listen(values, memory_bytes)?,
        members: members(values)?,
        advertised,
        registration,
        namespace: values.text(&flags::NAMESPACE).to_owned(),
        shared_watch_streams_min: usize::try_from(values.unsigned(&flags::SHARED_MIN))
            .unwrap_or(usize::MAX),
        serving_threads,
        memory_bytes,
        memory_source,
        is_debug: values.bool(&flags::DEBUG),
        logs_calls: values.bool(&flags::LOG_CALLS),
        ignored: [flags::PPROF.name, flags::PING_INTERVAL.name, flags::PING_IDLE.name]
            .into_iter()
            .filter(|name| values.is_set(name))
            .collect(),
    })
}

fn listen(values: &Values, memory_bytes: usize) -> Result<Listen, String> {
    let tls = tls(values)?;
    let metrics = text(values, &flags::METRICS).map(|text| {
        match Url::parse(&text.trim_end_matches('/').replace("://:", "://0.0.0.0:")) {
            Ok(url) if url.is_secure() && tls.client.is_empty() && !tls.client.auto => {
                Err("--metrics-addr with https needs --cert-file and --key-file".to_owned())
            }
            Ok(url) if !url.is_unix() => Ok(url),
            _ => Err(format!(
                "--metrics-addr: {text:?} is not of the form http://HOST:PORT or https://HOST:PORT"
            )),
        }
    });
    let message_bytes_max = count(values, &flags::SEND_BYTES, 1)?.unwrap_or(MESSAGE_BYTES);
    let answer_bytes = count(values, &flags::ANSWER_MEMORY, ANSWER_BYTES_MIN)?;
    let streams =
        u32::try_from(values.unsigned(&flags::STREAMS)).ok().filter(|streams| *streams > 0);
    let listen =
        Listen {
            clients: address(&flags::LISTEN, values.text(&flags::LISTEN))?,
            metrics: metrics.transpose()?,
            tls,
            data_dir: values.text(&flags::DATA_DIR).into(),
            limits: Limits {
                message_bytes_max,
                concurrent_streams_max: streams.unwrap_or(u32::MAX),
                ping_interval_min: values.duration(&flags::KEEPALIVE_MIN),
                keepalive_interval: values.duration(&flags::KEEPALIVE_INTERVAL),
                keepalive_timeout: timeout(values, &flags::KEEPALIVE_TIMEOUT),
                partial_requests: partial_requests(message_bytes_max, memory_bytes),
                responses: Budget::fair(answer_bytes.unwrap_or_else(|| {
                    memory::fit(ANSWER_BYTES, memory_bytes).max(ANSWER_BYTES_MIN)
                })),
            },
        };
    listen.limits.grow_with_memory(answer_bytes.unwrap_or(ANSWER_BYTES));
    Ok(listen)
}

fn tls(values: &Values) -> Result<Tls, String> {
    let mut client = TlsInfo {
        cert_file: path(values, &flags::CERT_FILE),
        key_file: path(values, &flags::KEY_FILE),
        trusted_ca_file: path(values, &flags::TRUSTED_CA),
        crl_file: path(values, &flags::CRL),
        skip_client_san_verification: true,
        ..TlsInfo::default()
    };
    // The names in certificates keep clients apart in the queues, and mean nothing else.
    client.client_cert_auth = client.trusted_ca_file.is_some();
    client.auto = client.is_empty() && values.bool(&flags::AUTO_TLS);
    if client.client_cert_auth && client.is_empty() {
        return Err("--trusted-ca-file needs --cert-file and --key-file".to_owned());
    }
    if client.crl_file.is_some() && !client.client_cert_auth {
        return Err(
            "--client-crl-file needs --trusted-ca-file; without it, clients show no certificates"
                .to_owned(),
        );
    }
    let years = u32::try_from(values.unsigned(&flags::VALIDITY)).unwrap_or(u32::MAX);
    if client.auto && years == 0 {
        return Err("--self-signed-cert-validity must be at least 1".to_owned());
    }
    let cipher_suites = list(values, &flags::SUITES);
    let (version_min, version_max) =
        tls_versions(values.text(&flags::TLS_MIN), values.text(&flags::TLS_MAX), &cipher_suites)?;
    Ok(Tls {
        client,
        peer: TlsInfo::default(),
        cipher_suites,
        version_min,
        version_max,
        self_signed_validity_years: years,
    })
}

fn members(values: &Values) -> Result<Members, String> {
    let tls = client::Tls {
        cert: path(values, &flags::CERT),
        key: path(values, &flags::KEY),
        cacert: path(values, &flags::CACERT),
        server_name: None,
        skip_verify: values.bool(&flags::SKIP_VERIFY),
    };
    Ok(Members {
        endpoints: endpoints(values)?,
        discovery: discovery(values, None),
        tls: (tls != client::Tls::default()).then_some(tls),
        sync_interval: values.duration(&flags::SYNC_INTERVAL),
        silence_max: timeout(values, &flags::SILENCE),
        keeps_order: values.bool(&flags::ORDERING),
        response_bytes_max: count(values, &flags::RECEIVE_BYTES, 1)?.unwrap_or(usize::MAX),
    })
}

/// Returns `None` for zero or less, which stands for the default.
fn count(values: &Values, flag: &Flag, least: usize) -> Result<Option<usize>, String> {
    match usize::try_from(values.int(flag)) {
        Ok(0) | Err(_) => Ok(None),
        Ok(count) if count < least => {
            Err(format!("--{} must be at least {least} (set to {count})", flag.name))
        }
        Ok(count) => Ok(Some(count)),
    }
}

fn timeout(values: &Values, flag: &Flag) -> Duration {
    Some(values.duration(flag)).filter(|timeout| !timeout.is_zero()).unwrap_or(Duration::MAX)
}
