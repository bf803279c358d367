//! Converts messages between protobuf's JSON mapping and its binary form, by the API's descriptors.
//!
//! A request is scanned before it is parsed, because parsing takes far more memory than the text.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::ops::Range;
use std::sync::{Arc, LazyLock};

use anchorhold_proto::{FILE_DESCRIPTOR_SET, Failure, FieldError, Reason, v1};
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::TryStreamExt as _;
use http_body_util::{BodyStream, StreamBody};
use hyper::body::Frame;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, Value};
use prost_types::field_descriptor_proto::Type;
use prost_types::method_options::IdempotencyLevel;
use prost_types::{FieldMask, FileDescriptorSet};
use tonic::Status;
use tonic::body::Body;

use super::response::ResponseSchema;
use super::{COMPRESSED, charset, envelope, filter, mask, split_envelope};
use crate::api::middleware::request_budget::{HEADER_BYTES, Meter, RequestBudget, Reservation};
use crate::limits::fair_budget::Share;

/// Nesting of a request, at most. The deepest message has 8 levels.
const DEPTH_MAX: usize = 32;
/// Objects and lists of a request, at most. Each takes about 700 bytes; a full batch has 10,000.
const CONTAINERS_MAX: usize = 32_768;
/// Values of a request, at most. A full batch has 130,000, and so have the keypoints of `BuildMap`.
const VALUES_MAX: usize = 262_144;
/// A longer string is never quoted in an error, which takes six times its bytes.
const QUOTED_BYTES_MAX: usize = 128 << 10;
/// Stands for such a string. It is valid as text and as base64, and as nothing else.
const PLACEHOLDER: &[u8] = b"a_very_long_string";
/// Characters of a field's path, and of what is wrong with it, at most.
const ERROR_CHARS_MAX: usize = 200;
/// The one message with a field mask is the request of `UpdateAnchor`, which a batch holds too.
const FIELD_MASK: &str = ".google.protobuf.FieldMask";
const BATCH_UPDATE: &str = "BatchUpdateAnchorsRequest";
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// A shorter response is not worth compressing.
const GZIP_BYTES_MIN: usize = 1 << 10;
/// Latitudes and longitudes. JavaScript writes NaN as `null`, which would be read as 0.
const COORDINATES: [&str; 6] = ["latitude", "longitude", "south", "west", "north", "east"];

/// The methods that have one request message, by path.
static RPCS: LazyLock<BTreeMap<String, Rpc>> = LazyLock::new(|| {
    Rpc::all().unwrap_or_else(|error| {
        tracing::error!(%error, "no JSON API: the descriptors cannot be read");
        BTreeMap::new()
    })
});

/// A method's messages.
pub(super) struct Rpc {
    pub(super) is_stream: bool,
    /// Whether it is a unary read.
    pub(super) takes_get: bool,
    /// With its field mask, if it has one, as a plain string.
    request: MessageDescriptor,
    /// The request with its field mask as `{"paths": [...]}`.
    request_with_paths: Option<MessageDescriptor>,
    response: ResponseSchema,
}

/// How a client encodes messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Codec {
    Json,
    Proto,
}

/// Converts the messages of one call.
#[derive(Clone, Copy)]
pub(in crate::api) struct Transcoder {
    pub(super) rpc: &'static Rpc,
    pub(super) codec: Codec,
    /// The request's `content-length`.
    pub(super) length: Option<usize>,
    /// Whether the request is compressed, or in a stream may be.
    pub(super) is_gzip: bool,
    /// Whether the response may be compressed.
    pub(super) takes_gzip: bool,
    /// Whether the request declares another charset than UTF-8.
    pub(super) has_other_charset: bool,
}

impl Rpc {
    pub(super) fn at(path: &str) -> Option<&'static Self> {
        RPCS.get(path)
    }

    fn all() -> Result<BTreeMap<String, Self>, Box<dyn std::error::Error>> {
        let mut files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET)?;
        files.file.retain(|file| file.package() != "anchorhold.peer.v1");
        files.file.iter_mut().for_each(|file| file.source_code_info = None);
        let mut standard = files.clone();
        let messages = standard.file.iter_mut().flat_map(|file| &mut file.message_type);
        for field in messages.flat_map(|it| &mut it.field).filter(|it| it.type_name() == FIELD_MASK)
        {
            field.type_name = None;
            field.set_type(Type::String);
        }
        let standard = DescriptorPool::from_file_descriptor_set(standard)?;
        // Under another name a field mask is an ordinary message.
        let mut masked = vec![BATCH_UPDATE.to_owned()];
        for message in files.file.iter_mut().flat_map(|file| &mut file.message_type) {
            if message.name() == "FieldMask" {
                message.name = Some("FieldMaskPaths".to_owned());
            }
            for field in message.field.iter_mut().filter(|field| field.type_name() == FIELD_MASK) {
                field.type_name = Some(format!("{FIELD_MASK}Paths"));
                masked.extend(message.name.clone());
            }
        }
        let plain = DescriptorPool::from_file_descriptor_set(files)?;
        let mut rpcs = BTreeMap::new();
        for service in standard.services() {
            for method in service.methods().filter(|method| !method.is_client_streaming()) {
                let request = method.input();
                let has_mask = masked.iter().any(|name| name == request.name());
                let options = method.method_descriptor_proto().options.as_ref();
                let is_read = options
                    .is_some_and(|it| it.idempotency_level() == IdempotencyLevel::NoSideEffects);
                let rpc = Self {
                    takes_get: is_read && !method.is_server_streaming(),
                    is_stream: method.is_server_streaming(),
                    request_with_paths: plain
                        .get_message_by_name(request.full_name())
                        .filter(|_| has_mask),
                    request,
                    response: ResponseSchema::of(&method.output())?,
                };
                rpcs.insert(format!("/{}/{}", service.full_name(), method.name()), rpc);
            }
        }
        Ok(rpcs)
    }

    /// A request's binary form.
    fn read(&self, json: &[u8], is_finalized: bool) -> Result<Vec<u8>, Failure> {
        let json = json.strip_prefix(BYTE_ORDER_MARK).unwrap_or(json);
        let long = scan(json)?;
        if !long.is_empty() {
            // Finds a long string in a field of another type, without quoting it.
            self.parse(&with_placeholders(json, &long))?;
        }
        let message = self.parse(json)?;
        if is_finalized
            && ["filter", "linked_filter"].iter().any(|it| message.has_field_by_name(it))
        {
            filter::check(json)?;
        }
        if self.request_with_paths.is_none() {
            return Ok(message.encode_to_vec());
        }
        if self.request.name() == BATCH_UPDATE {
            return Ok(with_exact_masks(message)?.encode_to_vec());
        }
        Ok(with_exact_mask(message)?.encode_to_vec())
    }

    fn parse(&self, json: &[u8]) -> Result<DynamicMessage, Failure> {
        let parsed = parse_as(&self.request, json).or_else(|first| {
            let Some(with_paths) = &self.request_with_paths else { return Err(first) };
            // The form that got farther is the one that was meant.
            let place = |error: &SyntaxError| (error.1.line(), error.1.column());
            parse_as(with_paths, json).map_err(|second| std::cmp::max_by_key(second, first, place))
        });
        parsed.map_err(|(path, error)| {
            let field = if matches!(path.as_str(), "." | "?") { "request" } else { &path };
            FieldError::invalid(shortened(field), shortened(&error.to_string())).into()
        })
    }
}

impl Transcoder {
    /// The request as gRPC's body. It is received, counted and converted when that body is read.
    /// Until the cluster is finalized, all passes that 0.8.0 accepts.
    pub(in crate::api) fn request(
        self,
        body: Body,
        meter: Meter,
        is_finalized: bool,
    ) -> (Body, Reservation) {
        let gzip_at = self.is_gzip.then_some(if self.rpc.is_stream { HEADER_BYTES } else { 0 });
        meter.wrap_converted(body, self.length, gzip_at, move |content, meter| {
            let (message, is_compressed) = match split_envelope(&content) {
                _ if !self.rpc.is_stream => (&content[..], self.is_gzip),
                Some((0, message, [])) => (message, false),
                Some((COMPRESSED, message, [])) if self.is_gzip => (message, true),
                Some(_) | None => {
                    let problem = "a stream's request is a zero byte, the length of the message in \
                                   four bytes, big-endian, and the message";
                    return Err(FieldError::invalid("request", problem).into());
                }
            };
            let inflated = (is_compressed && !message.is_empty()).then(|| meter.inflate(message));
            let inflated = inflated.transpose()?;
            let message = inflated.as_deref().unwrap_or(message);
            match self.codec {
                Codec::Json => {
                    charset::check(message, self.has_other_charset, is_finalized)?;
                    Ok(envelope(0, &self.rpc.read(message, is_finalized)?))
                }
                Codec::Proto => Ok(envelope(0, message)),
            }
        })
    }

    /// A gRPC response with its messages converted. `hold` counts the bytes that wait for that.
    pub(in crate::api) fn response(
        self,
        body: Body,
        budget: RequestBudget,
        hold: impl Fn(usize) -> Share + Send + 'static,
    ) -> Body {
        let budget = Arc::new(budget);
        let frames = BodyStream::new(body).and_then(move |frame| {
            let (budget, held) = (Arc::clone(&budget), frame.data_ref().map(|it| hold(it.len())));
            async move {
                let framed = match frame.into_data() {
                    Ok(framed) => framed,
                    Err(trailers) => return Ok(trailers),
                };
                let converted = budget.convert(framed.len(), move || self.convert(&framed)).await;
                drop(held);
                converted.map(Frame::data)
            }
        });
        Body::new(StreamBody::new(frames))
    }

    /// tonic hands over whole messages, one or several at a time.
    fn convert(self, mut framed: &[u8]) -> Result<Bytes, Status> {
        let internal = |what: String| Status::from(Failure::new(Reason::Internal, what));
        let mut converted = Vec::new();
        while !framed.is_empty() {
            let (_, message, rest) =
                split_envelope(framed).ok_or_else(|| internal("a partial response".to_owned()))?;
            framed = rest;
            let message = match self.codec {
                Codec::Json => {
                    self.rpc.response.write(message).map_err(|it| internal(it.to_string()))?
                }
                Codec::Proto => message.to_vec(),
            };
            if self.takes_gzip && GZIP_BYTES_MIN <= message.len() {
                let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
                let compressed = encoder.write_all(&message).and_then(|()| encoder.finish());
                return Ok(compressed.map_err(|it| internal(it.to_string()))?.into());
            }
            if !self.rpc.is_stream {
                return Ok(message.into());
            }
            converted.extend_from_slice(&envelope(0, &message));
        }
        Ok(converted.into())
    }
}

/// A batch of updates whose masks have the paths of gRPC.
fn with_exact_masks(
    mut message: DynamicMessage,
) -> Result<v1::BatchUpdateAnchorsRequest, FieldError> {
    let items = message.take_field_by_name("requests");
    let batch = message.transcode_to().map_err(|error| FieldError::invalid("request", error))?;
    let Some(Value::List(items)) = items else { return Ok(batch) };
    let requests = items.into_iter().enumerate().map(|(item, value)| {
        let Value::Message(request) = value else { return Err(FieldError::missing("requests")) };
        with_exact_mask(request).map_err(|error| error.within(format_args!("requests[{item}]")))
    });
    let requests = requests.collect::<Result<_, _>>()?;
    Ok(v1::BatchUpdateAnchorsRequest { requests, ..batch })
}

/// An update whose mask has the paths of gRPC.
fn with_exact_mask(mut message: DynamicMessage) -> Result<v1::UpdateAnchorRequest, FieldError> {
    let mask = message.get_field_by_name("update_mask");
    let text = mask.and_then(|mask| mask.as_str().map(str::to_owned));
    if text.is_some() {
        message.clear_field_by_name("update_mask");
    }
    let request = message.transcode_to::<v1::UpdateAnchorRequest>();
    let request = request.map_err(|error| FieldError::invalid("request", error))?;
    let paths = match text {
        Some(text) => mask::paths_of_text(&text, request.anchor.as_ref())?,
        None => request
            .update_mask
            .iter()
            .flat_map(|it| &it.paths)
            .map(|it| mask::exact_path(it))
            .collect(),
    };
    Ok(v1::UpdateAnchorRequest { update_mask: Some(FieldMask { paths }), ..request })
}

/// The path of a field, and what is wrong there.
type SyntaxError = (String, serde_json::Error);

fn parse_as(kind: &MessageDescriptor, json: &[u8]) -> Result<DynamicMessage, SyntaxError> {
    let (mut text, mut track) =
        (serde_json::Deserializer::from_slice(json), serde_path_to_error::Track::new());
    let tracked = serde_path_to_error::Deserializer::new(&mut text, &mut track);
    let parsed = DynamicMessage::deserialize(kind.clone(), tracked);
    parsed.and_then(|it| text.end().map(|()| it)).map_err(|it| (track.path().to_string(), it))
}

/// Refuses a text that would take too much memory, or has `null` for a coordinate. Returns the contents of its long strings.
fn scan(json: &[u8]) -> Result<Vec<Range<usize>>, Failure> {
    let (mut depth, mut containers, mut values) = (0_usize, 0, 0);
    let (mut long, mut at) = (Vec::new(), 0);
    while let Some(&byte) = json.get(at) {
        at += 1;
        match byte {
            b'"' => {
                let start = at;
                while let Some(&byte) = json.get(at).filter(|byte| **byte != b'"') {
                    at += if byte == b'\\' { 2 } else { 1 };
                }
                if QUOTED_BYTES_MAX < at - start {
                    long.push(start..at.min(json.len()));
                }
                let name = json.get(start..at).unwrap_or_default();
                at += 1;
                check_coordinate(name, json.get(at..).unwrap_or_default())?;
            }
            b'{' | b'[' => (depth, containers) = (depth + 1, containers + 1),
            b'}' | b']' => depth = depth.saturating_sub(1),
            b',' => values += 1,
            _ => {}
        }
        if DEPTH_MAX < depth {
            let problem = format!("is nested more than {DEPTH_MAX} levels deep");
            return Err(FieldError::invalid("request", problem).into());
        }
        if CONTAINERS_MAX < containers || VALUES_MAX < values {
            let message = "the request holds more items than any may";
            return Err(Failure::new(Reason::BatchTooLarge, message));
        }
    }
    Ok(long)
}

/// Refuses a member with this name whose value, in what follows the name, is `null`.
fn check_coordinate(name: &[u8], rest: &[u8]) -> Result<(), FieldError> {
    let stem = name.strip_suffix(b"Deg").or_else(|| name.strip_suffix(b"_deg"));
    let is_coordinate = stem.is_some_and(|stem| COORDINATES.iter().any(|it| it.as_bytes() == stem));
    let value = || rest.trim_ascii_start().strip_prefix(b":").map(<[u8]>::trim_ascii_start);
    if is_coordinate && value().is_some_and(|value| value.starts_with(b"null")) {
        let problem = "must be a number, not null; JavaScript writes NaN as null";
        return Err(FieldError::invalid(String::from_utf8_lossy(name), problem));
    }
    Ok(())
}

fn with_placeholders(json: &[u8], long: &[Range<usize>]) -> Vec<u8> {
    let (mut short, mut at) = (Vec::new(), 0);
    for string in long {
        short.extend_from_slice(&json[at..string.start]);
        short.extend_from_slice(PLACEHOLDER);
        at = string.end;
    }
    short.extend_from_slice(&json[at..]);
    short
}

/// Keeps both ends: an error's end says what was expected, and where.
fn shortened(text: &str) -> String {
    let half = ERROR_CHARS_MAX / 2;
    let (head, tail) = (text.char_indices().nth(half), text.char_indices().nth_back(half));
    match head.zip(tail).filter(|(head, tail)| head.0 < tail.0) {
        Some(((head, _), (tail, _))) => format!("{}...{}", &text[..head], &text[tail..]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_proto::v1;

    use super::*;

    fn read(method: &str, json: &str) -> Result<Vec<u8>, Failure> {
        Rpc::at(&format!("/anchorhold.v1.AnchorService/{method}"))
            .unwrap()
            .read(json.as_bytes(), true)
    }

    #[test]
    fn a_long_string_in_a_field_of_another_type_is_not_quoted() {
        let long = "\u{7f}".repeat(QUOTED_BYTES_MAX + 1);
        for (before, after) in [
            (r#"{"anchor":""#, r#""}"#),
            (r#"{"anchor":{"tags":""#, r#""}}"#),
            (r#"{"anchor":{"properties":{"a\"":"b"},""#, r#"":1}}"#),
            (r#"""#, r#"""#),
        ] {
            let refused = read("UpdateAnchor", &format!("{before}{long}{after}")).unwrap_err();
            assert!(refused.message.contains("a_very_long_string"), "{before}: {refused}");
        }
        let shorter = format!(r#"{{"anchor":"{}"}}"#, &long[1..]);
        let refused = read("UpdateAnchor", &shorter).unwrap_err();
        assert!(refused.message.len() < 300 && refused.message.contains("expected a map"));
    }

    #[test]
    fn a_long_string_in_its_own_field_is_read_whole() {
        let json = format!(r#"{{"featureMap":{{"content":"{}"}}}}"#, "AQID".repeat(100_000));
        let request = v1::SetFeatureMapRequest::decode(&*read("SetFeatureMap", &json).unwrap());
        assert_eq!(request.unwrap().feature_map.unwrap().content, [1, 2, 3].repeat(100_000));
    }

    #[test]
    fn deep_or_countless_values_are_refused_before_they_are_parsed() {
        let reason = |json: String| read("BatchCreateAnchors", &json).unwrap_err().reason;
        assert_eq!(reason("[".repeat(1 << 20)), Reason::FieldInvalid);
        let anchors = format!(r#"{{"anchors":[{}{{}}]}}"#, "{},".repeat(CONTAINERS_MAX));
        assert_eq!(reason(anchors), Reason::BatchTooLarge);
        let tags = format!(r#"{{"anchors":[{{"tags":[{}""]}}]}}"#, r#""","#.repeat(VALUES_MAX + 1));
        assert_eq!(reason(tags), Reason::BatchTooLarge);
        read("GetAnchor", &format!(r#"{{"id":"\\\"{}"}}"#, "[,".repeat(VALUES_MAX))).unwrap();
    }

    #[test]
    fn a_field_mask_is_the_standard_string_or_a_list_of_exact_paths() {
        let paths = |mask: &str| {
            let request = read("UpdateAnchor", &format!(r#"{{"updateMask":{mask}}}"#))?;
            Ok::<_, Failure>(
                v1::UpdateAnchorRequest::decode(&*request).unwrap().update_mask.unwrap().paths,
            )
        };
        assert_eq!(paths(r#""expireTime,tags""#).unwrap(), ["expire_time", "tags"]);
        assert_eq!(paths(r#"{"paths":["properties.my_Key"]}"#).unwrap(), ["properties.my_Key"]);
        let refused = paths(r#"{"paths":[]},"anchor":{"colour":1}"#).unwrap_err();
        assert!(refused.message.contains("'colour'"), "{refused}");
    }

    #[test]
    fn a_masks_fields_have_either_case_and_the_properties_show_which_key_is_meant() {
        let paths = |properties: &str, mask: &str| {
            let json = format!(r#"{{"anchor":{{"properties":{properties}}},"updateMask":{mask}}}"#);
            let request = v1::UpdateAnchorRequest::decode(&*read("UpdateAnchor", &json)?).unwrap();
            Ok::<_, Failure>(request.update_mask.unwrap().paths.join(" "))
        };
        for mask in
            [r#""expire_time,pose.geo.heightM""#, r#"{"paths":["expireTime","pose.geo.height_m"]}"#]
        {
            assert_eq!(paths("{}", mask).unwrap(), "expire_time pose.geo.height_m");
        }
        let (camel, snake) = (r#""properties.seatCount""#, r#""properties.seat_count""#);
        assert_eq!(paths(r#"{"seatCount":"4"}"#, camel).unwrap(), "properties.seatCount");
        assert_eq!(paths(r#"{"seat_count":"4"}"#, camel).unwrap(), "properties.seat_count");
        let quoted = paths(r#"{"seat_count":"4"}"#, r#""properties.`seatCount`""#);
        assert_eq!(quoted.unwrap(), "properties.`seat_count`");
        assert_eq!(paths("{}", snake).unwrap(), "properties.seat_count");
        let refused = paths(r#"{"seatCount":"4","seat_count":"5"}"#, camel).unwrap_err();
        assert!(refused.message.contains("paths"), "{refused}");
    }

    #[test]
    fn null_is_no_coordinate_and_a_byte_order_mark_is_skipped() {
        let create = |geo: &str| {
            read("CreateAnchor", &format!("\u{feff}{{\"anchor\":{{\"pose\":{{\"geo\":{geo}}}}}}}"))
        };
        for name in ["latitudeDeg", "longitude_deg"] {
            let refused = create(&format!(r#"{{"{name}" : null}}"#)).unwrap_err();
            assert!(refused.message.contains(name), "{refused}");
        }
        let rectangle = r#"{"region":{"geoRectangle":{"northDeg":null}}}"#;
        assert!(read("ListAnchors", rectangle).unwrap_err().message.contains("northDeg"));
        // A browser has no altitude to give, and generated clients leave zeros out.
        create(r#"{"longitudeDeg":6.6,"heightM":null}"#).unwrap();
        read("CreateAnchor", r#"{"anchor":{"tags":["latitudeDeg"],"quality":null}}"#).unwrap();
    }

    #[test]
    fn coordinates_are_read_bit_for_bit() {
        for step in 1..2_000 {
            let latitude_deg = (f64::from(step) / 7.0).sin() * 90.0;
            let json =
                format!(r#"{{"anchor":{{"pose":{{"geo":{{"latitudeDeg":{latitude_deg}}}}}}}}}"#);
            let request = v1::CreateAnchorRequest::decode(&*read("CreateAnchor", &json).unwrap());
            let pose = request.unwrap().anchor.unwrap().pose;
            assert_eq!(pose, Some(v1::Pose::on_earth(latitude_deg, 0.0, 0.0)));
        }
    }
}
