//! JSON over HTTP: the unary calls and server streams of the Connect protocol.
//!
//! This layer turns a Connect request into a gRPC request and the gRPC response back, so every call passes
//! the same deadline, authorization and admission layers. It changes headers and framing only. Messages are
//! converted by the [`Transcoder`] that it attaches, which `auth_layer` runs once the caller is known.
//!
//! Source: <https://connectrpc.com/docs/protocol>.

mod charset;
mod error;
mod filter;
mod get;
mod json;
mod mask;
mod response;
mod upload;

use std::mem;
use std::task::{Context, Poll};

use anchorhold_consensus::seams::BoxFuture;
use anchorhold_proto::FieldError;
use axum::http::response::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version, header};
use bytes::{BufMut as _, Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _, future, stream};
use http_body_util::{BodyStream, Full, StreamBody};
use hyper::body::Frame;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::layer::layer_fn;
use tower::{Layer, Service};

pub(super) use self::json::Transcoder;
use self::json::{Codec, Rpc};
use super::request_budget::HEADER_BYTES;

const API_PATHS: &str = "/anchorhold.";
const TIMEOUT: &str = "connect-timeout-ms";
/// The largest number that `grpc-timeout` can hold.
const TIMEOUT_MS_MAX: u64 = 99_999_999;
/// The flag of the last envelope of a stream.
const END_OF_STREAM: u8 = 2;
/// The flag of an envelope whose message is compressed.
const COMPRESSED: u8 = 1;
/// The first bytes of gzip. Neither JSON nor protobuf begins with them.
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const GZIP: HeaderValue = HeaderValue::from_static("gzip");

#[derive(Clone)]
pub(crate) struct Connect<Inner>(Inner);

/// Must stand outside the gRPC-web layer, which refuses all other HTTP/1.1 requests.
pub(crate) fn layer<Inner>() -> impl Layer<Inner, Service = Connect<Inner>> + Clone + use<Inner> {
    layer_fn(Connect)
}

impl<Inner> Service<Request<Body>> for Connect<Inner>
where
    Inner: Service<Request<Body>, Response = Response<Body>>,
    Inner::Future: Send + 'static,
    Inner::Error: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Inner::Error;
    type Future =
        future::Either<Inner::Future, BoxFuture<'static, Result<Response<Body>, Inner::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Inner::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if !is_connect(&request) {
            return future::Either::Left(self.0.call(request));
        }
        let version = request.version();
        let (parts, body) = request.into_parts();
        let (body, unread) = upload::drained_when_dropped(body, version);
        let mut request = Request::from_parts(parts, body);
        let answer: BoxFuture<'static, _> = match to_grpc(&mut request) {
            Ok(transcoder) => {
                let answer = self.0.call(request);
                Box::pin(async move {
                    let mut answer = from_grpc(answer.await?, transcoder).await;
                    *answer.version_mut() = version;
                    unread.discard().await;
                    Ok(answer)
                })
            }
            Err(refusal) => Box::pin(async move {
                unread.discard().await;
                Ok(*refusal)
            }),
        };
        future::Either::Right(answer)
    }
}

/// UNAVAILABLE in the protocol of a request, for a port without this layer. gRPC's form is HTTP 200.
pub(crate) async fn unavailable(request: Request<Body>, status: Status) -> Response<Body> {
    let (parts, body) = request.into_parts();
    if media_type(&parts.headers).is_some_and(|kind| kind.starts_with("application/grpc")) {
        return status.into_http();
    }
    let (body, unread) = upload::drained_when_dropped(body, parts.version);
    drop(body);
    unread.discard().await;
    error::of_protocol(StatusCode::SERVICE_UNAVAILABLE, &status)
}

/// The content type without its parameters.
fn media_type(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::CONTENT_TYPE)?.to_str().ok()?;
    value.split(';').next().map(str::trim)
}

/// Whether a request is for this layer. It also explains what is wrong with those that are for nobody.
fn is_connect(request: &Request<Body>) -> bool {
    let is_api = request.uri().path().starts_with(API_PATHS);
    match media_type(request.headers()) {
        Some(kind) if kind.starts_with("application/grpc") => false,
        Some(kind) => is_api || kind.eq_ignore_ascii_case("application/json"),
        // Some gRPC clients send none.
        None => is_api && (request.version(), request.method()) != (Version::HTTP_2, &Method::POST),
    }
}

fn content_type(rpc: &Rpc, codec: Codec) -> &'static str {
    match (rpc.is_stream, codec) {
        (false, Codec::Json) => "application/json",
        (false, Codec::Proto) => "application/proto",
        (true, Codec::Json) => "application/connect+json",
        (true, Codec::Proto) => "application/connect+proto",
    }
}

/// Gives a request the headers of gRPC.
fn to_grpc(request: &mut Request<Body>) -> Result<Transcoder, Box<Response<Body>>> {
    let refuse =
        |code, message: &str| Box::new(error::of_protocol(code, &Status::unimplemented(message)));
    let invalid =
        |error: FieldError| Box::new(error::of_protocol(StatusCode::BAD_REQUEST, &error.into()));
    let Some(rpc) = Rpc::at(request.uri().path()) else {
        let message =
            "there is no such method; a path is like /anchorhold.v1.AnchorService/GetAnchor";
        return Err(refuse(StatusCode::NOT_FOUND, message));
    };
    if request.method() == Method::GET && rpc.takes_get && request.uri().query().is_some() {
        get::into_post(request).map_err(|error| match error.field.as_str() {
            get::ENCODING => {
                Box::new(error::of_protocol(StatusCode::UNSUPPORTED_MEDIA_TYPE, &error.into()))
            }
            _ => invalid(error),
        })?;
    }
    if request.method() != Method::POST {
        let message = "a call is a POST; a read may also be a GET with ?encoding=json&message=...";
        return Err(refuse(StatusCode::METHOD_NOT_ALLOWED, message));
    }
    let headers = request.headers_mut();
    let kind = media_type(headers).unwrap_or_default();
    let is_named = |codec: &Codec| kind.eq_ignore_ascii_case(content_type(rpc, *codec));
    let Some(codec) = [Codec::Json, Codec::Proto].into_iter().find(is_named) else {
        let wanted = content_type(rpc, Codec::Json);
        let message = format!("send the header `content-type: {wanted}`");
        return Err(refuse(StatusCode::UNSUPPORTED_MEDIA_TYPE, &message));
    };
    let encoding = if rpc.is_stream { "connect-content-encoding" } else { "content-encoding" };
    let is_gzip =
        match headers.get(encoding).map(|it| it.as_bytes().to_ascii_lowercase()).as_deref() {
            None | Some(b"" | b"identity") => false,
            Some(b"gzip") => true,
            Some(_) => return Err(Box::new(unsupported_encoding(rpc, codec))),
        };
    let takes_gzip = !rpc.is_stream && takes_gzip(headers);
    if let Some(timeout) = headers.remove(TIMEOUT) {
        let ms = timeout.to_str().ok().and_then(|text| text.parse::<u64>().ok());
        let timeout = ms.and_then(|ms| format!("{}m", ms.min(TIMEOUT_MS_MAX)).parse().ok());
        let problem = "must be a whole number of milliseconds";
        let timeout = timeout.ok_or_else(|| invalid(FieldError::invalid(TIMEOUT, problem)))?;
        headers.insert("grpc-timeout", timeout);
    }
    let length = headers.remove(header::CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse().ok());
    let has_other_charset = charset::is_other(headers);
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    *request.version_mut() = Version::HTTP_2;
    let transcoder = Transcoder { rpc, codec, length, is_gzip, takes_gzip, has_other_charset };
    request.extensions_mut().insert(transcoder);
    Ok(transcoder)
}

/// Whether a request accepts a response in gzip.
pub fn takes_gzip(headers: &HeaderMap) -> bool {
    let lists = headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|it| it.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|entry| {
        let (name, weight) = entry.split_once(';').unwrap_or((entry, ""));
        let is_refused =
            weight.trim().strip_prefix("q=").is_some_and(|it| it.parse() == Ok(0.0_f32));
        name.trim().eq_ignore_ascii_case("gzip") && !is_refused
    })
}

fn unsupported_encoding(rpc: &Rpc, codec: Codec) -> Response<Body> {
    let status = Status::unimplemented("the supported encodings are gzip and identity");
    if !rpc.is_stream {
        let mut response = error::of_protocol(StatusCode::NOT_IMPLEMENTED, &status);
        response.headers_mut().insert(header::ACCEPT_ENCODING, GZIP);
        return response;
    }
    let end = envelope(END_OF_STREAM, &error::end_of_stream(&status));
    let mut response = Response::new(Body::new(Full::new(end)));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type(rpc, codec)));
    headers.insert("connect-accept-encoding", GZIP);
    response
}

/// The messages of `response` are converted already, but its status is still gRPC's.
async fn from_grpc(response: Response<Body>, transcoder: Transcoder) -> Response<Body> {
    let (mut parts, body) = response.into_parts();
    let frames = match Status::from_header_map(&parts.headers) {
        Some(status) if transcoder.has_other_charset && charset::was_refused(&status) => {
            remove_grpc_headers(&mut parts);
            let mut response = error::of_call(parts, &status);
            *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
            return response;
        }
        Some(status) => stream::iter([Err(status)]).left_stream(),
        None => BodyStream::new(body).and_then(|frame| future::ready(data(frame))).right_stream(),
    };
    remove_grpc_headers(&mut parts);
    let kind = content_type(transcoder.rpc, transcoder.codec);
    parts.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    if transcoder.rpc.is_stream {
        // Or nginx holds the events back until it has a buffer full.
        parts.headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
        let end = |status: Status| envelope(END_OF_STREAM, &error::end_of_stream(&status));
        let frames = frames.map(move |item| Ok::<_, Status>(Frame::data(item.unwrap_or_else(end))));
        return Response::from_parts(parts, Body::new(StreamBody::new(frames)));
    }
    // The HTTP status precedes the body, so the first frame decides it.
    let mut frames = Box::pin(frames).peekable();
    // The answer to a GET is one caller's, and of one moment.
    parts.headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    match std::pin::Pin::new(&mut frames).peek().await {
        Some(Err(status)) => return error::of_call(parts, status),
        Some(Ok(data)) if data.starts_with(&GZIP_MAGIC) => {
            parts.headers.insert(header::CONTENT_ENCODING, GZIP);
        }
        Some(Ok(_)) | None => {}
    }
    let is_success =
        |item: &Result<Bytes, Status>| item.as_ref().is_err_and(|it| it.code() == Code::Ok);
    let frames = frames.take_while(move |item| future::ready(!is_success(item)));
    Response::from_parts(parts, Body::new(StreamBody::new(frames.map_ok(Frame::data))))
}

/// A frame's data. Trailers become their status, even if that is OK.
fn data(frame: Frame<Bytes>) -> Result<Bytes, Status> {
    frame.into_data().map_err(|frame| {
        let status = frame.trailers_ref().and_then(Status::from_header_map);
        status.unwrap_or_else(|| Status::internal("the response has no status"))
    })
}

fn remove_grpc_headers(parts: &mut Parts) {
    let headers = mem::take(&mut parts.headers);
    let is_kept = |name: &header::HeaderName| {
        !name.as_str().starts_with("grpc-") && name != header::CONTENT_LENGTH
    };
    let kept = headers.iter().filter(|(name, _)| is_kept(name));
    parts.headers = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
}

/// A message behind its flags and its length, as gRPC and Connect's streams both frame it.
fn envelope(flags: u8, message: &[u8]) -> Bytes {
    let mut framed = BytesMut::with_capacity(HEADER_BYTES + message.len());
    framed.put_u8(flags);
    framed.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    framed.put_slice(message);
    framed.freeze()
}

/// The flags and the first message of `framed`, if it is whole, and what follows it.
fn split_envelope(framed: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[flags, length @ ..], rest) = framed.split_first_chunk::<HEADER_BYTES>()?;
    let (message, rest) = rest.split_at_checked(u32::from_be_bytes(length) as usize)?;
    Some((flags, message, rest))
}
