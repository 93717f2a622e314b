//! Distributed tracing: a span for each call, in the trace of its caller (W3C `traceparent`), exported over OTLP.
//!
//! Names and attributes are etcd's. Spans wait in a bounded queue and are dropped when it is full, so a slow or absent
//! collector delays no call. Without `--enable-distributed-tracing` there is no [`Spans`].

use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::{
    self, Span as _, SpanKind, TraceContextExt as _, Tracer as _, TracerProvider as _,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{SpanExporter, WithTonicConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider, Span};
use prost::Message as _;
use proto::etcdserverpb as pb;
use rpc::api::method::Method;
use rpc::api::status::Code;

const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the last spans when the member stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer keys are cut, and longer transactions are not decoded a second time.
const KEY_BYTES_MAX: usize = 1024;
const TXN_BYTES_MAX: usize = 64 << 10;

/// Distributed tracing.
#[derive(Debug, Clone)]
pub struct Tracing {
    /// `host:port` of the collector.
    pub address: String,
    /// The same on all members.
    pub service_name: String,
    /// Different on all members; may be empty.
    pub instance_id: String,
    /// For calls whose callers have not decided on sampling.
    pub samples_per_million: u32,
}

/// Creates and exports spans.
#[derive(Debug, Clone)]
pub struct Spans {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
    propagator: TraceContextPropagator,
}

/// The spans of a sampled call. Dropping it ends them.
#[derive(Debug)]
pub struct CallSpan {
    /// What the call does to the store, with its key.
    operation: Option<Span>,
    call: Span,
    tracer: SdkTracer,
}

impl Spans {
    /// Starts the exporter. Must be called within the runtime that will carry its connection.
    pub fn start(config: &Tracing) -> Result<Self, String> {
        let channel = client::net::grpc_channel(&config.address, EXPORT_TIMEOUT)
            .map_err(|error| format!("--distributed-tracing-address: {error}"))?;
        let exporter = SpanExporter::builder().with_tonic().with_channel(channel);
        let exporter =
            exporter.build().map_err(|error| format!("cannot export traces: {error}"))?;
        let instance = Some(&config.instance_id).filter(|id| !id.is_empty());
        let resource = Resource::builder()
            .with_service_name(config.service_name.clone())
            .with_attributes(instance.map(|id| KeyValue::new("service.instance.id", id.clone())));
        let own = Sampler::TraceIdRatioBased(f64::from(config.samples_per_million) / 1e6);
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(resource.build())
            .with_sampler(Sampler::ParentBased(Box::new(own)))
            .build();
        let tracer = provider.tracer("go.etcd.io/etcd");
        Ok(Self { provider, tracer, propagator: TraceContextPropagator::new() })
    }

    /// Begins the span of a call with this metadata. Returns `None` if the call is not sampled.
    pub fn begin(&self, method: Method, metadata: &HeaderMap) -> Option<Box<CallSpan>> {
        let parent = self.propagator.extract_with_context(&Context::new(), &Metadata(metadata));
        let name = method.path().trim_start_matches('/');
        let builder = self.tracer.span_builder(name).with_kind(SpanKind::Server);
        let mut call = builder.start_with_context(&self.tracer, &parent);
        if !call.is_recording() {
            return None;
        }
        call.set_attributes([
            KeyValue::new("rpc.system.name", "grpc"),
            KeyValue::new("rpc.method", name),
        ]);
        Some(Box::new(CallSpan { operation: None, call, tracer: self.tracer.clone() }))
    }

    /// Exports the spans that wait.
    pub async fn stop(self) {
        // The exporter blocks, and needs this thread for its connection.
        let stop = move || self.provider.shutdown_with_timeout(FLUSH_TIMEOUT);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(stop).await {
            tracing::warn!(%error, "the last spans were not exported");
        }
    }
}

impl CallSpan {
    /// Begins the span of the operation in a request.
    pub fn received(&mut self, method: Method, message: &Bytes) {
        let Some((name, attributes)) = operation(method, message.clone()) else { return };
        let parent = Context::new().with_remote_span_context(self.call.span_context().clone());
        let builder = self.tracer.span_builder(name).with_attributes(attributes);
        self.operation = Some(builder.start_with_context(&self.tracer, &parent));
    }

    /// Records how the call has ended. Only faults of the server count as errors, by OpenTelemetry's conventions.
    pub fn end(&mut self, code: Code) {
        let mut name = String::new();
        for (at, letter) in format!("{code:?}").replace("Canceled", "Cancelled").char_indices() {
            name.extend((at > 0 && letter.is_ascii_uppercase()).then_some('_'));
            name.push(letter.to_ascii_uppercase());
        }
        if matches!(
            code,
            Code::Unknown
                | Code::DeadlineExceeded
                | Code::Unimplemented
                | Code::Internal
                | Code::Unavailable
                | Code::DataLoss
        ) {
            self.call.set_status(trace::Status::error(name.clone()));
        }
        self.call.set_attribute(KeyValue::new("rpc.response.status_code", name));
    }
}

/// Returns name and attributes of an operation. Values are never among them.
fn operation(method: Method, message: Bytes) -> Option<(&'static str, Vec<KeyValue>)> {
    let key = |name, key: &[u8]| {
        KeyValue::new(
            name,
            String::from_utf8_lossy(&key[..key.len().min(KEY_BYTES_MAX)]).into_owned(),
        )
    };
    let count = |name, count: usize| KeyValue::new(name, i64::try_from(count).unwrap_or(i64::MAX));
    Some(match method {
        Method::Put => ("put", vec![key("key", &pb::PutRequest::decode(message).ok()?.key)]),
        Method::Range | Method::RangeStream => {
            let range = pb::RangeRequest::decode(message).ok()?;
            let attributes = vec![
                key("range_begin", &range.key),
                key("range_end", &range.range_end),
                KeyValue::new("rev", range.revision),
                KeyValue::new("limit", range.limit),
                KeyValue::new("count_only", range.count_only),
                KeyValue::new("keys_only", range.keys_only),
            ];
            (if method == Method::Range { "range" } else { "range_streaming" }, attributes)
        }
        Method::DeleteRange => {
            let range = pb::DeleteRangeRequest::decode(message).ok()?;
            (
                "delete_range",
                vec![key("range_begin", &range.key), key("range_end", &range.range_end)],
            )
        }
        Method::Txn if message.len() > TXN_BYTES_MAX => ("txn", Vec::new()),
        Method::Txn => {
            let txn = pb::TxnRequest::decode(message).ok()?;
            let attributes = vec![
                key("compare_first_key", txn.compare.first().map_or(&[], |compare| &compare.key)),
                count("compare_len", txn.compare.len()),
                count("success_len", txn.success.len()),
                count("failure_len", txn.failure.len()),
            ];
            ("txn", attributes)
        }
        Method::Compact => {
            let compaction = pb::CompactionRequest::decode(message).ok()?;
            (
                "compact",
                vec![
                    KeyValue::new("is_physical", compaction.physical),
                    KeyValue::new("rev", compaction.revision),
                ],
            )
        }
        Method::LeaseGrant => {
            let grant = pb::LeaseGrantRequest::decode(message).ok()?;
            ("lease_grant", vec![KeyValue::new("id", grant.id), KeyValue::new("ttl", grant.ttl)])
        }
        Method::LeaseRevoke => (
            "lease_revoke",
            vec![KeyValue::new("id", pb::LeaseRevokeRequest::decode(message).ok()?.id)],
        ),
        _ => return None,
    })
}

struct Metadata<'a>(&'a HeaderMap);

impl Extractor for Metadata<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}
