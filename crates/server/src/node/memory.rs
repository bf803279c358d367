//! How much memory this node has, and how much of it the state's cache gets.

use std::fs;
use std::path::{Path, PathBuf};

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

/// The memory limits of this process's cgroup and of those above it, in both versions of cgroups. Only
/// version 1 tells of limits above the top of the mount.
fn cgroup_limits(root: &Path) -> Vec<u64> {
    let read = |path: &Path| fs::read_to_string(root.join(path)).unwrap_or_default();
    let mounts = read("proc/self/mountinfo".as_ref());
    let mut limits = Vec::new();
    for line in read("proc/self/cgroup".as_ref()).lines() {
        let [_, controllers, group] = Vec::from_iter(line.splitn(3, ':'))[..] else { continue };
        let is_v2 = controllers.is_empty();
        if !is_v2 && !has_memory(controllers) {
            continue;
        }
        let (mount, group) = mount_of(&mounts, is_v2, Path::new(group));
        for group in group.ancestors() {
            let read = |name| read(&mount.join(group).join(name));
            let texts = ["memory.max", "memory.high", "memory.limit_in_bytes"].map(read);
            let stat = read("memory.stat");
            let above = stat.lines().find_map(|it| it.strip_prefix("hierarchical_memory_limit "));
            // A cgroup without a limit says "max".
            let texts = texts.iter().map(String::as_str).chain(above);
            limits.extend(texts.filter_map(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits
}

fn has_memory(controllers: &str) -> bool {
    controllers.split(',').any(|it| it == "memory")
}

/// Where a cgroup's hierarchy is mounted, and the cgroup's path below that. A container may have its own
/// cgroup mounted as the top one. Both paths are relative.
fn mount_of<'a>(mountinfo: &str, is_v2: bool, group: &'a Path) -> (PathBuf, &'a Path) {
    // The last mount hides the earlier ones at its place.
    let found = mountinfo.lines().rev().find_map(|line| {
        let (mount, system) = line.split_once(" - ")?;
        let [_, _, _, top, place, ..] = Vec::from_iter(mount.split(' '))[..] else { return None };
        let [kind, _, options] = Vec::from_iter(system.split(' '))[..] else { return None };
        let is_it = if is_v2 { kind == "cgroup2" } else { kind == "cgroup" && has_memory(options) };
        // The names of systemd's units often have backslashes.
        let unescaped = |path: &str| path.replace(r"\040", " ").replace(r"\134", r"\");
        let below = group.strip_prefix(unescaped(top)).ok().filter(|_| is_it)?;
        Some((PathBuf::from(unescaped(place.trim_start_matches('/'))), below))
    });
    let usual = if is_v2 { "sys/fs/cgroup" } else { "sys/fs/cgroup/memory" };
    found.unwrap_or_else(|| (usual.into(), group.strip_prefix("/").unwrap_or(group)))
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

    #[test]
    fn a_limit_above_a_container_counts_under_version_1() {
        let task = [
            MACHINE,
            ("proc/self/cgroup", "4:memory:/tasks/one/node\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("sys/fs/cgroup/memory/memory.stat", "rss 1\nhierarchical_memory_limit 4294967296\n"),
        ];
        assert_eq!([cache_mib(None, &task[..3]), cache_mib(None, &task)], [512, 128]);
    }

    #[test]
    fn a_service_s_cgroup_is_found_below_its_container_s_mount() {
        for (hierarchy, system, file) in [
            ("4:cpu,memory", "cgroup cgroup rw,cpu,memory", "memory.limit_in_bytes"),
            ("0:", "cgroup2 cgroup2 rw", "memory.max"),
        ] {
            let groups = format!("{hierarchy}:/lxc/a\\x2db/node.service\n");
            let mounts = format!(
                "40 30 0:35 /lxc/a\\134x2db /my\\040groups ro shared:1 - {system}\n\
                 41 30 0:36 / /other ro - cgroup cgroup rw,pids\n"
            );
            let files = [
                MACHINE,
                ("proc/self/cgroup", &groups),
                ("proc/self/mountinfo", &mounts),
                (&format!("my groups/node.service/{file}"), "4294967296\n"),
            ];
            assert_eq!(cache_mib(None, &files), 128, "{system}");
        }
    }
}
