use std::sync::atomic::{AtomicU64, Ordering};

use anchorhold_model::{ClassId, Key, NodeId, ShardDescriptor, Timestamp};

use super::*;

fn range(start: u128, end: u128) -> KeyRange {
    KeyRange { start: Key(start), end: Some(Key(end)) }
}

fn state(shard: u64, range: KeyRange, revision: u64) -> ShardState {
    let descriptor = ShardDescriptor::found(ShardId(shard), range, ClassId(1), &[NodeId(1)]);
    ShardState { revision, ..ShardState::new(descriptor) }
}

/// Appends one entry for each key, with a row of `bytes`.
fn write(history: &mut History, state: &mut ShardState, keys: &[u128], bytes: usize) {
    for key in keys {
        state.revision += 1;
        let change = RowChange {
            key: Key(*key),
            revision: state.revision,
            time: Timestamp(0),
            before: None,
            after: Some(vec![0; bytes].into()),
        };
        history.append(vec![change], state, Duration::from_secs(state.revision));
    }
}

/// The keys that changed, and the revision reached.
fn read(history: &History, range: KeyRange, after: u64) -> Result<(Vec<u128>, u64), Unread> {
    let slice = history.read(&range, 1, after)?;
    Ok((slice.changes.iter().map(|change| change.key.0).collect(), slice.revision))
}

#[test]
fn a_history_answers_only_between_its_beginning_and_its_end_in_its_incarnation() {
    let (all, mut state) = (range(0, 100), state(1, range(0, 100), 10));
    let mut history = History::new(&state);
    write(&mut history, &mut state, &[5, 60, 5], 1);
    assert_eq!(read(&history, all, 10), Ok((vec![5, 60, 5], 13)));
    assert_eq!(read(&history, range(0, 50), 11), Ok((vec![5], 13)));
    assert_eq!(read(&history, all, 13), Ok((vec![], 13)));
    assert_eq!(read(&history, all, 9), Err(Unread::Gone));
    assert_eq!(read(&history, all, 14), Err(Unread::Behind));
    assert_eq!(history.read(&all, 2, 10).unwrap_err(), Unread::Behind);
    assert_eq!(history.read(&all, 0, 10).unwrap_err(), Unread::Lost);
    history.drop_while(|_, applied| applied <= Duration::from_secs(12));
    assert_eq!(read(&history, all, 11), Err(Unread::Gone));
    assert_eq!(read(&history, all, 12), Ok((vec![5], 13)));
}

#[test]
fn a_long_history_is_read_in_slices_and_only_the_last_has_the_time() {
    let (all, mut state) = (range(0, 100), state(1, range(0, 100), 0));
    let mut history = History::new(&state);
    write(&mut history, &mut state, &[1, 2, 3], 200 << 10);
    assert_eq!(read(&history, all, 0), Ok((vec![1, 2], 2)));
    assert_eq!(read(&history, all, 2), Ok((vec![3], 3)));
    let has_time = |after| history.read(&all, 1, after).unwrap().shard_time.is_some();
    assert_eq!([has_time(0), has_time(2)], [false, true]);
}

#[test]
fn positions_from_before_a_split_and_a_merge_stay_valid() {
    let (left, right, all) = (range(0, 50), range(50, 100), range(0, 100));
    let mut whole = state(1, all, 0);
    let mut history = History::new(&whole);
    write(&mut history, &mut whole, &[5, 60], 1);
    let (mut parent, mut child) = (state(1, left, 2), state(2, right, 2));
    history.append(Vec::new(), &parent, Duration::ZERO);
    let mut other = history.split_off(&child);
    write(&mut history, &mut parent, &[6], 1);
    write(&mut other, &mut child, &[61, 62, 63, 64], 1);
    assert_eq!(read(&history, left, 0), Ok((vec![5, 6], 3)));
    assert_eq!(read(&other, right, 0), Ok((vec![60, 61, 62, 63, 64], 6)));
    // The right side forgets more than the left has ever had.
    other.drop_while(|_, applied| applied <= Duration::from_secs(5));
    let bytes = history.bytes() + other.bytes();
    history.append(Vec::new(), &state(1, all, 7), Duration::ZERO);
    history.absorb(other);
    assert_eq!(history.bytes(), bytes);
    assert_eq!(read(&history, left, 1), Ok((vec![6], 7)));
    assert_eq!(read(&history, right, 5), Ok((vec![64], 7)));
    assert_eq!(read(&history, right, 4), Err(Unread::Gone));
    assert_eq!(read(&history, all, 4), Err(Unread::Gone));
}

#[test]
fn many_merges_never_lower_a_floor() {
    let floor = |part: u64| part * 7 % 10;
    let mut history = History::new(&state(0, range(0, 1), floor(0)));
    for part in 1..200 {
        let key = u128::from(part);
        history.append(Vec::new(), &state(0, range(0, key + 1), 10 + part), Duration::ZERO);
        history.absorb(History::new(&state(part, range(key, key + 1), floor(part))));
    }
    for part in (0..200).filter(|part| 0 < floor(*part)) {
        let own = range(part.into(), u128::from(part) + 1);
        assert_eq!(read(&history, own, floor(part) - 1), Err(Unread::Gone));
        assert_eq!(read(&history, own, 9), Ok((vec![], 209)));
    }
}

struct TestClock(AtomicU64);

impl Clock for TestClock {
    fn wall(&self) -> Timestamp {
        Timestamp(0)
    }

    fn monotonic(&self) -> Duration {
        Duration::from_secs(self.0.load(Ordering::Relaxed))
    }
}

#[test]
fn the_largest_history_pays_for_the_byte_limit_and_every_one_ages() {
    let clock = Arc::new(TestClock(AtomicU64::new(0)));
    let limits =
        Limits { watch_history_bytes_max: 10_000, watch_history_s: 60, ..Limits::default() };
    let histories = Histories::new(&limits, Arc::clone(&clock) as Arc<dyn Clock>);
    for (shard, keys) in [(1, vec![1]), (2, vec![1; 20])] {
        let mut state = state(shard, range(0, 100), 0);
        let mut history = History::new(&state);
        write(&mut history, &mut state, &keys, 1_000);
        histories.inner.lock().put(ShardId(shard), history);
    }
    let changes = |shard, after| {
        histories.read(ShardId(shard), &range(0, 100), 1, after).map(|slice| slice.changes.len())
    };
    histories.inner.lock().evict(limits.watch_history_bytes_max);
    assert!(histories.inner.lock().bytes <= 10_000);
    assert_eq!([changes(1, 0), changes(2, 0), changes(2, 15)], [Ok(1), Err(Unread::Gone), Ok(5)]);
    clock.0.store(60 + 19, Ordering::Relaxed);
    histories.drop_old();
    assert_eq!([changes(1, 0), changes(1, 1), changes(2, 18)], [Err(Unread::Gone), Ok(0), Ok(2)]);
    // A replica that opens at another state than its history's has missed something.
    histories.open(|| Arc::new(state(2, range(0, 100), 30)));
    assert_eq!([changes(2, 20), changes(2, 30)], [Err(Unread::Gone), Ok(0)]);
    assert_eq!(histories.inner.lock().bytes, 0);
}
