//! Judges whether the memory, disk space, open files, threads and shards of a node level off in a long run.
//!
//! Only a node that swarms spare is sampled: a restart would hide a leak.

use super::Invariant::ResourcesLevelOff;
use crate::checker::Findings;
use crate::events::Resources;

/// Caches and logs fill during the first part of a shorter run.
const DURATION_MIN_NS: u64 = 45 * 60 * 1_000_000_000;
/// How far the last third of a run may be above the middle third. A steady leak adds two thirds of
/// what it has taken until then.
const GROWTH_PERCENT_MAX: u64 = 20;

/// What is compared: its name, the unit that it is shown in, and how it is read from a sample.
type Measure = (&'static str, u64, fn(&Resources) -> u64);
const MEASURES: [Measure; 5] = [
    ("MiB of memory", 1 << 20, |sample| sample.memory_bytes),
    ("MiB of disk", 1 << 20, |sample| sample.disk_bytes),
    ("open files", 1, |sample| sample.open_files),
    ("threads", 1, |sample| sample.threads),
    ("shards", 1, |sample| sample.shards),
];
const MAP_CACHE: Measure = ("KiB of cached maps", 1 << 10, |sample| sample.map_cache_bytes);

/// Compares the medians of the middle and the last third of the samples, which are ordered by time.
pub(super) fn judge(samples: &[(u64, Resources)], findings: &mut Findings) {
    let (Some((first_ns, _)), Some((last_ns, last))) = (samples.first(), samples.last()) else {
        return;
    };
    let node = &last.node;
    // The cache has a limit of its own, so it is only reported: it explains a part of the memory.
    let (_, cache) = thirds(node, samples, MAP_CACHE);
    findings.notes.push(cache);
    if last_ns - first_ns < DURATION_MIN_NS {
        let minutes = DURATION_MIN_NS / 60_000_000_000;
        findings.notes.push(format!("{ResourcesLevelOff} needs a run of {minutes} minutes"));
        return;
    }
    judge_purges(node, samples, findings);
    for measure in MEASURES {
        let (medians, text) = thirds(node, samples, measure);
        let [.., middle, end] = medians[..] else { return };
        findings.check(ResourcesLevelOff, 1);
        if end * 100 <= middle * (100 + GROWTH_PERCENT_MAX) {
            findings.notes.push(text);
        } else {
            findings.violate(ResourcesLevelOff, || text, Vec::new);
        }
    }
}

/// Whether a node was sampled in a run that went on for long enough, even if its samples stopped early.
pub(super) fn is_testable(samples: &[(u64, Resources)], load_end_ns: u64) -> bool {
    const SAMPLING_NS: u64 = 60_000_000_000;
    samples.first().is_some_and(|(ns, _)| ns + DURATION_MIN_NS + SAMPLING_NS <= load_end_ns)
}

/// The node must complete a purge in the last third, or the run has not shown that purges go on.
fn judge_purges(node: &str, samples: &[(u64, Resources)], findings: &mut Findings) {
    let count = |part: &[(u64, Resources)]| {
        part.windows(2).filter(|pair| pair[0].1.purged_before_s < pair[1].1.purged_before_s).count()
    };
    let counts: Vec<usize> = samples.chunks(samples.len().div_ceil(3)).map(count).collect();
    let [first, middle, last] = counts[..] else { return };
    let text =
        format!("{node} completed {first}, {middle}, {last} purges in the thirds of the run");
    if last == 0 {
        findings.violate(ResourcesLevelOff, || text, Vec::new);
    } else {
        findings.notes.push(text);
    }
}

/// The median of a measure in each third of the samples, and a sentence that gives them.
fn thirds(node: &str, samples: &[(u64, Resources)], measure: Measure) -> (Vec<u64>, String) {
    let (name, unit, read) = measure;
    let parts = samples.chunks(samples.len().div_ceil(3));
    let medians: Vec<u64> = parts.map(|part| median(part, read)).collect();
    let shown: Vec<String> = medians.iter().map(|it| (it / unit).to_string()).collect();
    (medians, format!("{node} had {} {name} in the thirds of the run", shown.join(", ")))
}

fn median(samples: &[(u64, Resources)], read: fn(&Resources) -> u64) -> u64 {
    let mut values: Vec<u64> = samples.iter().map(|(_, sample)| read(sample)).collect();
    values.sort_unstable();
    values[values.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges a run with one sample a minute, whose map cache grows by 1 KiB a minute.
    fn findings(minutes: u64, at_minute: impl Fn(u64) -> [u64; 6]) -> Findings {
        let sample = |minute| {
            let [memory_bytes, disk_bytes, open_files, shards, threads, purged_before_s] =
                at_minute(minute);
            let (node, map_cache_bytes) = ("a1".to_owned(), minute << 10);
            let used = Resources {
                node,
                memory_bytes,
                disk_bytes,
                open_files,
                threads,
                map_cache_bytes,
                shards,
                purged_before_s,
            };
            (minute * 60_000_000_000, used)
        };
        let mut findings = Findings::default();
        judge(&(0..minutes).map(sample).collect::<Vec<_>>(), &mut findings);
        findings
    }

    /// The checks and the violations of such a run.
    fn judged(minutes: u64, at_minute: impl Fn(u64) -> [u64; 6]) -> (u64, u64) {
        let findings = findings(minutes, at_minute);
        let checked = findings.checked.get(&ResourcesLevelOff).copied().unwrap_or_default();
        (checked, findings.count(ResourcesLevelOff))
    }

    #[test]
    fn a_cache_that_fills_and_a_log_that_is_purged_pass() {
        let usage =
            |minute: u64| [100 + 10 * minute.min(25), 200 + 40 * (minute % 7), 50, 24, 9, minute];
        assert_eq!(judged(60, usage), (5, 0));
    }

    #[test]
    fn a_steady_leak_of_each_resource_is_found() {
        assert_eq!(judged(60, |minute| [100 + 2 * minute, 200, 50, 24, 9, minute]), (5, 1));
        assert_eq!(judged(60, |minute| [100, 200 + 4 * minute, 50, 24, 9, minute]), (5, 1));
        assert_eq!(judged(60, |minute| [100, 200, 50 + minute, 24, 9, minute]), (5, 1));
        assert_eq!(judged(60, |minute| [100, 200, 50, 24 + minute, 9, minute]), (5, 1));
        assert_eq!(judged(60, |minute| [100, 200, 50, 24, 9 + minute, minute]), (5, 1));
    }

    #[test]
    fn purges_are_counted_and_must_not_stop() {
        let steady = findings(150, |minute| [1, 1, 1, 1, 1, (minute + 5) / 10]);
        assert_eq!(steady.notes[1], "a1 completed 5, 5, 5 purges in the thirds of the run");
        assert_eq!(steady.count(ResourcesLevelOff), 0);
        assert_eq!(judged(150, |minute| [1, 1, 1, 1, 1, minute.min(70) / 10]), (5, 1));
        assert_eq!(judged(150, |_| [1, 1, 1, 1, 1, 0]), (5, 1), "it never purged");
    }

    #[test]
    fn the_map_cache_is_reported_also_in_a_short_run() {
        let expected = "a1 had 1, 4, 7 KiB of cached maps in the thirds of the run";
        assert_eq!(findings(9, |_| [1; 6]).notes[0], expected);
    }

    #[test]
    fn a_short_run_is_not_judged() {
        assert_eq!(judged(30, |minute| [minute; 6]), (0, 0));
    }
}
