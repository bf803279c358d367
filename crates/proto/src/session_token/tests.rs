use proptest::prelude::*;

use super::*;

fn range(start: u128, end: u128) -> KeyRange {
    KeyRange { start: Key(start), end: (end != u128::MAX).then_some(Key(end)) }
}

fn version(incarnation: u32, revision: u64) -> Version {
    Version { incarnation, revision }
}

fn revision(revision: u64) -> Demand {
    Demand::Reached { revision, shard_time: Timestamp(0) }
}

/// What was noted, without any cleverness.
fn naive_demand(notes: &[(KeyRange, Moment)], asked: &KeyRange, incarnation: u32) -> Demand {
    // Where notes overlap, an older incarnation is superseded key by key, so brute force asks
    // each key of the small domain.
    let (mut revision, mut shard_time, mut is_earlier) = (0, Timestamp(0), false);
    if asked.is_empty() {
        return Demand::Reached { revision, shard_time };
    }
    let last = asked.end.map_or(DOMAIN, |end| end.0 - 1).min(DOMAIN);
    for key in asked.start.0..=last {
        let at_key = notes.iter().filter(|(range, _)| range.contains(Key(key)));
        let at_key: Vec<_> = at_key.map(|(_, moment)| *moment).collect();
        let newest = at_key.iter().map(|moment| moment.version.incarnation).max();
        let Some(newest) = newest else { continue };
        if incarnation < newest {
            return Demand::LaterIncarnation;
        }
        if newest < incarnation {
            is_earlier = true;
            continue;
        }
        for moment in at_key.iter().filter(|moment| moment.version.incarnation == newest) {
            let seen = (moment.version.revision, moment.shard_time);
            (revision, shard_time) = (revision, shard_time).max(seen);
        }
    }
    if is_earlier { Demand::EarlierIncarnation } else { Demand::Reached { revision, shard_time } }
}

const DOMAIN: u128 = 40;

fn any_range() -> impl Strategy<Value = KeyRange> {
    (0..DOMAIN, 0..DOMAIN, any::<bool>()).prop_map(|(a, b, is_endless)| KeyRange {
        start: Key(a.min(b)),
        end: (!is_endless).then_some(Key(a.max(b))),
    })
}

fn any_note() -> impl Strategy<Value = (KeyRange, Moment)> {
    (any_range(), 0_u32..3, 0_u64..5, 0_u64..3).prop_map(|(range, incarnation, revision, time)| {
        let version = Version { incarnation, revision };
        (range, Moment { version, shard_time: Timestamp(time) })
    })
}

fn token_of(notes: &[(KeyRange, impl Into<Moment> + Copy)]) -> SessionToken {
    let mut token = SessionToken::default();
    for (range, moment) in notes {
        token.note(range, *moment);
    }
    token
}

proptest! {
    #[test]
    fn a_token_demands_what_brute_force_demands(
        notes in prop::collection::vec(any_note(), 0..12), asked in any_range(), incarnation in 0_u32..3,
    ) {
        let token = token_of(&notes);
        prop_assert_eq!(token.demand(&asked, incarnation), naive_demand(&notes, &asked, incarnation));
    }

    #[test]
    fn the_order_of_notes_does_not_matter(notes in prop::collection::vec(any_note(), 0..12)) {
        let reversed: Vec<_> = notes.iter().rev().copied().collect();
        prop_assert_eq!(token_of(&notes), token_of(&reversed));
    }

    #[test]
    fn a_token_comes_back_from_its_bytes(notes in prop::collection::vec(any_note(), 0..12)) {
        let token = token_of(&notes);
        prop_assert_eq!(SessionToken::decode(&token.encode().unwrap()).unwrap(), token);
    }

    #[test]
    fn tokens_put_one_after_the_other_demand_both(
        a in prop::collection::vec(any_note(), 0..6), b in prop::collection::vec(any_note(), 0..6),
    ) {
        let bytes = [token_of(&a).encode().unwrap(), token_of(&b).encode().unwrap()].concat();
        let both: Vec<_> = a.iter().chain(&b).copied().collect();
        prop_assert_eq!(SessionToken::decode(&bytes).unwrap(), token_of(&both));
    }

    #[test]
    fn a_token_with_one_changed_byte_is_refused(
        notes in prop::collection::vec(any_note(), 1..6), position: prop::sample::Index, mask in 1_u8..,
    ) {
        let token = token_of(&notes);
        prop_assume!(!token.is_empty());
        let mut bytes = token.encode().unwrap().to_vec();
        let position = position.index(bytes.len());
        bytes[position] ^= mask;
        let error = SessionToken::decode(&bytes).unwrap_err();
        prop_assert_eq!(error.reason, Reason::SessionTokenInvalid);
    }

    #[test]
    fn any_bytes_are_read_without_a_panic(bytes: Vec<u8>) {
        let _ = SessionToken::decode(&bytes);
    }

    #[test]
    fn any_body_with_a_right_checksum_is_read_without_a_panic(body in prop::collection::vec(any::<u8>(), 0..100)) {
        let mut bytes = BytesMut::new();
        bytes.put_u8(FORMAT);
        put_varint(&mut bytes, body.len() as u64);
        bytes.put_slice(&body);
        let checksum = text::fnv1a(&bytes);
        bytes.put_u64(checksum);
        let _ = SessionToken::decode(&bytes);
    }
}

#[test]
fn a_token_outlives_a_split_of_its_shard() {
    let token = token_of(&[(range(0, 100), version(0, 7))]);
    assert_eq!(token.demand(&range(0, 50), 0), revision(7));
    assert_eq!(token.demand(&range(50, 100), 0), revision(7));
    assert_eq!(token.demand(&range(100, u128::MAX), 0), revision(0));
}

/// An anchor that has expired changes nothing but the time that it is judged by.
#[test]
fn time_that_passes_without_a_change_is_demanded_too() {
    let at = |time| Moment { version: version(0, 7), shard_time: Timestamp(time) };
    let token = token_of(&[(range(0, 100), at(20)), (range(0, 100), at(30))]);
    let expected = Demand::Reached { revision: 7, shard_time: Timestamp(30) };
    assert_eq!(token.demand(&range(0, 50), 0), expected);
    assert_eq!(SessionToken::decode(&token.encode().unwrap()).unwrap(), token);
}

/// The new shards go on with the old one's revisions, but not with its time.
#[test]
fn a_session_goes_on_after_its_account_is_laid_out_anew() {
    let at = |revision, time| Moment { version: version(0, revision), shard_time: Timestamp(time) };
    let token = token_of(&[(range(0, 100), at(7, 900)), (range(0, 50), at(8, 20))]);
    let expected = Demand::Reached { revision: 8, shard_time: Timestamp(20) };
    assert_eq!(token.demand(&range(0, 50), 0), expected);
    assert_eq!(token.demand(&range(0, 100), 0), expected);
}

#[test]
fn a_re_founded_shard_is_told_from_one_that_lags() {
    let token = token_of(&[(range(0, 100), version(1, 7))]);
    assert_eq!(token.demand(&range(0, 100), 0), Demand::LaterIncarnation);
    assert_eq!(token.demand(&range(0, 100), 1), revision(7));
    assert_eq!(token.demand(&range(0, 100), 2), Demand::EarlierIncarnation);
}

#[test]
fn the_largest_token_is_taken_and_a_larger_one_is_not_made() {
    let mut token = SessionToken::default();
    for number in 0..SESSION_ENTRIES_MAX as u64 {
        let start = u128::from(number) << 8 | 1;
        let version = version(u32::MAX, u64::MAX - number);
        token.note(&range(start, start + 2), Moment { version, shard_time: Timestamp(u64::MAX) });
    }
    let bytes = token.encode().unwrap();
    assert!(bytes.len() <= SESSION_TOKEN_BYTES_MAX, "{}", bytes.len());
    assert_eq!(SessionToken::decode(&bytes).unwrap(), token);
    token.note(&range(u128::MAX - 9, u128::MAX - 5), version(0, 1));
    assert_eq!(token.encode(), None);
}

#[test]
fn a_token_of_one_shard_is_small() {
    let account = 9_u128 << 96;
    let (version, shard_time) = (version(0, 1_000_000), Timestamp(1_800_000_000_000));
    let range = range(account, account + (1 << 96));
    let token = token_of(&[(range, Moment { version, shard_time })]);
    assert!(token.encode().unwrap().len() <= 32, "{}", token.encode().unwrap().len());
}

#[test]
fn more_entries_than_two_tokens_have_are_not_laid_over_each_other() {
    let read = |entries: usize| {
        let all_keys = [ENDLESS, 0, 0, 0, 0];
        let mut bytes = BytesMut::new();
        bytes.put_u8(FORMAT);
        put_varint(&mut bytes, (entries * all_keys.len()) as u64);
        bytes.put_slice(&all_keys.repeat(entries));
        let checksum = text::fnv1a(&bytes);
        bytes.put_u64(checksum);
        SessionToken::decode(&bytes)
    };
    assert!(read(ENTRIES_READ_MAX).is_ok());
    assert_eq!(read(ENTRIES_READ_MAX + 1).unwrap_err().reason, Reason::SessionTokenInvalid);
}

#[test]
fn a_request_whose_tokens_saw_a_key_in_two_incarnations_is_told_that_the_session_is_lost() {
    let part = |(start, end, incarnation): (u128, u128, u32)| {
        let mut token = SessionToken::default();
        token.note(&range(start, end), version(incarnation, 7));
        token.encode().unwrap()
    };
    for (name, parts, is_lost) in [
        ("split", &[(1, 9, 0), (5, 9, 1)][..], true),
        ("split before", &[(1, 9, 0), (1, 5, 0), (5, 9, 1)], true),
        ("merge", &[(5, 9, 0), (1, 9, 1)], true),
        ("late reply", &[(1, 9, 1), (1, 9, 0)], true),
        ("split alone", &[(1, 9, 0), (5, 9, 0)], false),
        ("other keys", &[(1, 9, 0), (9, 20, 1)], false),
    ] {
        let bytes: Vec<u8> = parts.iter().copied().flat_map(part).collect();
        let reason = SessionToken::decode_demand(&bytes).err().map(|error| error.reason);
        assert_eq!(reason, is_lost.then_some(Reason::SessionLost), "{name}");
    }
}
