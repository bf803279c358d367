//! Golden bytes of every stored type of this crate, one line per struct and per enum variant.
//!
//! A line of the golden files never changes once it is released: users' disks hold those bytes. A
//! new variant fails these tests until it has a sample, which then adds a line.

mod catalog;
mod shard;

use std::fmt::{Debug, Write as _};

use serde::de::value::Error;
use serde::de::{DeserializeOwned, Error as _, Visitor};
use serde::{Deserializer, Serialize};

use super::Stored;
use crate::row;

/// Lines of `name hex`.
#[derive(Default)]
struct Golden(String);

impl Golden {
    fn bytes(&mut self, name: &str, bytes: &[u8]) {
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        writeln!(self.0, "{name} {hex}").unwrap();
    }

    /// A top-level record, with its format version.
    fn record<T: Stored + PartialEq + Debug>(&mut self, name: &str, sample: &T) {
        let bytes = row::encode(sample);
        assert_eq!(&row::decode::<T>(&bytes).unwrap(), sample);
        self.bytes(name, &bytes);
    }

    /// An enum, with one sample per variant in the order of declaration.
    fn variants<T: Serialize + DeserializeOwned + PartialEq + Debug>(&mut self, samples: &[T]) {
        let mut found = None;
        drop(T::deserialize(VariantNames(&mut found)));
        let (name, variants) = found.expect("an enum");
        assert_eq!(samples.len(), variants.len(), "{name} needs a sample of each of {variants:?}");
        for (index, (variant, sample)) in variants.iter().zip(samples).enumerate() {
            let bytes = postcard::to_stdvec(sample).unwrap();
            assert_eq!(usize::from(bytes[0]), index, "{name}::{variant}: only append variants");
            assert_eq!(&postcard::from_bytes::<T>(&bytes).unwrap(), sample);
            self.bytes(&format!("{name}::{variant}"), &bytes);
        }
    }
}

/// Deserializes nothing; records the name and the variants of the enum that asks.
struct VariantNames<'a>(&'a mut Option<(&'static str, &'static [&'static str])>);

impl<'de> Deserializer<'de> for VariantNames<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("not an enum"))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Error> {
        *self.0 = Some((name, variants));
        Err(Error::custom("names only"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}
