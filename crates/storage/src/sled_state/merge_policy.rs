//! Decides which runs are merged next: size-tiered, with a bound on garbage.

use super::Sizes;

/// How many of the newest runs to merge into one, if any.
///
/// * `run_bytes`: the size of each run, newest first.
/// * `idle`: how many of the newest runs are in no merge. Only these are chosen.
/// * `live_bytes`: what all runs would take without tombstones and replaced rows.
///
/// All runs are merged when a third of their bytes is garbage. Otherwise a run is merged with all
/// newer ones when together they are `fanout` times its size. So the number of runs, and of the
/// merges that a row goes through, grows with the logarithm of the state's size.
pub(super) fn plan(
    run_bytes: &[u64],
    idle: usize,
    live_bytes: u64,
    sizes: &Sizes,
) -> Option<usize> {
    let garbage_bytes = run_bytes.iter().sum::<u64>().saturating_sub(live_bytes);
    if idle == run_bytes.len() && 2 <= idle && live_bytes / 2 + sizes.run_bytes_min < garbage_bytes
    {
        return Some(idle);
    }
    let (mut total, mut count) = (0, None);
    for (index, bytes) in run_bytes[..idle].iter().enumerate() {
        let bytes = sizes.run_bytes_min.max(*bytes);
        total += bytes;
        if sizes.fanout * bytes <= total {
            count = Some(index + 1);
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZES: Sizes = Sizes { fanout: 4, run_bytes_min: 10, ..Sizes::DEFAULT };

    #[test]
    fn runs_of_one_size_are_merged_and_larger_or_busy_ones_left_alone() {
        let plan = |runs: &[u64], idle| plan(runs, idle, runs.iter().sum(), &SIZES);
        assert_eq!(plan(&[], 0), None);
        assert_eq!(plan(&[100, 100, 100, 900], 4), None);
        assert_eq!(plan(&[100, 100, 100, 100, 900], 5), Some(4));
        assert_eq!(plan(&[100, 100, 100, 100, 900], 3), None);
        assert_eq!(plan(&[1, 2, 4, 8, 900], 5), Some(4), "small runs count as equal");
    }

    #[test]
    fn garbage_merges_all_runs() {
        assert_eq!(plan(&[400, 1_000], 2, 1_000, &SIZES), None);
        assert_eq!(plan(&[600, 1_000], 2, 1_000, &SIZES), Some(2));
        assert_eq!(plan(&[20, 1_000], 2, 0, &SIZES), Some(2), "few tombstones hide large rows");
        assert_eq!(plan(&[600, 1_000], 1, 1_000, &SIZES), None);
    }

    #[test]
    fn ten_thousand_flushes_leave_few_runs_and_rewrite_a_row_a_few_times() {
        let (mut runs, mut rewritten) = (Vec::new(), 0);
        for flushes in 1..=10_000 {
            runs.insert(0, 100);
            while let Some(count) = plan(&runs, runs.len(), flushes * 100, &SIZES) {
                let merged: u64 = runs.drain(..count).sum();
                rewritten += merged;
                runs.insert(0, merged);
            }
            assert!(runs.len() <= 3 * 7, "{runs:?}");
        }
        assert!(rewritten <= 7 * 10_000 * 100, "{rewritten}");
    }
}
