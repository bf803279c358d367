//! Text forms of values: UUIDs, hexadecimal, checksums, counts.

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use uuid::Uuid;
use uuid::fmt::Hyphenated;

/// The 64-bit FNV-1a hash. Finds every change of one byte, and others but for one in 2^64; no
/// protection against someone who means harm, which tokens do not need: they grant nothing.
///
/// Source: Fowler, Noll, Vo, draft-eastlake-fnv-17, 2019.
pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// Lower-case hexadecimal.
pub fn to_hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(bytes)
}

/// Reads lower-case hexadecimal; `None` if it is anything else.
pub(crate) fn from_hex(text: &str) -> Option<Vec<u8>> {
    HEXLOWER.decode(text.as_bytes()).ok()
}

/// A hyphenated UUID in lower case.
pub fn uuid_text(number: u128) -> String {
    String::from(&*Uuid::from_u128(number).hyphenated().encode_lower(&mut Uuid::encode_buffer()))
}

/// Reads a hyphenated UUID of any version, in either case; `None` if it is anything else.
pub fn uuid_number(text: &str) -> Option<u128> {
    // The parser also takes other spellings, which have other lengths.
    let uuid = Uuid::try_parse(text).ok().filter(|_| text.len() == Hyphenated::LENGTH)?;
    Some(uuid.as_u128())
}

/// Reads `N` bytes from hexadecimal digits in either case; `None` if it is anything else.
pub fn array_from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()?.try_into().ok()
}

/// A number with commas between thousands.
pub fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if 0 < index && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A number with its noun: `1 anchor`, `1,024 anchors`, `2 entries`.
pub fn counted(number: u64, noun: &str) -> String {
    match (number, noun.strip_suffix("ry")) {
        (1, _) => format!("1 {noun}"),
        (_, Some(stem)) => format!("{} {stem}ries", thousands(number)),
        (_, None) => format!("{} {noun}s", thousands(number)),
    }
}

/// `seatCount` as `seat_count`, as protobuf's JSON mapping reads the paths of a mask.
pub fn snake_case(text: &str) -> String {
    let mut snake = String::with_capacity(text.len());
    for letter in text.chars() {
        snake.extend(letter.is_ascii_uppercase().then_some('_'));
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_uuid_comes_back_from_its_text(number: u128) {
            let text = uuid_text(number);
            prop_assert_eq!(uuid_number(&text), Some(number));
            prop_assert_eq!(uuid_number(&text.to_uppercase()), Some(number));
        }

        #[test]
        fn bytes_come_back_from_their_hexadecimal(bytes: Vec<u8>) {
            prop_assert_eq!(from_hex(&to_hex(&bytes)), Some(bytes));
        }

        #[test]
        fn any_text_is_read_without_a_panic(text: String) {
            let _ = uuid_number(&text);
            let _ = from_hex(&text);
        }
    }

    #[test]
    fn a_uuid_has_one_spelling_in_either_case() {
        let (number, text) =
            (0x0123_4567_89ab_cdef_0011_2233_4455_66ff, "01234567-89ab-cdef-0011-2233445566ff");
        assert_eq!(uuid_text(number), text);
        let others = [
            text.replace('-', ""),
            format!("{{{text}}}"),
            format!("urn:uuid:{text}"),
            format!("{text} "),
            text.replace("7-8", "-78"),
            text.replace("01234", "+1234"),
            text.replace("ff", "é"),
        ];
        for other in others {
            assert_eq!(uuid_number(&other), None, "{other}");
        }
    }

    #[test]
    fn only_an_array_is_read_from_upper_case_hexadecimal() {
        assert_eq!(to_hex(&[0x0a, 0xff]), "0aff");
        assert_eq!((from_hex("0aFF"), array_from_hex("0aFF")), (None, Some([0x0a, 0xff])));
        for text in ["0af", "0x0a", "0a f", "+aff", "0aff\n"] {
            assert_eq!((from_hex(text), array_from_hex::<2>(text)), (None, None), "{text}");
        }
    }

    #[test]
    fn numbers_are_grouped() {
        let cases = [(0, "0"), (999, "999"), (1_000, "1,000"), (12_345_678, "12,345,678")];
        for (number, expected) in cases {
            assert_eq!(thousands(number), expected);
        }
        let nouns = [counted(1, "entry"), counted(0, "entry"), counted(1_000, "key")];
        assert_eq!(nouns, ["1 entry", "0 entries", "1,000 keys"]);
    }

    #[test]
    fn fnv_agrees_with_the_published_vectors() {
        assert_eq!(fnv1a(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(fnv1a(b"foobar"), 0x8594_4171_f739_67e8);
    }
}
