//! Compares the writer with `prost-reflect`, which implements the whole mapping.

use anchorhold_proto::{FILE_DESCRIPTOR_SET, v1};
use prost::Message as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MessageDescriptor, ReflectMessage as _, SerializeOptions,
    Value,
};
use prost_types::{Duration, Timestamp};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::{DURATION_SECONDS, ResponseSchema, TIMESTAMP_SECONDS};

const PIECES: [&str; 14] =
    ["", "a", "plain text", ",", "\"", "\\", "/", "\n", "\0", "\u{1f}", "~", "\u{7f}", "é", "😀"];
const DOUBLES: [f64; 9] =
    [0.0, -0.0, 1.0, 0.1, 1e21, 5e-324, f64::NAN, f64::INFINITY, f64::NEG_INFINITY];
const FLOATS: [f32; 7] = [0.0, -0.0, 0.1, f32::MAX, f32::NAN, f32::INFINITY, f32::NEG_INFINITY];

struct Generator {
    rng: StdRng,
    /// The probability that a field is set.
    density: f64,
    entries_max: usize,
}

impl Generator {
    fn message(&mut self, kind: &MessageDescriptor) -> DynamicMessage {
        let mut message = DynamicMessage::new(kind.clone());
        let (any, unit) =
            (self.rng.random_range(0..1_000_000_000), self.pick(&[1, 1_000, 1_000_000]));
        let nanos = self.pick(&[0, any - any % unit, any - any % unit]);
        if kind.name() == "Timestamp" {
            let any = self.rng.random_range(TIMESTAMP_SECONDS);
            let seconds =
                self.pick(&[0, *TIMESTAMP_SECONDS.start(), *TIMESTAMP_SECONDS.end(), any]);
            message.transcode_from(&Timestamp { seconds, nanos }).unwrap();
        } else if kind.name() == "Duration" {
            let seconds = self.pick(&[0, 1, -1, *DURATION_SECONDS.end()]);
            let nanos = if seconds < 0 { -nanos } else { nanos };
            message.transcode_from(&Duration { seconds, nanos }).unwrap();
        } else {
            self.fill(&mut message);
        }
        message
    }

    fn fill(&mut self, message: &mut DynamicMessage) {
        for field in message.descriptor().fields() {
            if !self.rng.random_bool(self.density) {
                continue;
            }
            let kind = field.kind();
            let value = if let Some(entry) = kind.as_message().filter(|_| field.is_map()) {
                let entries = (0..self.rng.random_range(1..=self.entries_max)).map(|_| {
                    let key = self.value(&entry.map_entry_key_field().kind());
                    (key.into_map_key().unwrap(), self.value(&entry.map_entry_value_field().kind()))
                });
                Value::Map(entries.collect())
            } else if field.is_list() {
                Value::List((0..self.rng.random_range(1..=2)).map(|_| self.value(&kind)).collect())
            } else {
                self.value(&kind)
            };
            message.set_field(&field, value);
        }
    }

    fn value(&mut self, kind: &Kind) -> Value {
        let (long, short): (u64, u32) = (self.rng.random(), self.rng.random());
        match kind {
            Kind::Bool => Value::Bool(self.rng.random()),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
                Value::I32(self.pick(&[0, -1, i32::MIN, short.cast_signed()]))
            }
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(long.cast_signed()),
            Kind::Uint32 | Kind::Fixed32 => Value::U32(self.pick(&[0, 1, u32::MAX, short])),
            Kind::Uint64 | Kind::Fixed64 => Value::U64(self.pick(&[0, 1, u64::MAX, long])),
            Kind::Float if self.rng.random() => Value::F32(self.pick(&FLOATS)),
            Kind::Float => Value::F32(f32::from_bits(short)),
            Kind::Double if self.rng.random() => Value::F64(self.pick(&DOUBLES)),
            Kind::Double => Value::F64(f64::from_bits(long)),
            Kind::String => Value::String([self.pick(&PIECES), self.pick(&PIECES)].concat()),
            Kind::Bytes => Value::Bytes(
                long.to_le_bytes()[..self.rng.random_range(0..=8_usize)].to_vec().into(),
            ),
            Kind::Enum(names) => {
                let numbers = names.values().map(|it| it.number()).chain([-1, 1_000]);
                Value::EnumNumber(self.pick(&Vec::from_iter(numbers)))
            }
            Kind::Message(kind) => Value::Message(self.message(kind)),
        }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.rng).unwrap()
    }
}

fn pool() -> DescriptorPool {
    DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap()
}

fn by_reflection(kind: &MessageDescriptor, message: &[u8]) -> serde_json::Result<String> {
    let mut json = serde_json::Serializer::new(Vec::new());
    let options = SerializeOptions::new().skip_default_fields(false);
    let message = DynamicMessage::decode(kind.clone(), message).unwrap();
    message.serialize_with_options(&mut json, &options)?;
    Ok(String::from_utf8(json.into_inner()).unwrap())
}

#[test]
fn every_response_is_written_as_reflection_writes_it() {
    let (pool, mut compared) = (pool(), 0);
    for service in pool.services().filter(|it| it.package_name() != "anchorhold.peer.v1") {
        for method in service.methods().filter(|method| !method.is_client_streaming()) {
            let kind = method.output();
            let schema = ResponseSchema::of(&kind).unwrap();
            for seed in 0..20_u8 {
                let (density, entries_max) =
                    (f64::from(seed % 5) / 4.0, 1 + usize::from(seed / 15) * 3);
                let rng = StdRng::seed_from_u64(compared);
                let message =
                    Generator { rng, density, entries_max }.message(&kind).encode_to_vec();
                let written = String::from_utf8(schema.write(&message).unwrap()).unwrap();
                let expected = by_reflection(&kind, &message).unwrap();
                if entries_max == 1 {
                    assert_eq!(written, expected, "{}", kind.name());
                } else {
                    // Reflection writes the entries of a map in any order.
                    let parsed = |json| serde_json::from_str::<serde_json::Value>(json).unwrap();
                    assert_eq!(parsed(&written), parsed(&expected), "{}", kind.name());
                    assert_eq!(written.len(), expected.len(), "{}", kind.name());
                }
                compared += 1;
            }
        }
    }
    assert!(1_000 < compared, "{compared}");
}

#[test]
fn fields_may_come_in_any_order_and_unknown_ones_are_skipped() {
    let kind = pool().get_message_by_name("anchorhold.v1.Anchor").unwrap();
    let tag = |tag: &str| v1::Anchor { tags: vec![tag.to_owned()], ..Default::default() };
    let parts = [
        v1::Anchor { revision: 7, ..tag("b") },
        v1::Anchor { id: "x".to_owned(), ..Default::default() },
        tag("a"),
    ];
    let mut message = Vec::new();
    prost::encoding::uint32::encode(1_000, &1, &mut message);
    message.extend(parts.iter().flat_map(|part| part.encode_to_vec()));
    let written = ResponseSchema::of(&kind).unwrap().write(&message).unwrap();
    assert_eq!(String::from_utf8(written).unwrap(), by_reflection(&kind, &message).unwrap());
}

#[test]
fn a_damaged_message_or_a_time_beyond_the_mapping_is_an_error() {
    let kind = pool().get_message_by_name("anchorhold.v1.Anchor").unwrap();
    let schema = ResponseSchema::of(&kind).unwrap();
    for seconds in [TIMESTAMP_SECONDS.start() - 1, TIMESTAMP_SECONDS.end() + 1] {
        let expire_time = Some(Timestamp { seconds, nanos: 0 });
        let message = v1::Anchor { expire_time, ..Default::default() }.encode_to_vec();
        assert!(schema.write(&message).is_err() && by_reflection(&kind, &message).is_err());
    }
    // The id: cut short, as a number, not in UTF-8, and twice.
    for message in [&b"\x0a\x02a"[..], b"\x08\x01", b"\x0a\x01\xff", b"\x0a\x01a\x0a\x01b"] {
        assert!(schema.write(message).is_err(), "{message:?}");
    }
}
