//! gRPC's timeouts, and the names of its codes.

use std::time::Duration;

use tonic::Code;
use tonic::metadata::MetadataMap;

/// Kept open for the reply to travel before the client gives up, at most. The client's clock has
/// also run while the request traveled, so this covers a round trip over a mobile network.
const REPLY_MARGIN: Duration = Duration::from_millis(250);

/// How long a request may take: what the client says, within the node's bounds.
pub(super) fn budget(
    client: Option<Duration>,
    elapsed: Duration,
    limits: &crate::config::Limits,
) -> Duration {
    let most = Duration::from_millis(limits.deadline_ms_max);
    match client {
        Some(client) => client.saturating_sub(reply_margin(client) + elapsed).min(most),
        None => Duration::from_millis(limits.deadline_ms_default),
    }
}

/// The part of a client's timeout that is left for the reply to travel.
pub(super) fn reply_margin(timeout: Duration) -> Duration {
    (timeout / 10).min(REPLY_MARGIN)
}

pub(super) fn timeout_of(metadata: &MetadataMap) -> Option<Duration> {
    parse_timeout(metadata.get("grpc-timeout")?.to_str().ok()?)
}

/// Reads gRPC's timeout header: up to eight digits and a unit.
///
/// Source: gRPC over HTTP2, "Timeout".
pub(super) fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || 8 < digits.len() || !digits.bytes().all(|digit| digit.is_ascii_digit())
    {
        return None;
    }
    let number: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(number * 3_600)),
        "M" => Some(Duration::from_secs(number * 60)),
        "S" => Some(Duration::from_secs(number)),
        "m" => Some(Duration::from_millis(number)),
        "u" => Some(Duration::from_micros(number)),
        "n" => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

pub(super) fn code_text(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_as_grpc_writes_them() {
        assert_eq!(parse_timeout("5S"), Some(Duration::from_secs(5)));
        assert_eq!(parse_timeout("250m"), Some(Duration::from_millis(250)));
        assert_eq!(parse_timeout("99999999H"), Some(Duration::from_secs(99_999_999 * 3_600)));
        for text in ["", "S", "5", "-1S", "1.5S", "123456789S", "5 S", "5é", "5s"] {
            assert_eq!(parse_timeout(text), None, "{text}");
        }
    }

    #[test]
    fn a_request_has_the_clients_time_within_the_nodes_bounds() {
        let limits = crate::config::Limits::default();
        let with = |text: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert("grpc-timeout", text.parse().unwrap());
            budget(timeout_of(&metadata), Duration::ZERO, &limits)
        };
        assert_eq!(budget(None, Duration::from_secs(9), &limits), Duration::from_secs(5));
        let uploaded = budget(Some(Duration::from_secs(1)), Duration::from_millis(300), &limits);
        assert_eq!(uploaded, Duration::from_millis(600));
        assert_eq!(with("1S"), Duration::from_millis(900));
        assert_eq!(with("3S"), Duration::from_millis(2_750));
        assert_eq!(with("5H"), Duration::from_secs(60));
        assert_eq!(with("16m"), Duration::from_micros(14_400));
        assert_eq!(with("1m"), Duration::from_micros(900));
    }
}
