//! JSON is read as UTF-8 only. A request that declares another charset passes if that makes no difference.

use anchorhold_proto::{FieldError, ReceivedFailure};
use axum::http::{HeaderMap, header};
use tonic::Status;

const CONTENT_TYPE: &str = "content-type";

/// Whether a request declares another charset than UTF-8.
pub(super) fn is_other(headers: &HeaderMap) -> bool {
    let value = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let parameters = value.unwrap_or_default().split(';').filter_map(|it| it.split_once('='));
    let mut charsets = parameters.filter(|(name, _)| name.trim().eq_ignore_ascii_case("charset"));
    charsets.any(|(_, charset)| {
        let charset = charset.trim().trim_matches('"');
        !["utf-8", "utf8"].iter().any(|it| charset.eq_ignore_ascii_case(it))
    })
}

/// Refuses a text that is not UTF-8, or that its declared charset would read differently.
pub(super) fn check(json: &[u8], is_other: bool, is_finalized: bool) -> Result<(), FieldError> {
    // JSON has neither NUL nor ESC, but UTF-16 and ISO-2022-JP do.
    let is_utf8 = str::from_utf8(json).is_ok() && !json.contains(&0);
    let is_same = || is_utf8 && !json.contains(&0x1b) && (json.is_ascii() || !is_finalized);
    if is_other && !is_same() {
        let problem = "declares a charset other than UTF-8: encode the JSON as UTF-8, and send \
                       `charset=utf-8` or no charset";
        return Err(FieldError::invalid(CONTENT_TYPE, problem));
    }
    if is_utf8 { Ok(()) } else { Err(FieldError::invalid("request", "must be JSON in UTF-8")) }
}

/// Whether a call has failed because of its declared charset.
pub(super) fn was_refused(status: &Status) -> bool {
    ReceivedFailure::of_status(status).violations.iter().any(|(field, _)| field == CONTENT_TYPE)
}
