//! Writes a response in protobuf's JSON mapping, straight from its binary form.
//!
//! Fields stand in the order of their numbers. Those without presence are stated even if they have
//! their default value, so that a latitude of 0 is there to be read.
//!
//! Source: <https://protobuf.dev/programming-guides/json>.

use std::io::Write as _;
use std::ops::{Range, RangeInclusive};

use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use bytes::Buf as _;
use prost::Message as _;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use prost_types::{Duration, Timestamp};

/// The years 1 to 9999, which are all that the mapping can state.
const TIMESTAMP_SECONDS: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
/// 10,000 years, likewise.
const DURATION_SECONDS: RangeInclusive<i64> = -315_576_000_000..=315_576_000_000;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// How the messages of one type are written.
pub(super) struct ResponseSchema {
    /// By number.
    fields: Vec<Field>,
}

struct Field {
    number: u32,
    /// Its name in quotes, and a colon.
    key: String,
    label: Label,
    /// Of its value, or of each value in its list or map.
    form: Form,
}

enum Label {
    /// Has its default value if it is absent.
    Implicit,
    /// Is left out if it is absent.
    Optional,
    List,
    /// With the form of its keys, which is one that has quotes.
    Map(Form),
}

/// The types that the API's responses have.
enum Form {
    Bool,
    Int32,
    Uint32,
    Uint64,
    Fixed64,
    Float,
    Double,
    /// Each number with its name.
    Enum(Vec<(i32, String)>),
    String,
    Bytes,
    Timestamp,
    Duration,
    Message(ResponseSchema),
}

/// A value as it is on the wire.
#[derive(Clone, Copy)]
enum Encoded<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

struct JsonWriter<'a> {
    /// A comma follows every member and item, until their bracket is closed.
    json: Vec<u8>,
    /// The field numbers and values of the messages that are open, outermost first.
    records: Vec<(u32, Encoded<'a>)>,
}

impl ResponseSchema {
    /// The message must not contain itself. Fails if a field within it has a type without a [`Form`].
    pub(super) fn of(message: &MessageDescriptor) -> Result<Self> {
        let fields = message.fields().map(|field| Field::of(&field));
        Ok(Self { fields: fields.collect::<Result<_>>()? })
    }

    /// The JSON of a message that this node has encoded.
    pub(super) fn write(&self, message: &[u8]) -> Result<Vec<u8>> {
        let json = Vec::with_capacity(3 * message.len());
        let mut writer = JsonWriter { json, records: Vec::new() };
        writer.message(self, message)?;
        Ok(writer.json)
    }
}

impl Field {
    fn of(field: &FieldDescriptor) -> Result<Self> {
        let kind = field.kind();
        let (label, kind) = match kind.as_message().filter(|_| field.is_map()) {
            Some(entry) => {
                let key = Form::of(entry.map_entry_key_field().kind())?;
                if !matches!(key, Form::String | Form::Uint64) {
                    return Err(format!("the keys of {} have no JSON form", field.name()).into());
                }
                (Label::Map(key), entry.map_entry_value_field().kind())
            }
            None if field.is_list() => (Label::List, field.kind()),
            None if field.supports_presence() => (Label::Optional, field.kind()),
            None => (Label::Implicit, field.kind()),
        };
        let key = format!("\"{}\":", field.json_name());
        Ok(Self { number: field.number(), key, label, form: Form::of(kind)? })
    }
}

impl Form {
    fn of(kind: Kind) -> Result<Self> {
        Ok(match kind {
            Kind::Bool => Self::Bool,
            Kind::Int32 => Self::Int32,
            Kind::Uint32 => Self::Uint32,
            Kind::Uint64 => Self::Uint64,
            Kind::Fixed64 => Self::Fixed64,
            Kind::Float => Self::Float,
            Kind::Double => Self::Double,
            Kind::String => Self::String,
            Kind::Bytes => Self::Bytes,
            Kind::Enum(names) => {
                Self::Enum(names.values().map(|it| (it.number(), it.name().to_owned())).collect())
            }
            Kind::Message(message) => match message.full_name().strip_prefix("google.protobuf.") {
                None => Self::Message(ResponseSchema::of(&message)?),
                Some("Timestamp") => Self::Timestamp,
                Some("Duration") => Self::Duration,
                Some(other) => return Err(format!("{other} has no JSON form").into()),
            },
            Kind::Int64
            | Kind::Sint32
            | Kind::Sint64
            | Kind::Fixed32
            | Kind::Sfixed32
            | Kind::Sfixed64 => return Err(format!("{kind:?} has no JSON form").into()),
        })
    }

    fn wire_type(&self) -> WireType {
        match self {
            Self::Bool | Self::Int32 | Self::Uint32 | Self::Uint64 | Self::Enum(_) => {
                WireType::Varint
            }
            Self::Float => WireType::ThirtyTwoBit,
            Self::Fixed64 | Self::Double => WireType::SixtyFourBit,
            Self::String | Self::Bytes | Self::Timestamp | Self::Duration | Self::Message(_) => {
                WireType::LengthDelimited
            }
        }
    }

    fn is_number(&self) -> bool {
        self.wire_type() != WireType::LengthDelimited
    }

    fn default_value(&self) -> Encoded<'static> {
        if self.is_number() { Encoded::Number(0) } else { Encoded::Bytes(&[]) }
    }
}

impl<'a> Encoded<'a> {
    /// Takes one value from the start of `rest`.
    #[inline]
    fn take(wire_type: WireType, rest: &mut &'a [u8]) -> Result<Self> {
        Ok(match wire_type {
            WireType::Varint => Self::Number(decode_varint(rest)?),
            WireType::ThirtyTwoBit => Self::Number(rest.try_get_u32_le()?.into()),
            WireType::SixtyFourBit => Self::Number(rest.try_get_u64_le()?),
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(rest)?)?;
                Self::Bytes(rest.split_off(..length).ok_or("a field is cut short")?)
            }
            WireType::StartGroup | WireType::EndGroup => return Err("a field is a group".into()),
        })
    }
}

impl<'a> JsonWriter<'a> {
    fn message(&mut self, schema: &ResponseSchema, mut rest: &'a [u8]) -> Result<()> {
        let start = self.records.len();
        while !rest.is_empty() {
            let (number, wire_type) = decode_key(&mut rest)?;
            self.records.push((number, Encoded::take(wire_type, &mut rest)?));
        }
        // An encoder may write fields in any order. The sort is stable, so a list keeps its own.
        self.records[start..].sort_by_key(|(number, _)| *number);
        self.json.push(b'{');
        let mut at = start;
        for field in &schema.fields {
            while self.records.get(at).is_some_and(|(number, _)| *number < field.number) {
                at += 1;
            }
            let first = at;
            while self.records.get(at).is_some_and(|(number, _)| *number == field.number) {
                at += 1;
            }
            if first < at || !matches!(field.label, Label::Optional) {
                self.field(field, first..at)?;
            }
        }
        self.close(b'}');
        self.records.truncate(start);
        Ok(())
    }

    fn field(&mut self, field: &Field, records: Range<usize>) -> Result<()> {
        self.json.extend_from_slice(field.key.as_bytes());
        match &field.label {
            Label::Implicit | Label::Optional => match self.records[records] {
                [] => self.value(&field.form, field.form.default_value())?,
                [(_, value)] => self.value(&field.form, value)?,
                _ => return Err("a field is encoded twice".into()),
            },
            Label::List => {
                self.json.push(b'[');
                for at in records {
                    self.items(&field.form, self.records[at].1)?;
                }
                self.close(b']');
            }
            Label::Map(key) => {
                self.json.push(b'{');
                for at in records {
                    self.entry(key, &field.form, self.records[at].1)?;
                }
                self.close(b'}');
            }
        }
        self.json.push(b',');
        Ok(())
    }

    /// One item of a list, or all the numbers that are packed into one record.
    fn items(&mut self, form: &Form, items: Encoded<'a>) -> Result<()> {
        match items {
            Encoded::Bytes(mut rest) if form.is_number() => {
                while !rest.is_empty() {
                    self.value(form, Encoded::take(form.wire_type(), &mut rest)?)?;
                    self.json.push(b',');
                }
            }
            Encoded::Bytes(_) | Encoded::Number(_) => {
                self.value(form, items)?;
                self.json.push(b',');
            }
        }
        Ok(())
    }

    fn entry(&mut self, key_form: &Form, form: &Form, entry: Encoded<'a>) -> Result<()> {
        let Encoded::Bytes(mut rest) = entry else { return Err("an entry is a number".into()) };
        let (mut key, mut value) = (key_form.default_value(), form.default_value());
        while !rest.is_empty() {
            let (number, wire_type) = decode_key(&mut rest)?;
            let part = if number == 1 { &mut key } else { &mut value };
            *part = Encoded::take(wire_type, &mut rest)?;
        }
        self.value(key_form, key)?;
        self.json.push(b':');
        self.value(form, value)?;
        self.json.push(b',');
        Ok(())
    }

    fn value(&mut self, form: &Form, value: Encoded<'a>) -> Result<()> {
        let json = &mut self.json;
        match (form, value) {
            (_, Encoded::Number(number)) => write_number(json, form, number)?,
            (Form::String, Encoded::Bytes(text)) => write_string(json, text)?,
            (Form::Message(schema), Encoded::Bytes(message)) => self.message(schema, message)?,
            (Form::Bytes, Encoded::Bytes(bytes)) => {
                write!(json, "\"{}\"", Base64Display::new(bytes, &BASE64_STANDARD))?;
            }
            (Form::Timestamp, Encoded::Bytes(message)) => {
                let time = Timestamp::decode(message)?;
                if !TIMESTAMP_SECONDS.contains(&time.seconds) {
                    return Err("timestamp out of range".into());
                }
                write!(json, "\"{time}\"")?;
            }
            (Form::Duration, Encoded::Bytes(message)) => {
                let duration = Duration::decode(message)?;
                if !DURATION_SECONDS.contains(&duration.seconds) {
                    return Err("duration out of range".into());
                }
                write!(json, "\"{duration}\"")?;
            }
            (_, Encoded::Bytes(_)) => return Err("a number is encoded as bytes".into()),
        }
        Ok(())
    }

    fn close(&mut self, bracket: u8) {
        self.json.pop_if(|last| *last == b',');
        self.json.push(bracket);
    }
}

fn write_number(json: &mut Vec<u8>, form: &Form, bits: u64) -> Result<()> {
    let int32 = || i32::try_from(bits.cast_signed());
    match form {
        Form::Bool => serde_json::to_writer(json, &(bits != 0))?,
        Form::Int32 => serde_json::to_writer(json, &int32()?)?,
        Form::Uint32 => serde_json::to_writer(json, &bits)?,
        Form::Uint64 | Form::Fixed64 => write!(json, "\"{bits}\"")?,
        Form::Float => match f32::from_bits(u32::try_from(bits)?) {
            float if float.is_finite() => serde_json::to_writer(json, &float)?,
            float => write_not_finite(json, float.into()),
        },
        Form::Double => match f64::from_bits(bits) {
            double if double.is_finite() => serde_json::to_writer(json, &double)?,
            double => write_not_finite(json, double),
        },
        Form::Enum(names) => {
            let number = int32()?;
            match names.iter().find(|(named, _)| *named == number) {
                Some((_, name)) => write_string(json, name.as_bytes())?,
                None => serde_json::to_writer(json, &number)?,
            }
        }
        Form::String | Form::Bytes | Form::Timestamp | Form::Duration | Form::Message(_) => {
            return Err("bytes are encoded as a number".into());
        }
    }
    Ok(())
}

fn write_not_finite(json: &mut Vec<u8>, number: f64) {
    let infinity = if number < 0.0 { "\"-Infinity\"" } else { "\"Infinity\"" };
    json.extend_from_slice(if number.is_nan() { "\"NaN\"" } else { infinity }.as_bytes());
}

fn write_string(json: &mut Vec<u8>, text: &[u8]) -> Result<()> {
    let is_plain = |byte: u8| (b' '..=b'~').contains(&byte) & (byte != b'"') & (byte != b'\\');
    // Without an early exit, the compiler tests many bytes at once.
    if !text.iter().fold(true, |all, byte| all & is_plain(*byte)) {
        return Ok(serde_json::to_writer(json, str::from_utf8(text)?)?);
    }
    json.push(b'"');
    json.extend_from_slice(text);
    json.push(b'"');
    Ok(())
}

#[cfg(test)]
mod tests;
