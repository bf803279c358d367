//! Sends the spans of a node's calls to an OpenTelemetry collector, by OTLP over gRPC.
//!
//! The standard `OTEL_*` variables configure it. Invariants: neither a wrong variable nor the collector
//! keeps a node from starting, serving or stopping; spans that do not fit the SDK's queue are dropped.
//!
//! Not here: what a span holds (the server's `telemetry::spans`).

mod variables;

use std::path::Path;
use std::time::Duration;

use anchorhold_server::NodeConfig;
use anchorhold_server::telemetry::spans;
use anchorhold_tls::Connector;
use anyhow::{Context as _, bail};
use opentelemetry::KeyValue;
use opentelemetry::global::BoxedTracer;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::{WithExportConfig as _, WithTonicConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::transport::Channel;

use self::variables::Variables;

/// How long a stopping node waits for its last spans to be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Between two warnings about failed exports, at least.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// The export of a running node.
pub(super) struct Traces(SdkTracerProvider);

impl Traces {
    /// Starts the export if the environment asks for it. Logs why if it cannot.
    pub(super) fn start(config: &NodeConfig) -> Option<Self> {
        let variables = Some(Variables::of_process()).filter(Variables::asks_for_traces)?;
        let provider = provider(&variables, config)
            .inspect_err(|error| tracing::warn!("traces are off: {error:#}"))
            .ok()?;
        for name in variables.ignored() {
            tracing::warn!("{name} or its value is not supported here, and is ignored");
        }
        let tracer = BoxedTracer::new(Box::new(provider.tracer("anchorhold")));
        spans::start(tracer, TraceContextPropagator::new());
        tracing::info!("traces are exported by OTLP over gRPC");
        Some(Self(provider))
    }

    /// Sends the spans that are still queued.
    pub(super) async fn stop(self) {
        let flush = move || self.0.shutdown_with_timeout(FLUSH_TIMEOUT);
        // The exporter reports its own failures.
        drop(tokio::task::spawn_blocking(flush).await);
    }
}

fn provider(variables: &Variables, config: &NodeConfig) -> anyhow::Result<SdkTracerProvider> {
    variables.check()?;
    let sampler = variables.sampler()?;
    // The connection gets a runtime that is never dropped. The SDK's thread may still wait for the
    // collector when the process ends, and a timer of a dropped runtime panics.
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).thread_name("otlp").enable_all().build()?;
    let _entered = Box::leak(Box::new(runtime)).enter();
    let builder = opentelemetry_otlp::SpanExporter::builder().with_tonic();
    let builder = builder.with_timeout(variables.timeout()).with_channel(channel(variables)?);
    let exporter = Reporting { inner: builder.build()?, losses: Mutex::default() };
    let builder = SdkTracerProvider::builder().with_resource(resource(variables, config));
    Ok(builder.with_sampler(sampler).with_batch_exporter(exporter).build())
}

fn channel(variables: &Variables) -> anyhow::Result<Channel> {
    let timeout = variables.timeout();
    let endpoint = variables.endpoint()?.connect_timeout(timeout).timeout(timeout);
    if endpoint.uri().scheme_str() == Some("http") {
        return Ok(endpoint.connect_lazy());
    }
    let file = |name| variables.otlp(name).map(Path::new);
    let connector =
        Connector::new(file("CERTIFICATE")).context("OTEL_EXPORTER_OTLP_CERTIFICATE")?;
    let names = "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY";
    let connector = match (file("CLIENT_CERTIFICATE"), file("CLIENT_KEY")) {
        (None, None) => connector,
        (Some(certificate), Some(key)) => {
            connector.with_identity(certificate, key).context(names)?
        }
        (Some(_), None) | (None, Some(_)) => bail!("set both {names}"),
    };
    Ok(connector.channel(endpoint))
}

/// Describes the node. The environment's attributes win.
fn resource(variables: &Variables, config: &NodeConfig) -> Resource {
    let address = config.peer_advertised.clone().unwrap_or_else(|| config.peer_address.to_string());
    Resource::builder_empty()
        .with_attributes([
            KeyValue::new("service.name", "anchorhold"),
            KeyValue::new("service.version", anchorhold_server::VERSION),
            KeyValue::new("service.instance.id", address),
            KeyValue::new("cloud.region", config.region.clone()),
            KeyValue::new("cloud.availability_zone", config.zone.clone()),
        ])
        .with_attributes(variables.attributes())
        .build()
}

/// An exporter that logs its failures, at most once in [`WARNING_INTERVAL`].
#[derive(Debug)]
struct Reporting {
    inner: opentelemetry_otlp::SpanExporter,
    losses: Mutex<Losses>,
}

impl SpanExporter for Reporting {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let count = batch.len();
        let result = self.inner.export(batch).await;
        if let Err(error) = &result
            && let Some(spans_lost) = self.losses.lock().add(count, Instant::now())
        {
            tracing::warn!(
                %error,
                spans_lost,
                "cannot export traces; OTEL_EXPORTER_OTLP_ENDPOINT must name a collector's gRPC port, \
                 usually 4317, and the collector may demand OTEL_EXPORTER_OTLP_HEADERS or \
                 OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE"
            );
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}

/// The spans of failed exports since the last warning.
#[derive(Debug, Default)]
struct Losses {
    spans: usize,
    warned: Option<Instant>,
}

impl Losses {
    /// Counts lost spans. Returns their sum if a warning is due.
    fn add(&mut self, spans: usize, now: Instant) -> Option<usize> {
        self.spans += spans;
        if self.warned.is_some_and(|warned| now < warned + WARNING_INTERVAL) {
            return None;
        }
        self.warned = Some(now);
        Some(std::mem::take(&mut self.spans))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_exports_are_reported_once_in_an_interval_with_their_sum() {
        let (mut losses, start) = (Losses::default(), Instant::now());
        assert_eq!(losses.add(5, start), Some(5));
        assert_eq!(losses.add(7, start + WARNING_INTERVAL / 2), None);
        assert_eq!(losses.add(1, start + WARNING_INTERVAL), Some(8));
    }
}
