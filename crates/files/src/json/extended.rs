//! Replaces the wrappers of MongoDB's Extended JSON, such as `{"$numberInt": "3"}`, by their values.

use prost_types::Timestamp;
use serde::Deserialize;
use serde_json::{Deserializer, Number, Value};

use crate::options::Mapping;

#[derive(Deserialize)]
enum Wrapper {
    #[serde(rename = "$oid", alias = "$uuid")]
    Id(String),
    #[serde(rename = "$numberInt", alias = "$numberLong")]
    Integer(Value),
    #[serde(rename = "$numberDouble", alias = "$numberDecimal")]
    Fraction(Value),
    #[serde(rename = "$date")]
    Date(Value),
}

/// The text without its wrappers. `None` if it has none, or `--column` reaches into one.
pub(super) fn unwrapped(json: &str, mapping: &Mapping) -> Option<String> {
    if !json.contains("\"$") || mapping.columns.iter().any(|(_, name)| name.contains(".$")) {
        return None;
    }
    let (mut plain, mut copied) = (String::new(), 0);
    let (mut is_in_string, mut is_escaped) = (false, false);
    for (at, byte) in json.bytes().enumerate() {
        is_in_string ^= byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        if byte != b'{' || is_in_string || at < copied {
            continue;
        }
        // In an export, an anchor's only property may have a wrapper's name.
        let name = json[..at].trim_end().trim_end_matches(':').trim_end();
        if !name.ends_with("\"properties\"")
            && let Some((value, length)) = value_at(&json[at..])
        {
            plain.extend([&json[copied..at], &value]);
            copied = at + length;
        }
    }
    (copied != 0).then(|| plain + &json[copied..])
}

/// The value of the wrapper that a text begins with, as JSON, and the wrapper's length in bytes.
fn value_at(text: &str) -> Option<(String, usize)> {
    let mut wrappers = Deserializer::from_str(text).into_iter::<Wrapper>();
    let value = match wrappers.next()?.ok()? {
        Wrapper::Id(id) => Value::String(id).to_string(),
        Wrapper::Integer(number) | Wrapper::Fraction(number) => match number {
            // The digits stay as they are written. `NaN` and `Infinity` stay text.
            Value::String(digits) if digits.parse::<Number>().is_ok() => digits,
            Value::String(_) | Value::Number(_) => number.to_string(),
            Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => return None,
        },
        Wrapper::Date(time) if time.is_string() => time.to_string(),
        Wrapper::Date(time) => {
            let ms: i64 = time.as_i64().or_else(|| time["$numberLong"].as_str()?.parse().ok())?;
            let nanos = i32::try_from(ms.rem_euclid(1_000) * 1_000_000).ok()?;
            format!("\"{}\"", Timestamp { seconds: ms.div_euclid(1_000), nanos })
        }
    };
    Some((value, wrappers.byte_offset()))
}
