//! Writes the protobuf of found anchors straight from the model, without a [`v1::Anchor`] and its strings.
//!
//! Invariant: the bytes are those that prost writes for [`anchor_to_wire`](super::anchor_to_wire). The
//! digests of pages depend on that.

use anchorhold_model::Anchor;
use bytes::{Buf, BufMut};
use prost::encoding::{
    self, DecodeContext, WireType, encode_key, encode_varint, encoded_len_varint, message,
};
use prost::{DecodeError, Message};
use uuid::Uuid;

use super::anchor::{accuracy_to_wire, pose_to_wire, time_to_wire};
use super::feature_map::summary_to_wire;
use super::link::link_to_wire;
use crate::{etag, v1};

/// The number of `anchors` in both responses.
const ANCHORS_FIELD: u32 = 1;
/// Enough for most anchors.
const ANCHOR_BYTES_GUESS: usize = 1_024;

/// A response whose field `anchors` is encoded already. On the wire it is a `Response`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Encoded<Response> {
    /// Each item of `anchors`, encoded.
    pub anchors: Vec<Vec<u8>>,
    /// The other fields.
    pub rest: Response,
}

impl Encoded<v1::ListAnchorsResponse> {
    /// Encodes the anchors of a page.
    pub fn listed<'a>(
        anchors: impl Iterator<Item = &'a Anchor>,
        rest: v1::ListAnchorsResponse,
    ) -> Self {
        let mut buffer = Vec::with_capacity(ANCHOR_BYTES_GUESS);
        let anchors = anchors.map(|anchor| encode_anchor(anchor, &mut buffer).to_vec());
        Self { anchors: anchors.collect(), rest }
    }
}

impl Encoded<v1::LocateResponse> {
    /// Encodes the results of a search. Each anchor comes with the other fields of its result.
    pub fn located<'a>(
        results: impl Iterator<Item = (&'a Anchor, v1::LocatedAnchor)>,
        rest: v1::LocateResponse,
    ) -> Self {
        let mut buffer = Vec::with_capacity(ANCHOR_BYTES_GUESS);
        let anchors = results.map(|(anchor, others)| {
            let anchor = encode_anchor(anchor, &mut buffer);
            let mut result = Vec::with_capacity(field_bytes(anchor.len()) + others.encoded_len());
            write_header(1, anchor.len(), &mut result);
            result.extend_from_slice(anchor);
            others.encode_raw(&mut result);
            result
        });
        Self { anchors: anchors.collect(), rest }
    }
}

impl<Response: Message> Message for Encoded<Response> {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        encoding::bytes::encode_repeated(ANCHORS_FIELD, &self.anchors, buffer);
        self.rest.encode_raw(buffer);
    }

    fn merge_field(
        &mut self,
        field: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        if field == ANCHORS_FIELD {
            return encoding::bytes::merge_repeated(wire_type, &mut self.anchors, buffer, context);
        }
        self.rest.merge_field(field, wire_type, buffer, context)
    }

    fn encoded_len(&self) -> usize {
        encoding::bytes::encoded_len_repeated(ANCHORS_FIELD, &self.anchors)
            + self.rest.encoded_len()
    }

    fn clear(&mut self) {
        self.anchors.clear();
        self.rest.clear();
    }
}

/// Replaces the content of a buffer. The numbers are those of the message `Anchor`.
fn encode_anchor<'a>(anchor: &Anchor, buffer: &'a mut Vec<u8>) -> &'a [u8] {
    buffer.clear();
    let id = Uuid::from_u128(anchor.id.key().0).hyphenated();
    write_text(1, id.encode_lower(&mut Uuid::encode_buffer()), buffer);
    message::encode(2, &pose_to_wire(&anchor.pose), buffer);
    if let Some(accuracy) = accuracy_to_wire(anchor.accuracy) {
        message::encode(3, &accuracy, buffer);
    }
    for (key, value) in &anchor.properties {
        write_header(4, bytes_unless_empty(key) + bytes_unless_empty(value), buffer);
        write_unless_empty(1, key, buffer);
        write_unless_empty(2, value, buffer);
    }
    anchor.tags.iter().for_each(|tag| write_text(5, tag, buffer));
    if let Some(time) = anchor.expire_time {
        message::encode(6, &time_to_wire(time), buffer);
    }
    message::encode(7, &time_to_wire(anchor.create_time), buffer);
    message::encode(8, &time_to_wire(anchor.update_time), buffer);
    write_unless_empty(9, &anchor.creator, buffer);
    write_text(10, &etag::of_version(anchor.version), buffer);
    if anchor.version.revision != 0 {
        encoding::uint64::encode(11, &anchor.version.revision, buffer);
    }
    if let Some(quality) = &anchor.quality {
        encoding::float::encode(12, quality, buffer);
    }
    if let Some(map) = &anchor.feature_map {
        message::encode(13, &summary_to_wire(map.clone(), anchor.map_quality), buffer);
    }
    if let Some(alias) = &anchor.alias {
        write_unless_empty(14, alias.as_str(), buffer);
    }
    anchor.audience.iter().for_each(|entry| write_text(15, entry, buffer));
    anchor.links.iter().for_each(|link| message::encode(16, &link_to_wire(link), buffer));
    buffer
}

#[inline]
fn write_header(field: u32, bytes: usize, buffer: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, buffer);
    encode_varint(bytes as u64, buffer);
}

#[inline]
fn write_text(field: u32, text: &str, buffer: &mut Vec<u8>) {
    write_header(field, text.len(), buffer);
    buffer.extend_from_slice(text.as_bytes());
}

/// Protobuf leaves out a single field that has its default.
#[inline]
fn write_unless_empty(field: u32, text: &str, buffer: &mut Vec<u8>) {
    if !text.is_empty() {
        write_text(field, text, buffer);
    }
}

/// Bytes of a field with a number below 16, and a content of this length.
fn field_bytes(length: usize) -> usize {
    1 + encoded_len_varint(length as u64) + length
}

fn bytes_unless_empty(text: &str) -> usize {
    if text.is_empty() { 0 } else { field_bytes(text.len()) }
}
