//! The thread of the [flight recorder](coreslot_plane::recorder). It completes the samples, and looks for CPU throttling. It
//! waits for nothing else in the node, so if it wakes up late, the whole process was probably not running.

use crate::config::memory::{MOUNT, memberships, read, statistic};
use crate::memory_monitor::resident;
use coreslot_cores::{clock, unpinned};
use coreslot_plane::recorder::{Cause, Recorder, SECOND};
use std::path::{Path, PathBuf};
use std::time::Duration;

const INTERVAL_NS: u64 = SECOND / 10;
const MIN_PAUSE_NS: u64 = SECOND / 50;
/// How often to look for a CPU limit, which can be set on a running container.
const DISCOVERY_SECONDS: u64 = 10;

pub fn start(recorder: Recorder) -> std::io::Result<()> {
    unpinned::spawn_light("recorder", move || run(&recorder))
}

fn run(recorder: &Recorder) {
    let (mut last_ns, mut next_discovery, mut groups, mut throttled) = (clock::monotonic_ns(), 0, Vec::new(), 0);
    while !recorder.is_abandoned() {
        if last_ns >= next_discovery {
            groups = limited_groups(&memberships(), Path::new(MOUNT));
            (throttled, next_discovery) = (throttled_ns(&groups), last_ns + DISCOVERY_SECONDS * SECOND);
        }
        std::thread::sleep(Duration::from_nanos(INTERVAL_NS));
        let now_ns = clock::monotonic_ns();
        let late = now_ns.saturating_sub(last_ns + INTERVAL_NS);
        if late >= MIN_PAUSE_NS {
            // The pause began at some point during the sleep.
            recorder.add_evidence(Cause::Paused, now_ns - late - late.min(INTERVAL_NS)..now_ns);
        }
        if late >= 2 * INTERVAL_NS {
            recorder.add_pause(now_ns, late);
        }
        let before = std::mem::replace(&mut throttled, throttled_ns(&groups));
        if throttled > before {
            recorder.add_throttling(last_ns..now_ns, throttled - before);
        }
        if now_ns / SECOND > last_ns / SECOND {
            recorder.sample(now_ns, resident());
        }
        last_ns = now_ns;
    }
}

/// Returns those of the process's cgroups and their ancestors that have a CPU limit.
fn limited_groups(memberships: &str, mount: &Path) -> Vec<PathBuf> {
    let lines = memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
    lines
        .filter(|(controllers, _)| controllers.split(',').any(|name| ["", "cpu"].contains(&name)))
        .flat_map(|(controllers, path)| {
            Path::new(path).ancestors().map(move |group| mount.join(controllers).join(group))
        })
        .filter(|group| {
            ["cpu.max", "cpu.cfs_quota_us"].iter().any(|file| statistic(&read(&group.join(file)), "").is_some())
        })
        .collect()
}

fn throttled_ns(groups: &[PathBuf]) -> u64 {
    let parse =
        |text: String| statistic(&text, "throttled_usec").map(|us| us * 1000).or(statistic(&text, "throttled_time"));
    groups.iter().filter_map(|group| parse(read(&group.join("cpu.stat")))).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttling_is_read_from_limited_cgroups_of_both_versions() {
        let mount = tempfile::tempdir().unwrap();
        for (group, file, limit, stat) in [
            ("pod", "cpu.max", "50000 100000", "throttled_usec 7"),
            ("pod/own", "cpu.max", "max 100000", "throttled_usec 100"),
            ("cpu,cpuacct", "cpu.cfs_quota_us", "-1", "throttled_time 100"),
            ("cpu,cpuacct/own", "cpu.cfs_quota_us", "50000", "throttled_time 9"),
        ] {
            let group = mount.path().join(group);
            std::fs::create_dir(&group).unwrap();
            std::fs::write(group.join(file), limit).unwrap();
            std::fs::write(group.join("cpu.stat"), format!("nr_throttled 1\n{stat}\n")).unwrap();
        }
        let total = |memberships| throttled_ns(&limited_groups(memberships, mount.path()));
        assert_eq!(["0::/pod/own", "3:cpu,cpuacct:/own", "0::/"].map(total), [7000, 9, 0]);
    }
}
