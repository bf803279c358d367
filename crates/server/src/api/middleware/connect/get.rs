//! A read whose message is in the URL. Source: the Connect protocol, "Unary-Get-Request".

use anchorhold_proto::FieldError;
use axum::http::{HeaderValue, Method, Request, header};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http_body_util::Full;
use percent_encoding::percent_decode_str;
use tonic::body::Body;

use crate::api::middleware::door::MessageInUrl;

/// The query parameter that names the codec.
pub(super) const ENCODING: &str = "encoding";

/// Makes it the POST that says the same.
pub(super) fn into_post(request: &mut Request<Body>) -> Result<(), FieldError> {
    let query = request.uri().query().unwrap_or_default().replace('+', " ");
    let parameter = |name: &str| {
        let value = query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        Vec::from_iter(percent_decode_str(value.unwrap_or_default()))
    };
    let kind = match parameter(ENCODING).as_slice() {
        b"json" => "application/json",
        b"proto" => "application/proto",
        _ => return Err(FieldError::invalid(ENCODING, "must be `json` or `proto`")),
    };
    let mut message = parameter("message");
    if parameter("base64") == b"1" {
        message.retain(|byte| *byte != b'=');
        let decoded = BASE64_URL_SAFE_NO_PAD.decode(&message);
        message = decoded.map_err(|_| FieldError::invalid("message", "must be URL-safe base64"))?;
    }
    let compression = HeaderValue::from_bytes(&parameter("compression"));
    let compression =
        compression.map_err(|_| FieldError::invalid("compression", "must be `gzip`"))?;
    let headers = request.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(header::CONTENT_ENCODING, compression);
    headers.insert(header::CONTENT_LENGTH, message.len().into());
    request.extensions_mut().insert(MessageInUrl);
    *request.method_mut() = Method::POST;
    *request.body_mut() = Body::new(Full::from(message));
    Ok(())
}
