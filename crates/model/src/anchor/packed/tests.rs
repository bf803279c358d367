use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::testing;

/// Often equal to another one, and sometimes at a length that takes one more digit.
fn any_text() -> impl Strategy<Value = String> {
    let lengths = prop::sample::select(vec![63, 64, 127, 128, 4_095, 4_096]);
    prop_oneof![4 => "[abä]{0,2}", 2 => ".{0,9}", 1 => lengths.prop_map(|it| "x".repeat(it))]
}

/// Often the halves of `ä`, which are valid only within one text.
fn any_bytes() -> impl Strategy<Value = Vec<u8>> {
    vec(prop::sample::select(vec![b'a', b'a', b'b', b'b', 0, 1, 0xc3, 0xa4]), 0..3)
}

fn encoded(value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, Vec::new()).unwrap()
}

/// Both types take the bytes that a map and a set take, and give the same contents.
#[track_caller]
fn check_decoding(bytes: &[u8]) {
    let map = postcard::take_from_bytes::<BTreeMap<String, String>>(bytes).ok();
    let expected = map.map(|(map, rest)| (Properties::from(&map), rest));
    assert_eq!(postcard::take_from_bytes::<Properties>(bytes).ok(), expected);
    let set = postcard::take_from_bytes::<BTreeSet<String>>(bytes).ok();
    let expected = set.map(|(set, rest)| (Tags::from(&set), rest));
    assert_eq!(postcard::take_from_bytes::<Tags>(bytes).ok(), expected);
}

proptest! {
    #![proptest_config(testing::cases(300))]

    #[test]
    fn properties_have_the_contents_and_the_bytes_of_a_map(
        pairs in vec((any_text(), any_text()), 0..6), key in any_text(),
    ) {
        let mut map = BTreeMap::new();
        map.extend(pairs.clone());
        let mut properties = Properties::from_iter(pairs);
        prop_assert_eq!(encoded(&properties), encoded(&map));
        prop_assert_eq!(format!("{properties:?}"), format!("{map:?}"));
        prop_assert_eq!((properties.len(), properties.is_empty()), (map.len(), map.is_empty()));
        prop_assert_eq!(properties.get(&key), map.get(&key).map(String::as_str));
        properties.insert(key.clone(), "new".to_owned());
        map.insert(key, "new".to_owned());
        prop_assert_eq!(properties.to_map(), map);
    }

    #[test]
    fn tags_have_the_contents_and_the_bytes_of_a_set(
        texts in vec(any_text(), 0..6), tag in any_text(),
    ) {
        let (set, tags) = (BTreeSet::from_iter(texts.clone()), Tags::from_iter(texts));
        prop_assert_eq!(encoded(&tags), encoded(&set));
        prop_assert_eq!(format!("{tags:?}"), format!("{set:?}"));
        prop_assert_eq!((tags.len(), tags.is_empty()), (set.len(), set.is_empty()));
        prop_assert_eq!(tags.contains(&tag), set.contains(&tag));
        prop_assert_eq!(tags.to_set(), set);
    }

    #[test]
    fn unsorted_repeated_and_cut_texts_decode_as_in_a_map_and_a_set(
        pairs in vec((any_text(), any_text()), 0..6), cut in any::<prop::sample::Index>(),
    ) {
        let bytes = encoded(&pairs);
        check_decoding(&bytes);
        check_decoding(&bytes[..cut.index(bytes.len())]);
    }

    #[test]
    fn damaged_bytes_decode_as_in_a_map_and_a_set(
        pairs in vec((any_bytes(), any_bytes()), 0..3), noise in any::<Vec<u8>>(),
    ) {
        check_decoding(&encoded(&pairs));
        check_decoding(&noise);
    }
}

#[test]
fn a_character_that_is_split_between_two_texts_is_refused() {
    assert!(postcard::from_bytes::<Properties>(b"\x01\x01\xc3\x01\xa4").is_err());
    assert!(postcard::from_bytes::<Tags>(b"\x02\x01\xc3\x01\xa4").is_err());
}

#[test]
fn a_huge_count_is_an_error_and_a_long_value_leaves_no_spare_room() {
    assert!(postcard::from_bytes::<Properties>(&encoded(&usize::MAX)).is_err());
    assert!(postcard::from_bytes::<Tags>(&encoded(&usize::MAX)).is_err());
    let long = vec![("a", "x".repeat(4_000)), ("b", String::new())];
    let Properties(buffer) = postcard::from_bytes(&encoded(&long)).unwrap();
    assert_eq!(buffer.capacity(), buffer.len());
}
