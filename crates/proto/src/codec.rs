//! How the servers of the public API read a request: they count its fields first.
//!
//! An empty item takes two bytes on the wire and hundreds in memory: a request of 16 MiB could take
//! gigabytes before a method sees how many items it has. What is refused here is far more than any
//! method allows; methods refuse less, and name the field.
//!
//! Not here: who may send anything at all (`server::api::middleware::auth_layer`).

use std::any::TypeId;

use bytes::Buf;
use prost::{Message, decode_length_delimiter};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};

use crate::limits::{BATCH_ITEMS_MAX, PROPERTIES_MAX, TAGS_MAX};
use crate::{Failure, Reason, v1};

/// Fields of a request, at most. A batch has one for each item.
const FIELDS_MAX: usize = 2_048;
/// Fields of everything directly inside a request, at most. Only updates and regions have deeper lists.
const INNER_FIELDS_MAX: usize = 131_072;
/// Fields of all anchors and masks of a batch of updates, at most.
const UPDATE_FIELDS_MAX: usize = 2 * INNER_FIELDS_MAX;
/// The level of a request's fields at which the rings of a polygon are: region, polygon, polygons, rings.
const RING_LEVEL: usize = 4;

const _: () = {
    assert!(BATCH_ITEMS_MAX + 8 < FIELDS_MAX);
    // An anchor has 13 fields; two of them are lists.
    assert!(BATCH_ITEMS_MAX * (PROPERTIES_MAX + TAGS_MAX + 13) < INNER_FIELDS_MAX);
};

/// Prost's codec for a server whose clients are not trusted. `build.rs` names it.
pub(crate) struct CountingCodec<T, U>(ProstCodec<T, U>);

impl<T, U> Default for CountingCodec<T, U> {
    fn default() -> Self {
        Self(ProstCodec::default())
    }
}

impl<T, U> Codec for CountingCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = CountingDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        self.0.encoder()
    }

    fn decoder(&mut self) -> Self::Decoder {
        CountingDecoder(self.0.decoder())
    }
}

/// Makes messages of what has few enough fields.
pub(crate) struct CountingDecoder<U>(ProstDecoder<U>);

impl<U: Message + Default + 'static> Decoder for CountingDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // tonic hands a message over in one piece.
        check(buffer.chunk())?;
        if has_region(TypeId::of::<U>()) {
            check_region(buffer.chunk())?;
        }
        if TypeId::of::<U>() == TypeId::of::<v1::BatchUpdateAnchorsRequest>() {
            check_updates(buffer.chunk())?;
        }
        self.0.decode(buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}

/// Refuses a message that would take far more memory than bytes.
fn check(message: &[u8]) -> Result<(), Failure> {
    let has_few = || {
        Fields(message).nth(FIELDS_MAX).is_none()
            && Fields(message).flat_map(Fields).nth(INNER_FIELDS_MAX).is_none()
    };
    // An item takes two bytes at least: most requests are too short to be looked at.
    if message.len() <= 2 * FIELDS_MAX || has_few() {
        return Ok(());
    }
    Err(too_many())
}

/// The same one level deeper, where a batch of updates has its anchors and masks.
fn check_updates(message: &[u8]) -> Result<(), Failure> {
    let mut fields = Fields(message).flat_map(Fields).flat_map(Fields);
    fields.nth(UPDATE_FIELDS_MAX).map_or(Ok(()), |_| Err(too_many()))
}

fn has_region(request: TypeId) -> bool {
    [
        TypeId::of::<v1::ListAnchorsRequest>(),
        TypeId::of::<v1::CountAnchorsRequest>(),
        TypeId::of::<v1::LocateRequest>(),
        TypeId::of::<v1::WatchRequest>(),
    ]
    .contains(&request)
}

/// As [`check`], down to the rings and lines of a region.
fn check_region(message: &[u8]) -> Result<(), Failure> {
    fn count(message: &[u8], levels: usize, left: &mut usize) -> Option<()> {
        Fields(message).try_for_each(|field| {
            *left = left.checked_sub(1)?;
            if 1 < levels { count(field, levels - 1, left) } else { Some(()) }
        })
    }
    let mut left = INNER_FIELDS_MAX;
    count(message, RING_LEVEL, &mut left).ok_or_else(too_many)
}

fn too_many() -> Failure {
    Failure::new(Reason::BatchTooLarge, "the request holds more items than any may")
}

/// What the fields of a message hold, up to the first that cannot be read: decoding fails there.
/// Texts are taken for messages too; those that are allowed are too short to matter.
struct Fields<'a>(&'a [u8]);

impl<'a> Iterator for Fields<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        // A key is written as a length is.
        let key = decode_length_delimiter(&mut self.0).ok()?;
        // Source: Protocol Buffers, "Encoding", wire types.
        let length = match key & 7 {
            0 => {
                decode_length_delimiter(&mut self.0).ok()?;
                0
            }
            1 => 8,
            2 => decode_length_delimiter(&mut self.0).ok()?,
            // The ends of a group, whose fields count as the message's own.
            3 | 4 => 0,
            5 => 4,
            _ => return None,
        };
        let (content, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits;

    #[track_caller]
    fn refuses(message: &[u8]) {
        assert_eq!(check(message).unwrap_err().reason, Reason::BatchTooLarge);
    }

    #[test]
    fn countless_empty_items_are_refused_before_they_are_made() {
        let items = [0x0a_u8, 0].repeat(1_000_000);
        refuses(&items);
        // Behind a group, which nobody sends any more.
        refuses(&[&[0x0b_u8, 0x0c][..], &items].concat());
        let ids = v1::AnchorIds { ids: vec![String::new(); 1_000_000] };
        let criterion = Some(v1::locate_request::Criterion::Ids(ids));
        refuses(&v1::LocateRequest { criterion, ..Default::default() }.encode_to_vec());
    }

    #[test]
    fn a_batch_of_anchors_with_all_that_they_may_have_passes() {
        let anchor = v1::Anchor {
            id: "x".repeat(36),
            pose: Some(v1::Pose::default()),
            properties: (0..PROPERTIES_MAX).map(|key| (key.to_string(), "x".to_owned())).collect(),
            tags: (0..TAGS_MAX).map(|tag| tag.to_string()).collect(),
            ..v1::Anchor::default()
        };
        let batch = v1::BatchCreateAnchorsRequest::from(vec![anchor; BATCH_ITEMS_MAX]);
        assert_eq!(check(&batch.encode_to_vec()), Ok(()));
        let ids = v1::BatchGetAnchorsRequest::from(vec!["\u{b}".repeat(36); BATCH_ITEMS_MAX]);
        assert_eq!(check(&ids.encode_to_vec()), Ok(()));
    }

    #[test]
    fn the_lists_within_a_batch_of_updates_are_counted() {
        let batch = |tags: usize, items: usize| {
            let anchor = v1::Anchor { tags: vec![String::new(); tags], ..v1::Anchor::default() };
            let requests = vec![v1::UpdateAnchorRequest::from(anchor); items];
            check_updates(&v1::BatchUpdateAnchorsRequest::from(requests).encode_to_vec())
        };
        assert_eq!(batch(2 * (PROPERTIES_MAX + TAGS_MAX), BATCH_ITEMS_MAX), Ok(()));
        assert_eq!(batch(UPDATE_FIELDS_MAX + 1, 1).unwrap_err().reason, Reason::BatchTooLarge);
    }

    #[test]
    fn countless_empty_rings_and_lines_are_refused_before_they_are_made() {
        let check =
            |region: v1::Region| check_region(&v1::LocateRequest::from(region).encode_to_vec());
        let polygons = |polygons| v1::PolygonRegion { polygons, ..Default::default() }.into();
        let lines = |lines| v1::CorridorRegion { lines, ..Default::default() }.into();
        let empty = vec![v1::Vertices::default(); INNER_FIELDS_MAX];
        for region in [
            polygons(vec![v1::PolygonRings::default(); INNER_FIELDS_MAX]),
            polygons(vec![v1::PolygonRings { rings: empty.clone() }]),
            lines(empty),
        ] {
            assert_eq!(check(region).unwrap_err().reason, Reason::BatchTooLarge);
        }
        let shortest = v1::Vertices { coordinates: vec![0.0; 4] };
        assert_eq!(check(lines(vec![shortest; limits::SHAPE_VERTICES_MAX / 2])), Ok(()));
    }

    #[test]
    fn a_long_value_is_one_field_whatever_it_holds() {
        let content = [0x0a_u8, 0].repeat(limits::FEATURE_MAP_BYTES_MAX / 2).into();
        let feature_map = Some(v1::FeatureMap { format: "x".to_owned(), content });
        let request = v1::SetFeatureMapRequest { feature_map, ..Default::default() };
        assert_eq!(check(&request.encode_to_vec()), Ok(()));
    }
}
