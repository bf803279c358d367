//! Reads the `OTEL_*` variables that the OpenTelemetry SDK ignores, or reads otherwise than specified.
//!
//! Source: the OpenTelemetry specification, "Environment Variable Specification" and "Protocol Exporter".

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use opentelemetry::KeyValue;
use opentelemetry_sdk::trace::Sampler;
use percent_encoding::percent_decode_str;
use tonic::transport::Endpoint;

/// The standard's default for one export.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Stands for no limit: the largest timeout that the standard demands, about 25 days.
const TIMEOUT_MS_MAX: u64 = (1 << 31) - 1;
/// The SDK takes any number for these. It allocates the whole queue at once, and spins without a delay.
const BATCH_BOUNDS: [(&str, u64, u64); 3] = [
    ("OTEL_BSP_MAX_QUEUE_SIZE", 1, 262_144),
    ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", 1, 262_144),
    ("OTEL_BSP_SCHEDULE_DELAY", 10, 3_600_000),
];

/// The `OTEL_*` variables of a process. An empty one counts as unset.
pub(super) struct Variables(BTreeMap<String, String>);

impl Variables {
    pub(super) fn of_process() -> Self {
        let all = std::env::vars_os();
        Self::new(all.filter_map(|it| Some((it.0.into_string().ok()?, it.1.into_string().ok()?))))
    }

    fn new(all: impl Iterator<Item = (String, String)>) -> Self {
        let all = all.map(|(name, value)| (name, value.trim().to_owned()));
        Self(all.filter(|(name, value)| name.starts_with("OTEL_") && !value.is_empty()).collect())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// An exporter's setting: the one for traces, else the one for all signals.
    pub(super) fn otlp(&self, name: &str) -> Option<&str> {
        self.get(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
            .or_else(|| self.get(&format!("OTEL_EXPORTER_OTLP_{name}")))
    }

    /// Whether they ask for an export.
    pub(super) fn asks_for_traces(&self) -> bool {
        let is = |name, value| self.get(name).is_some_and(|it| it.eq_ignore_ascii_case(value));
        let is_off = is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none");
        !is_off && self.otlp("ENDPOINT").is_some()
    }

    /// The names of those that are about traces, and that have no effect or not all of it.
    pub(super) fn ignored(&self) -> impl Iterator<Item = &str> {
        let is_plaintext = self.endpoint().is_ok_and(|it| it.uri().scheme_str() == Some("http"));
        let ignored = self.0.iter().filter(move |it| is_ignored(it.0, it.1, is_plaintext));
        ignored.map(|(name, _)| name.as_str())
    }

    /// Refuses another exporter than OTLP over gRPC, and batches that would harm the node.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        if let Some(protocol) = self.otlp("PROTOCOL").filter(|it| !it.eq_ignore_ascii_case("grpc"))
        {
            bail!("OTEL_EXPORTER_OTLP_PROTOCOL is {protocol:?}, and only grpc is supported");
        }
        if let Some(exporters) = self.get("OTEL_TRACES_EXPORTER") {
            ensure!(
                exporters.split(',').any(|it| it.trim().eq_ignore_ascii_case("otlp")),
                "OTEL_TRACES_EXPORTER is {exporters:?}, and only otlp is supported"
            );
        }
        for (name, least, most) in BATCH_BOUNDS {
            if let Some(value) = self.get(name).and_then(|text| text.parse::<u64>().ok()) {
                ensure!(
                    (least..=most).contains(&value),
                    "{name} is {value}: write a number from {least} to {most}"
                );
            }
        }
        Ok(())
    }

    /// The SDK would silently sample every call if these variables are wrong, or in capitals.
    pub(super) fn sampler(&self) -> anyhow::Result<Sampler> {
        let written = self.get("OTEL_TRACES_SAMPLER").unwrap_or("parentbased_always_on");
        let name = written.to_ascii_lowercase();
        let of_roots = name.strip_prefix("parentbased_");
        let sampler = match of_roots.unwrap_or(&name) {
            "always_on" => Sampler::AlwaysOn,
            "always_off" => Sampler::AlwaysOff,
            "traceidratio" => {
                let text = self.get("OTEL_TRACES_SAMPLER_ARG").unwrap_or("1");
                let ratio = text.parse::<f64>().ok().filter(|it| (0.0..=1.0).contains(it));
                Sampler::TraceIdRatioBased(ratio.with_context(|| {
                    format!(
                        "OTEL_TRACES_SAMPLER_ARG is {text:?}: write a number from 0 to 1, such as 0.01"
                    )
                })?)
            }
            _ => bail!(
                "OTEL_TRACES_SAMPLER is {written:?}: write always_on, always_off or traceidratio, with \
                 or without parentbased_ before it"
            ),
        };
        Ok(if of_roots.is_some() { Sampler::ParentBased(Box::new(sampler)) } else { sampler })
    }

    /// The error does not quote the URL, which may hold a password.
    pub(super) fn endpoint(&self) -> anyhow::Result<Endpoint> {
        let address = self.otlp("ENDPOINT").unwrap_or_default();
        let scheme = match self.otlp("INSECURE").filter(|_| !address.contains("://")) {
            Some(it) if it.eq_ignore_ascii_case("true") => "http://",
            Some(_) => "https://",
            None => "",
        };
        Endpoint::from_shared(format!("{scheme}{address}"))
            .ok()
            .filter(|endpoint| matches!(endpoint.uri().scheme_str(), Some("http" | "https")))
            .context("OTEL_EXPORTER_OTLP_ENDPOINT must be http://HOST:PORT or https://HOST:PORT")
    }

    /// For one export, with its retries.
    pub(super) fn timeout(&self) -> Duration {
        match self.otlp("TIMEOUT").and_then(|ms| ms.parse::<u64>().ok()) {
            None => EXPORT_TIMEOUT,
            Some(ms @ 1..=TIMEOUT_MS_MAX) => Duration::from_millis(ms),
            Some(_) => Duration::from_millis(TIMEOUT_MS_MAX),
        }
    }

    /// The attributes of the resource. A later one replaces an earlier one of its name.
    pub(super) fn attributes(&self) -> Vec<KeyValue> {
        let given = self.get("OTEL_RESOURCE_ATTRIBUTES").and_then(parse_attributes);
        let name = self.get("OTEL_SERVICE_NAME");
        let name = name.map(|name| KeyValue::new("service.name", name.to_owned()));
        given.into_iter().flatten().chain(name).collect()
    }
}

/// `None` if any is malformed: the standard then discards all.
fn parse_attributes(text: &str) -> Option<Vec<KeyValue>> {
    let decode = |it: &str| Some(percent_decode_str(it.trim()).decode_utf8().ok()?.into_owned());
    let pairs = text.split_terminator(',').map(|pair| {
        let (key, value) = pair.split_once('=')?;
        Some(KeyValue::new(decode(key).filter(|key| !key.is_empty())?, decode(value)?))
    });
    pairs.collect()
}

fn is_ignored(name: &str, value: &str, is_plaintext: bool) -> bool {
    let is_none_of = |words: &[&str]| !words.iter().any(|word| value.eq_ignore_ascii_case(word));
    let otlp = name.strip_prefix("OTEL_EXPORTER_OTLP_");
    let name = otlp.map_or(name, |rest| rest.strip_prefix("TRACES_").unwrap_or(rest));
    match name {
        "ENDPOINT" | "PROTOCOL" | "HEADERS" => false,
        "CERTIFICATE" | "CLIENT_CERTIFICATE" | "CLIENT_KEY" => is_plaintext,
        "COMPRESSION" => is_none_of(&["gzip", "none"]),
        "INSECURE" | "OTEL_SDK_DISABLED" => is_none_of(&["true", "false"]),
        "OTEL_SERVICE_NAME" | "OTEL_TRACES_SAMPLER" | "OTEL_TRACES_SAMPLER_ARG" => false,
        "OTEL_TRACES_EXPORTER" => is_none_of(&["otlp"]),
        "OTEL_PROPAGATORS" => is_none_of(&["tracecontext"]),
        "OTEL_RESOURCE_ATTRIBUTES" => parse_attributes(value).is_none(),
        _ if name == "TIMEOUT"
            || (name.starts_with("OTEL_SPAN_") && name.ends_with("_COUNT_LIMIT"))
            || BATCH_BOUNDS.iter().any(|bound| bound.0 == name) =>
        {
            value.parse::<u64>().is_err()
        }
        // Those of the other signals are meant for other programs.
        _ => !["METRIC", "LOGS_", "LOGRECORD_", "BLRP_"].iter().any(|it| name.contains(it)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `NAME=VALUE` between spaces. `OTLP_` stands for the exporter's prefix, and `OTEL_` is left out.
    fn variables(text: &str) -> Variables {
        Variables::new(text.split(' ').map(|pair| {
            let (name, value) = pair.split_once('=').unwrap();
            (format!("OTEL_{}", name.replace("OTLP_", "EXPORTER_OTLP_")), value.to_owned())
        }))
    }

    #[test]
    fn a_sampler_is_read_in_any_case_and_one_that_the_sdk_would_replace_is_refused() {
        let sampler = |name: &str, ratio: &str| {
            let given = variables(&format!("TRACES_SAMPLER={name} TRACES_SAMPLER_ARG={ratio}"));
            given.sampler().ok().map(|it| format!("{it:?}"))
        };
        assert_eq!(sampler("", "x").unwrap(), "ParentBased(AlwaysOn)");
        for name in ["parentbased_traceidratio", "ParentBased_TRACEIDRATIO"] {
            assert_eq!(sampler(name, "0.01").unwrap(), "ParentBased(TraceIdRatioBased(0.01))");
        }
        assert_eq!(sampler("ALWAYS_OFF", "").unwrap(), "AlwaysOff");
        for ratio in ["1%", "0,01", "2", "NaN"] {
            assert_eq!(sampler("traceidratio", ratio), None, "{ratio}");
        }
        assert_eq!(sampler("ratio", ""), None);
    }

    #[test]
    fn an_endpoint_needs_a_scheme_unless_another_variable_gives_it() {
        let scheme = |url: &str, insecure: &str| {
            let given = variables(&format!("OTLP_ENDPOINT={url} OTLP_INSECURE={insecure}"));
            Some(given.endpoint().ok()?.uri().scheme_str()?.to_owned())
        };
        assert_eq!(scheme("https://collector.example:4317", "true").unwrap(), "https");
        assert_eq!(scheme("collector.example:4317", "TRUE").unwrap(), "http");
        assert_eq!(scheme("collector.example:4317", "false").unwrap(), "https");
        for url in ["collector.example:4317", "grpc://collector.example:4317", "http://a\tb"] {
            assert_eq!(scheme(url, ""), None, "{url}");
        }
    }

    #[test]
    fn a_queue_that_takes_gigabytes_a_delay_that_spins_and_another_exporter_are_refused() {
        for (name, wrong, right) in [
            ("BSP_MAX_QUEUE_SIZE", "2147483647", "5000"),
            ("BSP_SCHEDULE_DELAY", "0", "5000"),
            ("TRACES_EXPORTER", "zipkin", "console,OTLP"),
        ] {
            let check = |value| variables(&format!("{name}={value}")).check();
            assert!(check(wrong).unwrap_err().to_string().contains(name));
            assert!(check(right).is_ok());
        }
    }

    #[test]
    fn a_timeout_of_zero_is_no_limit() {
        let seconds = |ms| variables(&format!("OTLP_TIMEOUT={ms}")).timeout().as_secs();
        assert_eq!(["0", "2000", "-1", "5s"].map(seconds), [TIMEOUT_MS_MAX / 1_000, 2, 10, 10]);
    }

    #[test]
    fn attributes_are_decoded_or_discarded_together() {
        let attributes = |text| variables(&format!("RESOURCE_ATTRIBUTES={text}")).attributes();
        let expected = [KeyValue::new("team", "AR maps"), KeyValue::new("a=b", "ü,+")];
        assert_eq!(attributes("team=AR%20maps,a%3Db=%C3%BC%2C+,"), expected);
        assert!(attributes("a=1,b").is_empty() && attributes("a=1,b=%FF").is_empty());
    }

    #[test]
    fn variables_without_an_effect_are_named() {
        let effective = "OTLP_ENDPOINT=https://a:1 OTLP_TRACES_CLIENT_KEY=k OTLP_COMPRESSION=GZIP \
                         OTLP_TIMEOUT=0 OTLP_METRICS_ENDPOINT=x LOGS_EXPORTER=none CONFIG_FILE=";
        assert_eq!(variables(effective).ignored().next(), None);
        for pair in [
            "OTLP_CLIENT_KEY=k",
            "OTLP_TRACES_COMPRESSION=zstd",
            "OTLP_TIMEOUT=5s",
            "OTLP_HEADER=a=b",
            "BSP_EXPORT_TIMEOUT=1",
            "BSP_SCHEDULE_DELAY=1s",
            "PROPAGATORS=b3",
            "RESOURCE_ATTRIBUTES=a",
            "SDK_DISABLED=1",
        ] {
            let given = variables(&format!("OTLP_ENDPOINT=http://a:1 {pair}"));
            let name = pair.split_once('=').unwrap().0;
            assert!(Vec::from_iter(given.ignored()).concat().ends_with(name), "{pair}");
        }
    }
}
