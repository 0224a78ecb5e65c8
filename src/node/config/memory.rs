//! The memory directives, and the limit that the machine or its cgroups (v1 or v2) put on the process.

use super::value::Value;
use super::{Config, key};
use coreslot_base::pages;
use coreslot_contract::settings::DefragSettings;
use std::path::Path;
use std::sync::LazyLock;

/// The highest safe `maxmemory`, as a percentage of the cgroup limit. The remainder is needed for fragmentation and buffers.
const SAFE_PERCENT: u64 = 80;

/// Used in place of the contents of /proc/self/cgroup if that file is unreadable. It lists the v2 and v1 root cgroups, because
/// inside a container the root shows the container's own limit.
const ROOT_CGROUPS: &str = "0::/\n1:memory:/";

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
    static LIMIT: LazyLock<Option<u64>> = LazyLock::new(|| {
        let own = read(Path::new("/proc/self/cgroup"));
        lowest_limit(if own.is_empty() { ROOT_CGROUPS } else { &own }, Path::new("/sys/fs/cgroup"))
    });
    // Cgroup v1 reports "no limit" as almost 2^63, so a ceiling is needed even if the size of RAM is unknown.
    let ceiling = if physical_memory() == 0 { 1 << 62 } else { physical_memory() };
    LIMIT.filter(|limit| *limit < ceiling)
}

/// Returns the memory that the process may use, or 0 if it is unknown.
pub fn usable_memory() -> u64 {
    cgroup_limit().unwrap_or_else(physical_memory)
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Returns the lowest memory limit of the process's cgroups and their ancestors. The root is included, because a container's own
/// cgroup may be mounted there. `memberships` is the contents of /proc/self/cgroup.
fn lowest_limit(memberships: &str, mount: &Path) -> Option<u64> {
    let limit_of = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        let file = match controllers {
            "" => "memory.max",
            _ => controllers.split(',').any(|name| name == "memory").then_some("memory.limit_in_bytes")?,
        };
        let files = Path::new(path).ancestors().map(|group| mount.join(controllers).join(group).join(file));
        files.filter_map(|file| read(&file).trim().parse().ok()).min()
    };
    memberships.lines().filter_map(limit_of).min()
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
    fn an_unset_or_tight_maxmemory_gets_a_warning() {
        assert_eq!(
            [0, 750, 800, 801].map(|maxmemory| limit_warning(maxmemory, 1000).is_some()),
            [true, false, false, true]
        );
    }
}
