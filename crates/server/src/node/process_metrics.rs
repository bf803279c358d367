//! The standard `process_*` metrics, from `/proc`. Without it only the limit of open files is set.

use std::fs;

use metrics::gauge;
use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Resource, getrlimit};

use crate::telemetry::name;

/// Sets the metrics.
#[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
pub(super) fn publish() {
    let files_max = getrlimit(Resource::Nofile).current;
    gauge!(name::PROCESS_MAX_FDS).set(files_max.map_or(f64::INFINITY, |files| files as f64));
    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        // One of them is the listing's own.
        gauge!(name::PROCESS_OPEN_FDS).set(open.count().saturating_sub(1) as f64);
    }
    let stat = fs::read_to_string("/proc/self/stat").ok();
    let Some(stat) = stat.as_deref().and_then(Stat::parse) else { return };
    let ticks_per_second = clock_ticks_per_second() as f64;
    gauge!(name::PROCESS_CPU).set(stat.cpu_ticks / ticks_per_second);
    gauge!(name::PROCESS_THREADS).set(stat.threads);
    gauge!(name::PROCESS_VIRTUAL).set(stat.virtual_bytes);
    gauge!(name::PROCESS_RESIDENT).set(stat.resident_pages * page_size() as f64);
    if let Some(boot) = boot_time() {
        gauge!(name::PROCESS_START).set(boot + stat.start_ticks / ticks_per_second);
    }
}

/// When the machine booted, in seconds since the Unix epoch.
fn boot_time() -> Option<f64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    stat.lines().find_map(|line| line.strip_prefix("btime ")?.trim().parse().ok())
}

/// Fields of `/proc/self/stat`.
#[derive(Debug, PartialEq)]
struct Stat {
    cpu_ticks: f64,
    threads: f64,
    start_ticks: f64,
    virtual_bytes: f64,
    resident_pages: f64,
}

impl Stat {
    fn parse(text: &str) -> Option<Self> {
        // Field 2 is the command's name in parentheses, which may hold any character.
        let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
        // Numbered from 1, as in proc(5).
        let field = |number: usize| fields.get(number - 3)?.parse::<f64>().ok();
        Some(Self {
            cpu_ticks: field(14)? + field(15)?,
            threads: field(20)?,
            start_ticks: field(22)?,
            virtual_bytes: field(23)?,
            resident_pages: field(24)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_counted_from_the_end_of_the_name() {
        let line = "7 (a) b) S 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25";
        let expected = Stat {
            cpu_ticks: 29.0,
            threads: 20.0,
            start_ticks: 22.0,
            virtual_bytes: 23.0,
            resident_pages: 24.0,
        };
        assert_eq!(Stat::parse(line), Some(expected));
        assert_eq!(Stat::parse("7 (a) S 4"), None);
    }
}
