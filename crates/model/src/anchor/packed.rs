//! The properties and the tags of an anchor, each in one buffer.
//!
//! Scans decode far more rows than they return, and a map of strings would take two allocations for each
//! property. Both types are serialized exactly as a `BTreeMap` and a `BTreeSet` of strings are.
//!
//! In memory, each text follows its length, which is written in ASCII digits of six bits. So a buffer is
//! valid UTF-8 if and only if all its texts are: it is validated once, and a lookup only slices it.
//!
//! Invariant: keys and tags strictly ascend, so equal contents have equal buffers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::ser::{SerializeMap as _, SerializeSeq as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const DIGIT_BITS: usize = 6;
/// Set in each digit of a length but the last, which is the most significant.
const MORE_DIGITS: u8 = 1 << DIGIT_BITS;
/// Bytes that decoding reserves for each text, before it knows their lengths.
const TEXT_BYTES_GUESS: usize = 16;
/// Bytes that decoding reserves, at most: the number of texts is input.
const RESERVED_BYTES_MAX: usize = 1_024;

/// The properties of an anchor, in the order of their keys.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Properties(String);

/// The tags of an anchor, in ascending order.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Tags(String);

impl Properties {
    /// Each key with its value.
    #[inline]
    pub fn iter(&self) -> PropertyIter<'_> {
        PropertyIter(TextIter(&self.0))
    }

    /// The value of a key.
    #[inline]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.iter().find(|(known, _)| *known == key).map(|(_, value)| value)
    }

    /// Whether a key has a value.
    pub fn contains_key(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// How many there are. It walks the buffer.
    #[inline]
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sets one property. It rewrites the buffer, so many changes are better made in [`Self::to_map`].
    pub fn insert(&mut self, key: String, value: String) {
        self.extend([(key, value)]);
    }

    /// A copy as a map.
    pub fn to_map(&self) -> BTreeMap<String, String> {
        self.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
}

impl Tags {
    /// Each tag.
    #[inline]
    pub fn iter(&self) -> TextIter<'_> {
        TextIter(&self.0)
    }

    /// Whether a tag is among them.
    #[inline]
    pub fn contains(&self, tag: &str) -> bool {
        self.iter().any(|known| known == tag)
    }

    /// How many there are. It walks the buffer.
    #[inline]
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A copy as a set.
    pub fn to_set(&self) -> BTreeSet<String> {
        self.iter().map(str::to_owned).collect()
    }
}

/// The texts of a buffer.
#[derive(Clone, Debug)]
pub struct TextIter<'a>(&'a str);

impl<'a> Iterator for TextIter<'a> {
    type Item = &'a str;

    #[inline]
    fn next(&mut self) -> Option<&'a str> {
        let (mut length, mut digits) = (0, 0);
        loop {
            let digit = *self.0.as_bytes().get(digits)?;
            length |= usize::from(digit % MORE_DIGITS) << (DIGIT_BITS * digits);
            digits += 1;
            if digit < MORE_DIGITS {
                break;
            }
        }
        let (text, rest) = self.0.get(digits..)?.split_at_checked(length)?;
        self.0 = rest;
        Some(text)
    }
}

/// The keys and values of [`Properties`].
#[derive(Clone, Debug)]
pub struct PropertyIter<'a>(TextIter<'a>);

impl<'a> Iterator for PropertyIter<'a> {
    type Item = (&'a str, &'a str);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        Some((self.0.next()?, self.0.next()?))
    }
}

impl<'a> IntoIterator for &'a Properties {
    type Item = (&'a str, &'a str);
    type IntoIter = PropertyIter<'a>;

    #[inline]
    fn into_iter(self) -> PropertyIter<'a> {
        self.iter()
    }
}

impl<'a> IntoIterator for &'a Tags {
    type Item = &'a str;
    type IntoIter = TextIter<'a>;

    #[inline]
    fn into_iter(self) -> TextIter<'a> {
        self.iter()
    }
}

#[inline]
#[expect(clippy::cast_possible_truncation, reason = "a digit takes the lowest bits")]
fn push(buffer: &mut Vec<u8>, text: &[u8]) {
    let mut length = text.len();
    while usize::from(MORE_DIGITS) <= length {
        buffer.push(MORE_DIGITS | (length as u8 % MORE_DIGITS));
        length >>= DIGIT_BITS;
    }
    buffer.push(length as u8);
    buffer.extend_from_slice(text);
}

fn pack<'a>(texts: impl Iterator<Item = &'a String> + Clone) -> String {
    // Two digits are enough for the texts that the API allows.
    let mut buffer = Vec::with_capacity(texts.clone().map(|text| 2 + text.len()).sum());
    texts.for_each(|text| push(&mut buffer, text.as_bytes()));
    String::from_utf8(buffer).expect("the digits are ASCII")
}

impl From<&BTreeMap<String, String>> for Properties {
    fn from(map: &BTreeMap<String, String>) -> Self {
        Self(pack(map.iter().flat_map(|(key, value)| [key, value])))
    }
}

impl From<&BTreeSet<String>> for Tags {
    fn from(set: &BTreeSet<String>) -> Self {
        Self(pack(set.iter()))
    }
}

/// The last value of a key counts.
impl FromIterator<(String, String)> for Properties {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(pairs: I) -> Self {
        Self::from(&BTreeMap::from_iter(pairs))
    }
}

impl FromIterator<String> for Tags {
    fn from_iter<I: IntoIterator<Item = String>>(tags: I) -> Self {
        Self::from(&BTreeSet::from_iter(tags))
    }
}

impl<const N: usize> From<[(String, String); N]> for Properties {
    fn from(pairs: [(String, String); N]) -> Self {
        Self::from_iter(pairs)
    }
}

impl<const N: usize> From<[String; N]> for Tags {
    fn from(tags: [String; N]) -> Self {
        Self::from_iter(tags)
    }
}

impl Extend<(String, String)> for Properties {
    fn extend<I: IntoIterator<Item = (String, String)>>(&mut self, pairs: I) {
        *self = self.to_map().into_iter().chain(pairs).collect();
    }
}

impl Extend<String> for Tags {
    fn extend<I: IntoIterator<Item = String>>(&mut self, tags: I) {
        *self = self.to_set().into_iter().chain(tags).collect();
    }
}

impl fmt::Debug for Properties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl fmt::Debug for Tags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self).finish()
    }
}

impl Serialize for Properties {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.len()))?;
        self.iter().try_for_each(|(key, value)| map.serialize_entry(key, value))?;
        map.end()
    }
}

impl Serialize for Tags {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(Some(self.len()))?;
        self.iter().try_for_each(|tag| list.serialize_element(tag))?;
        list.end()
    }
}

/// Fills a buffer from input. Postcard encodes texts as it does bytes, so they are borrowed unchecked.
struct Packer<'de> {
    buffer: Vec<u8>,
    reserved_bytes: usize,
    last_key: Option<&'de [u8]>,
    is_ascending: bool,
}

impl<'de> Packer<'de> {
    fn new(texts: usize) -> Self {
        let reserved_bytes = texts.saturating_mul(TEXT_BYTES_GUESS).min(RESERVED_BYTES_MAX);
        let buffer = Vec::with_capacity(reserved_bytes);
        Self { buffer, reserved_bytes, last_key: None, is_ascending: true }
    }

    #[inline]
    fn push_key(&mut self, key: &'de [u8]) {
        self.is_ascending &= self.last_key.replace(key).is_none_or(|last| last < key);
        push(&mut self.buffer, key);
    }

    /// The buffer, and whether its keys ascend.
    fn finish<E: de::Error>(mut self) -> Result<(String, bool), E> {
        // A buffer that has grown may be half empty.
        self.buffer.shrink_to(self.reserved_bytes);
        Ok((String::from_utf8(self.buffer).map_err(E::custom)?, self.is_ascending))
    }
}

struct PropertiesVisitor;

impl<'de> Visitor<'de> for PropertiesVisitor {
    type Value = Properties;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map of texts")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Properties, A::Error> {
        let mut packer = Packer::new(map.size_hint().unwrap_or(0).saturating_mul(2));
        while let Some((key, value)) = map.next_entry::<&[u8], &[u8]>()? {
            packer.push_key(key);
            push(&mut packer.buffer, value);
        }
        let (buffer, is_ascending) = packer.finish::<A::Error>()?;
        let read = Properties(buffer);
        Ok(if is_ascending { read } else { Properties::from(&read.to_map()) })
    }
}

struct TagsVisitor;

impl<'de> Visitor<'de> for TagsVisitor {
    type Value = Tags;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of texts")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Tags, A::Error> {
        let mut packer = Packer::new(list.size_hint().unwrap_or(0));
        while let Some(tag) = list.next_element::<&[u8]>()? {
            packer.push_key(tag);
        }
        let (buffer, is_ascending) = packer.finish::<A::Error>()?;
        let read = Tags(buffer);
        Ok(if is_ascending { read } else { Tags::from(&read.to_set()) })
    }
}

impl<'de> Deserialize<'de> for Properties {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(PropertiesVisitor)
    }
}

impl<'de> Deserialize<'de> for Tags {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(TagsVisitor)
    }
}

#[cfg(test)]
mod tests;
