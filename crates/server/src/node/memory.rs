//! How much memory this node has, and how much of it the state's cache gets.

use std::fs;
use std::path::Path;

use crate::config::DiskConfig;

/// The cache takes up to three times its size, and a compaction of the state has a second one.
const MEMORY_BYTES_PER_CACHE_BYTE: u64 = 32;
const CACHE_BYTES_MIN: u64 = 64 << 20;
/// Several nodes may share a large machine, and nothing larger was measured.
const CACHE_BYTES_MAX: u64 = 512 << 20;

impl DiskConfig {
    /// The size of the state's cache: its setting, or else a share of the memory.
    pub fn state_cache_bytes(&self) -> u64 {
        state_cache_bytes(self, Path::new("/"))
    }
}

/// `/proc` and `/sys` are below `root`. A system without them gets the smallest cache.
fn state_cache_bytes(disk: &DiskConfig, root: &Path) -> u64 {
    if let Some(bytes) = disk.state_cache_bytes_max {
        return bytes;
    }
    let memory = cgroup_limits(root).into_iter().chain(machine_bytes(root)).min().unwrap_or(0);
    (memory / MEMORY_BYTES_PER_CACHE_BYTE).clamp(CACHE_BYTES_MIN, CACHE_BYTES_MAX)
}

fn machine_bytes(root: &Path) -> Option<u64> {
    let text = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.trim_end_matches("kB").trim().parse::<u64>().ok()?.checked_mul(1_024)
}

/// The memory limits of this process's cgroup and of those above it, in both versions of cgroups. A container
/// may have its own cgroup mounted as the top one, which then is the only one that exists.
fn cgroup_limits(root: &Path) -> Vec<u64> {
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let mut limits = Vec::new();
    for line in groups.lines() {
        let [_, controllers, group] = Vec::from_iter(line.splitn(3, ':'))[..] else { continue };
        let (mount, names): (&str, &[&str]) = if controllers.is_empty() {
            ("sys/fs/cgroup", &["memory.max", "memory.high"])
        } else if controllers.split(',').any(|it| it == "memory") {
            ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
        } else {
            continue;
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let read = |name| fs::read_to_string(root.join(mount).join(group).join(name)).ok();
            // A cgroup without a limit says "max".
            limits.extend(names.iter().filter_map(|name| read(name)?.trim().parse::<u64>().ok()));
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: (&str, &str) = ("proc/meminfo", "MemTotal:       67108864 kB\nMemFree: 1 kB\n");

    fn cache_mib(setting: Option<u64>, files: &[(&str, &str)]) -> u64 {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let disk = DiskConfig { state_cache_bytes_max: setting, ..DiskConfig::default() };
        state_cache_bytes(&disk, root.path()) >> 20
    }

    #[test]
    fn the_cache_follows_the_machine_unless_it_is_set() {
        assert_eq!(cache_mib(None, &[]), 64);
        assert_eq!(cache_mib(None, &[("proc/meminfo", "MemTotal: 524288 kB\n")]), 64);
        assert_eq!(cache_mib(None, &[("proc/meminfo", "MemTotal: 4194304 kB\n")]), 128);
        assert_eq!(cache_mib(None, &[MACHINE]), 512);
        assert_eq!([8, 4_096].map(|mib| cache_mib(Some(mib << 20), &[MACHINE])), [8, 4_096]);
    }

    #[test]
    fn the_lowest_limit_of_a_cgroup_or_its_parents_counts() {
        let service = [
            MACHINE,
            ("proc/self/cgroup", "0::/system.slice/anchorhold.service\n"),
            ("sys/fs/cgroup/system.slice/anchorhold.service/memory.max", "max\n"),
            ("sys/fs/cgroup/system.slice/anchorhold.service/memory.high", "6442450944\n"),
            ("sys/fs/cgroup/system.slice/memory.max", "4294967296\n"),
        ];
        assert_eq!([cache_mib(None, &service[..4]), cache_mib(None, &service)], [192, 128]);
    }

    #[test]
    fn a_container_s_limit_counts_in_both_versions_of_cgroups() {
        let limited =
            |groups, file| [MACHINE, ("proc/self/cgroup", groups), (file, "4294967296\n")];
        assert_eq!(cache_mib(None, &limited("0::/\n", "sys/fs/cgroup/memory.max")), 128);
        let groups = "5:cpu,cpuacct:/docker/1f\n4:memory:/docker/1f\n0::/\n";
        assert_eq!(
            cache_mib(None, &limited(groups, "sys/fs/cgroup/memory/memory.limit_in_bytes")),
            128
        );
    }
}
