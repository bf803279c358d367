//! Sends the spans of a node's calls to an OpenTelemetry collector, by OTLP over gRPC.
//!
//! The standard `OTEL_*` variables configure it. Invariants: neither a wrong variable nor the collector
//! keeps a node from starting, serving or stopping; spans that do not fit the SDK's queue are dropped.
//!
//! Not here: what a span holds (the server's `telemetry::spans`).

use std::path::Path;
use std::time::Duration;

use anchorhold_server::NodeConfig;
use anchorhold_server::telemetry::spans;
use anchorhold_tls::Connector;
use anyhow::{Context as _, bail, ensure};
use opentelemetry::KeyValue;
use opentelemetry::global::BoxedTracer;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::WithTonicConfig as _;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

/// The standard's default for one export.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping node waits for its last spans to be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Between two warnings about failed exports, at least.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);
/// The SDK takes any number for these. It allocates the whole queue at once, and spins without a delay.
const BATCH_BOUNDS: [(&str, u64, u64); 3] = [
    ("OTEL_BSP_MAX_QUEUE_SIZE", 1, 262_144),
    ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", 1, 262_144),
    ("OTEL_BSP_SCHEDULE_DELAY", 10, 3_600_000),
];

/// The export of a running node.
pub(super) struct Traces(SdkTracerProvider);

impl Traces {
    /// Starts the export if the environment asks for it. Logs why if it cannot.
    pub(super) fn start(config: &NodeConfig) -> Option<Self> {
        let is = |name, value| variable(name).is_some_and(|it| it.eq_ignore_ascii_case(value));
        let is_off = is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none");
        let endpoint = otlp_variable("ENDPOINT").filter(|_| !is_off)?;
        let provider = provider(&endpoint, config)
            .inspect_err(|error| tracing::warn!("traces are off: {error:#}"))
            .ok()?;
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

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// An exporter's setting: the one for traces, else the one for all signals.
fn otlp_variable(name: &str) -> Option<String> {
    variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
        .or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{name}")))
}

fn provider(endpoint: &str, config: &NodeConfig) -> anyhow::Result<SdkTracerProvider> {
    if let Some(protocol) = otlp_variable("PROTOCOL").filter(|it| !it.eq_ignore_ascii_case("grpc"))
    {
        bail!("OTEL_EXPORTER_OTLP_PROTOCOL is {protocol:?}, and only grpc is supported");
    }
    let [sampler, ratio] = ["OTEL_TRACES_SAMPLER", "OTEL_TRACES_SAMPLER_ARG"].map(variable);
    check_sampler(sampler.as_deref(), ratio.as_deref())?;
    check_batching(variable)?;
    let endpoint = parse_endpoint(endpoint)?;
    // The connection gets a runtime that is never dropped. The SDK's thread may still wait for the
    // collector when the process ends, and a timer of a dropped runtime panics.
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).thread_name("otlp").enable_all().build()?;
    let _entered = Box::leak(Box::new(runtime)).enter();
    let builder = opentelemetry_otlp::SpanExporter::builder().with_tonic();
    let inner = builder.with_channel(channel(endpoint)?).build()?;
    let exporter = Reporting { inner, losses: Mutex::default() };
    let builder = SdkTracerProvider::builder().with_resource(resource(config));
    Ok(builder.with_batch_exporter(exporter).build())
}

/// The SDK reads these variables itself, but silently samples every call if they are wrong.
fn check_sampler(sampler: Option<&str>, ratio: Option<&str>) -> anyhow::Result<()> {
    let Some(sampler) = sampler else { return Ok(()) };
    match (sampler.strip_prefix("parentbased_").unwrap_or(sampler), ratio) {
        ("always_on" | "always_off", _) | ("traceidratio", None) => {}
        ("traceidratio", Some(ratio)) => ensure!(
            ratio.parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio)),
            "OTEL_TRACES_SAMPLER_ARG is {ratio:?}: write a number from 0 to 1, such as 0.01"
        ),
        _ => bail!(
            "OTEL_TRACES_SAMPLER is {sampler:?}: write always_on, always_off or traceidratio, with \
             or without parentbased_ before it"
        ),
    }
    Ok(())
}

/// The SDK ignores a value that is no number.
fn check_batching(variable: impl Fn(&str) -> Option<String>) -> anyhow::Result<()> {
    for (name, least, most) in BATCH_BOUNDS {
        if let Some(value) = variable(name).and_then(|text| text.parse::<u64>().ok()) {
            ensure!(
                (least..=most).contains(&value),
                "{name} is {value}: write a number from {least} to {most}"
            );
        }
    }
    Ok(())
}

/// The error does not quote the URL, which may hold a password.
fn parse_endpoint(url: &str) -> anyhow::Result<Endpoint> {
    Endpoint::from_shared(url.trim().to_owned())
        .ok()
        .filter(|endpoint| matches!(endpoint.uri().scheme_str(), Some("http" | "https")))
        .context("OTEL_EXPORTER_OTLP_ENDPOINT must be http://HOST:PORT or https://HOST:PORT")
}

fn channel(endpoint: Endpoint) -> anyhow::Result<Channel> {
    let timeout = otlp_variable("TIMEOUT").and_then(|ms| ms.parse().ok());
    let timeout = timeout.map_or(EXPORT_TIMEOUT, Duration::from_millis);
    let endpoint = endpoint.connect_timeout(timeout).timeout(timeout);
    if endpoint.uri().scheme_str() == Some("http") {
        return Ok(endpoint.connect_lazy());
    }
    let ca_file = otlp_variable("CERTIFICATE");
    let connector = Connector::new(ca_file.as_deref().map(Path::new));
    Ok(connector.context("OTEL_EXPORTER_OTLP_CERTIFICATE")?.channel(endpoint))
}

/// Describes the node. The environment's attributes win.
fn resource(config: &NodeConfig) -> Resource {
    let address = config.peer_advertised.clone().unwrap_or_else(|| config.peer_address.to_string());
    let name = variable("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name));
    Resource::builder_empty()
        .with_attributes([
            KeyValue::new("service.name", "anchorhold"),
            KeyValue::new("service.version", anchorhold_server::VERSION),
            KeyValue::new("service.instance.id", address),
            KeyValue::new("cloud.region", config.region.clone()),
            KeyValue::new("cloud.availability_zone", config.zone.clone()),
        ])
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(name)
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
                 usually 4317"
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

    #[test]
    fn a_sampler_that_the_sdk_would_replace_is_refused() {
        assert!(check_sampler(None, Some("x")).is_ok());
        assert!(check_sampler(Some("parentbased_traceidratio"), Some("0.01")).is_ok());
        assert!(check_sampler(Some("always_off"), None).is_ok());
        for ratio in ["1%", "0,01", "2", "NaN"] {
            assert!(check_sampler(Some("traceidratio"), Some(ratio)).is_err(), "{ratio}");
        }
        assert!(check_sampler(Some("ratio"), None).is_err());
    }

    #[test]
    fn an_endpoint_needs_a_scheme() {
        assert!(parse_endpoint("https://collector.example:4317").is_ok());
        for url in ["collector.example:4317", "grpc://collector.example:4317", "http://a b"] {
            assert!(parse_endpoint(url).is_err(), "{url}");
        }
    }

    #[test]
    fn a_queue_that_takes_gigabytes_and_a_delay_that_spins_are_refused() {
        let check =
            |name: &str, value: &str| check_batching(|it| (it == name).then(|| value.to_owned()));
        for (name, wrong) in
            [("OTEL_BSP_MAX_QUEUE_SIZE", "2147483647"), ("OTEL_BSP_SCHEDULE_DELAY", "0")]
        {
            assert!(check(name, wrong).unwrap_err().to_string().contains(name));
            assert!(check(name, "5000").is_ok());
        }
    }
}
