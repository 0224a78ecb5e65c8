//! Tests how a node reacts when its CPU affinity is changed from outside.

use crate::common::{Node, eventually};
use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};
use std::fs;

fn threads(process: &str) -> Vec<(String, Pid)> {
    let thread = |task: fs::DirEntry| {
        let name = fs::read_to_string(task.path().join("comm")).ok()?;
        Some((name.trim().to_owned(), Pid::from_raw(task.file_name().to_str()?.parse().ok()?)?))
    };
    fs::read_dir(format!("/proc/{process}/task")).unwrap().flatten().filter_map(thread).collect()
}

fn cpus_of(thread: Option<Pid>) -> Vec<usize> {
    let set = sched_getaffinity(thread).unwrap();
    (0..CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu)).collect()
}

#[test]
fn lost_pinning_is_restored_within_the_allowed_cpus() {
    let [first, second, ..] = cpus_of(None)[..] else { return println!("skipped: needs two CPUs") };
    let (list, bus) = (first.to_string(), second.to_string());
    let node = Node::start(&["--data-cores", "1", "--pin-cores", "yes", "--cpu-list", &list, "--bus-cpu", &bus]);
    let process = node.info("process_id");
    let data = threads(&process).into_iter().find(|(name, _)| name == "data-0").expect("a data core").1;
    let cores = || [Some(data), Pid::from_raw(process.parse().unwrap())].map(cpus_of);
    let logged = |text| node.log().matches(text).count();
    // Has the effect of a cpuset change on Linux 6.1.
    let reset = |cpus: &[usize]| {
        let mut set = CpuSet::new();
        cpus.iter().for_each(|cpu| set.set(*cpu));
        node.freeze();
        threads(&process).into_iter().for_each(|(_, id)| _ = sched_setaffinity(Some(id), &set));
        node.signal("CONT");
    };
    assert_eq!(cores(), [[first], [second]]);

    reset(&[first, second]);
    eventually("the cores are pinned again", || cores() == [[first], [second]] && logged("affinity was reset") > 0);

    reset(&[second]);
    eventually("the lost CPU is logged", || logged("affinity was changed") > 0);
    std::thread::sleep(std::time::Duration::from_millis(1300));
    assert_eq!(cores(), [[second], [second]]);
    assert_eq!(logged("affinity was changed"), 1);

    reset(&[first, second]);
    eventually("the data core returns to its CPU", || cores() == [[first], [second]]);
}
