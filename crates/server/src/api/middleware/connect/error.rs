//! A gRPC status as a Connect error, with our reason and advice beside Connect's own keys.

use anchorhold_proto::ReceivedFailure;
use anchorhold_proto::advice::{Outcome, Retry, whole_ms};
use axum::http::response::Parts;
use axum::http::{HeaderValue, Response, StatusCode, header};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use prost::Message as _;
use serde_json::{Value, json};
use tonic::body::Body;
use tonic::{Code, Status};

/// The response to a unary call that has failed.
pub(super) fn of_call(mut parts: Parts, status: &Status) -> Response<Body> {
    let failure = ReceivedFailure::of_status(status);
    parts.status = StatusCode::from_u16(code(status.code()).1).unwrap_or_default();
    if let Some(delay) = failure.retry_after {
        parts.headers.insert(header::RETRY_AFTER, whole_ms(delay).div_ceil(1_000).into());
    }
    parts.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Response::from_parts(parts, Body::new(describe(status, failure).to_string()))
}

/// The response to a request that is no call.
pub(super) fn of_protocol(code: StatusCode, status: &Status) -> Response<Body> {
    let mut response = of_call(Response::new(()).into_parts().0, status);
    *response.status_mut() = code;
    if code == StatusCode::METHOD_NOT_ALLOWED {
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("POST"));
    }
    response
}

/// The last message of a stream.
pub(super) fn end_of_stream(status: &Status) -> Vec<u8> {
    if status.code() == Code::Ok {
        return b"{}".to_vec();
    }
    json!({ "error": describe(status, ReceivedFailure::of_status(status)) }).to_string().into()
}

fn describe(status: &Status, failure: ReceivedFailure) -> Value {
    let (retry, outcome) = match failure.reason {
        Some(reason) => (Retry::of(reason), Outcome::of(reason)),
        None if status.code() == Code::Unimplemented => (Retry::Never, Outcome::NotApplied),
        // The deadline passed, or the connection broke.
        None if matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) => {
            (Retry::OtherNode, Outcome::Unknown)
        }
        None => (Retry::Never, Outcome::Unknown),
    };
    let details = tonic_types::pb::Status::decode(status.details()).unwrap_or_default().details;
    let details = details.iter().map(|any| {
        let name = any.type_url.rsplit('/').next();
        json!({ "type": name, "value": BASE64_STANDARD_NO_PAD.encode(&any.value) })
    });
    let violations = failure.violations.into_iter().map(|(field, problem)| (field, problem.into()));
    json!({
        "code": code(status.code()).0,
        "message": failure.message,
        "reason": failure.reason_text,
        "retry": retry.as_str(),
        "retryAfterMs": failure.retry_after.map_or(0, whole_ms),
        "outcome": outcome.as_str(),
        "metadata": failure.metadata,
        "violations": Value::Object(violations.collect()),
        "details": Value::from_iter(details),
    })
}

/// A code's name and HTTP status. Source: the Connect protocol, "Error Codes".
fn code(code: Code) -> (&'static str, u16) {
    match code {
        Code::Cancelled => ("canceled", 499),
        Code::Ok | Code::Unknown => ("unknown", 500),
        Code::InvalidArgument => ("invalid_argument", 400),
        Code::DeadlineExceeded => ("deadline_exceeded", 504),
        Code::NotFound => ("not_found", 404),
        Code::AlreadyExists => ("already_exists", 409),
        Code::PermissionDenied => ("permission_denied", 403),
        Code::ResourceExhausted => ("resource_exhausted", 429),
        Code::FailedPrecondition => ("failed_precondition", 400),
        Code::Aborted => ("aborted", 409),
        Code::OutOfRange => ("out_of_range", 400),
        Code::Unimplemented => ("unimplemented", 501),
        Code::Internal => ("internal", 500),
        Code::Unavailable => ("unavailable", 503),
        Code::DataLoss => ("data_loss", 500),
        Code::Unauthenticated => ("unauthenticated", 401),
    }
}
