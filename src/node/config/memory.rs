//! The memory directives, and the limit that the machine or its cgroups (v1 or v2) put on the process.

use super::value::Value;
use super::{Config, key};
use coreslot_base::pages;
use coreslot_contract::settings::DefragSettings;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The highest safe `maxmemory`, as a percentage of the cgroup limit. The remainder is needed for fragmentation and buffers.
const SAFE_PERCENT: u64 = 80;

/// Used in place of the contents of /proc/self/cgroup if that file is unreadable. It lists the v2 and v1 root cgroups, because
/// inside a container the root shows the container's own limit.
const ROOT_CGROUPS: &str = "0::/\n1:memory:/";

pub(crate) const MOUNT: &str = "/sys/fs/cgroup";

/// Returns the machine's RAM in bytes, or 0 if it is unknown.
pub fn physical_memory() -> u64 {
    static BYTES: LazyLock<u64> = LazyLock::new(|| {
        // Prefer /proc/meminfo to `total_ram`, because LXC reports the container's limit in that file.
        let kib = read(Path::new("/proc/meminfo")).split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok());
        kib.map(|kib| kib * 1024).or_else(pages::total_ram).unwrap_or(0)
    });
    *BYTES
}

/// Returns the cgroup memory limit at startup, if it is below the machine's RAM.
pub fn cgroup_limit() -> Option<u64> {
    static LIMIT: LazyLock<Option<u64>> = LazyLock::new(|| lowest_limit(&memberships(), Path::new(MOUNT)));
    // Cgroup v1 reports "no limit" as almost 2^63, so a ceiling is needed even if the size of RAM is unknown.
    let ceiling = if physical_memory() == 0 { 1 << 62 } else { physical_memory() };
    LIMIT.filter(|limit| *limit < ceiling)
}

/// Returns the memory that the process may use, or 0 if it is unknown.
pub fn usable_memory() -> u64 {
    cgroup_limit().unwrap_or_else(physical_memory)
}

/// Returns the free memory below which snapshots and transfers are limited.
pub(crate) fn memory_reserve() -> u64 {
    (usable_memory() / 16).clamp(32 << 20, 4 << 30)
}

/// Returns whether a file system is tmpfs or ramfs, whose files count against the memory of the process that writes them.
pub(crate) fn takes_memory(system: rustix::fs::StatFs) -> bool {
    // Source: statfs(2).
    matches!(system.f_type, 0x0102_1994 | 0x8584_58f6)
}

pub(crate) fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Returns the bytes that the process can still allocate without swapping or being killed.
pub(crate) fn free_memory() -> Option<u64> {
    let machine = statistic(&read(Path::new("/proc/meminfo")), "MemAvailable:").map(|kib| kib * 1024);
    machine.into_iter().chain(lowest_room(&memberships(), Path::new(MOUNT))).min()
}

pub(crate) fn memberships() -> String {
    Some(read(Path::new("/proc/self/cgroup"))).filter(|own| !own.is_empty()).unwrap_or_else(|| ROOT_CGROUPS.into())
}

pub(crate) fn statistic(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

/// Returns the directories and memory limits of the process's cgroups and their ancestors. The root is included, because a
/// container's own cgroup may be mounted there. `memberships` is the contents of /proc/self/cgroup.
fn limited_groups(memberships: &str, mount: &Path) -> impl Iterator<Item = (PathBuf, u64)> {
    memberships
        .lines()
        .filter_map(move |line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            // The kernel throttles a process above `memory.high`.
            let files: &[&str] = match controllers {
                "" => &["memory.max", "memory.high"],
                _ => controllers.split(',').any(|name| name == "memory").then_some(&["memory.limit_in_bytes"])?,
            };
            let limit =
                move |group: &Path| files.iter().filter_map(|file| statistic(&read(&group.join(file)), "")).min();
            let groups = Path::new(path).ancestors().map(move |group| mount.join(controllers).join(group));
            Some(groups.filter_map(move |group| limit(&group).map(|limit| (group, limit))))
        })
        .flatten()
}

fn lowest_limit(memberships: &str, mount: &Path) -> Option<u64> {
    limited_groups(memberships, mount).map(|(_, limit)| limit).min()
}

/// Returns the least memory that any of those cgroups has left, counting the page cache as free.
fn lowest_room(memberships: &str, mount: &Path) -> Option<u64> {
    let room = |(group, limit): (PathBuf, u64)| {
        let (used, prefix) = [("memory.current", ""), ("memory.usage_in_bytes", "total_")]
            .into_iter()
            .find_map(|(file, prefix)| Some((statistic(&read(&group.join(file)), "")?, prefix)))?;
        let stats = read(&group.join("memory.stat"));
        let cache = ["active_file", "inactive_file"]
            .iter()
            .filter_map(|name| statistic(&stats, &format!("{prefix}{name}")))
            .sum();
        Some(limit.saturating_sub(used.saturating_sub(cache)))
    };
    limited_groups(memberships, mount).filter(|(_, limit)| *limit < 1 << 62).filter_map(room).min()
}

fn limit_warning(maxmemory: u64, limit: u64) -> Option<String> {
    let problem = match maxmemory {
        0 => "is not set".to_owned(),
        bytes if bytes > limit / 100 * SAFE_PERCENT => format!("is {} MiB", bytes >> 20),
        _ => return None,
    };
    Some(format!(
        "The cgroup memory limit is {} MiB and maxmemory {problem}, so the process can be OOM-killed. Set 'maxmemory 75%'.",
        limit >> 20
    ))
}

impl Config {
    /// Returns `maxmemory` in bytes.
    pub fn maxmemory(&self) -> u64 {
        match self.value(key!("maxmemory")) {
            Value::Percent(percent) => usable_memory() / 100 * u64::from(*percent),
            Value::Number(bytes) => *bytes as u64,
            other => unreachable!("maxmemory is {other:?}"),
        }
    }

    /// Returns a warning if `maxmemory` has no effect, or does not protect the process from its cgroup's limit.
    pub fn memory_warning(&self) -> Option<String> {
        if matches!(self.value(key!("maxmemory")), Value::Percent(1..)) && self.maxmemory() == 0 {
            return Some(
                "The size of RAM is unknown, so a maxmemory percentage sets no limit. Set it in bytes.".into(),
            );
        }
        limit_warning(self.maxmemory(), cgroup_limit()?)
    }

    /// Applies `disable-thp` to this process.
    pub(crate) fn apply_huge_pages(&self) {
        if self.flag(key!("disable-thp"))
            && let Err(error) = pages::disable_huge_pages()
        {
            log::warn!(
                "Cannot disable transparent huge pages: {error}. RSS can exceed maxmemory unless \
                 /sys/kernel/mm/transparent_hugepage/enabled is madvise or never."
            );
        }
    }

    pub(super) fn defrag(&self) -> DefragSettings {
        DefragSettings {
            enabled: self.flag(key!("activedefrag")),
            ignore_bytes: self.number(key!("active-defrag-ignore-bytes")),
            thresholds: [key!("active-defrag-threshold-lower"), key!("active-defrag-threshold-upper")]
                .map(|key| self.number(key)),
            efforts: [key!("active-defrag-cycle-min"), key!("active-defrag-cycle-max")].map(|key| self.number(key)),
            step_us: self.number(key!("active-defrag-cycle-us")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_high_is_a_limit() {
        let mount = tempfile::tempdir().unwrap();
        for (max, high, limit) in [("max", "70", 70), ("90", "70", 70), ("50", "max", 50)] {
            std::fs::write(mount.path().join("memory.max"), max).unwrap();
            std::fs::write(mount.path().join("memory.high"), high).unwrap();
            assert_eq!(lowest_limit("0::/", mount.path()), Some(limit));
        }
    }

    #[test]
    fn the_lowest_limit_of_all_ancestors_applies() {
        let mount = tempfile::tempdir().unwrap();
        for (file, limit) in
            [("pod/app/memory.max", "max\n"), ("pod/memory.max", "500\n"), ("memory/memory.limit_in_bytes", "70\n")]
        {
            let path = mount.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, limit).unwrap();
        }
        let limits = ["0::/pod/app\n", "3:cpu:/pod\n4:memory:/docker/abc\n0::/\n", "0::/other\n", ""];
        assert_eq!(limits.map(|text| lowest_limit(text, mount.path())), [Some(500), Some(70), None, None]);
        assert_eq!(lowest_limit(ROOT_CGROUPS, mount.path()), Some(70));
    }

    #[test]
    fn the_page_cache_counts_as_free_but_tmpfs_does_not() {
        let mount = tempfile::tempdir().unwrap();
        std::fs::create_dir(mount.path().join("memory")).unwrap();
        let files = [
            ("memory.max", "1000"),
            ("memory.current", "990"),
            ("memory.stat", "shmem 500\ninactive_file 30\nactive_file 5\n"),
            ("memory/memory.limit_in_bytes", "70"),
            ("memory/memory.usage_in_bytes", "60"),
            ("memory/memory.stat", "active_file 1\ntotal_active_file 2\n"),
        ];
        files.iter().for_each(|(name, text)| std::fs::write(mount.path().join(name), text).unwrap());
        assert_eq!(
            ["0::/app", "4:memory:/", ""].map(|text| lowest_room(text, mount.path())),
            [Some(45), Some(12), None]
        );
    }

    #[test]
    fn an_unset_or_tight_maxmemory_gets_a_warning() {
        assert_eq!(
            [0, 750, 800, 801].map(|maxmemory| limit_warning(maxmemory, 1000).is_some()),
            [true, false, false, true]
        );
    }
}
