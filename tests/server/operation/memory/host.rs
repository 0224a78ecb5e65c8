//! Memory behaviour that depends on the host: transparent huge pages, and `maxmemory` as a percentage of RAM.

use super::info;
use crate::common::Node;

fn huge_page_state(pid: u64) -> String {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    status.lines().find_map(|line| line.strip_prefix("THP_enabled:")).unwrap().trim().to_owned()
}

#[test]
fn huge_pages_are_disabled_by_default() {
    let inherited = huge_page_state(std::process::id().into());
    for (args, expected) in
        [(["--data-cores", "1"], "0"), (["--data-cores", "3"], "0"), (["--disable-thp", "no"], &inherited)]
    {
        let node = Node::start(&args);
        assert_eq!(huge_page_state(info(&node, "process_id")), expected, "{args:?}");
    }
}

#[test]
fn percentage_limit_applies_without_meminfo() {
    let hidden = ["unshare", "-rm", "sh", "-c", r#"mount --bind /dev/null /proc/meminfo && exec "$0" "$@""#];
    if !std::process::Command::new(hidden[0]).args(&hidden[1..]).arg("true").status().unwrap().success() {
        return eprintln!("skipped: this host does not allow mount namespaces");
    }
    for cores in ["1", "3"] {
        let node = Node::spawn_under(&hidden, &["--data-cores", cores, "--maxmemory", "75%"]).ready();
        let limits = ["cgroup_memory_limit", "total_system_memory"].map(|field| info(&node, field));
        let limit = limits.into_iter().find(|bytes| *bytes > 0).expect("the size of RAM is known");
        assert_eq!(info(&node, "maxmemory"), limit / 100 * 75);
    }
}

#[test]
fn a_save_to_tmpfs_fails_when_memory_is_short() {
    let script = r#"mkdir data && mount -t tmpfs none data && cat /proc/meminfo >meminfo &&
        mount --bind meminfo /proc/meminfo && exec "$0" "$@""#;
    if !std::process::Command::new("unshare").args(["-rm", "true"]).status().unwrap().success() {
        return eprintln!("skipped: this host does not allow mount namespaces");
    }
    let args = ["--dir data", "--rdbcompression no"];
    let node = Node::spawn_under(&["unshare", "-rm", "sh", "-c", script], &args).ready();
    let mut client = node.connect();
    client.run_all("SETRANGE key 5000000 x; SAVE");
    std::fs::write(node.folder().join("meminfo"), "MemAvailable: 9000 kB\n").unwrap();
    assert!(client.run("SAVE").starts_with(b"-"));
    crate::common::eventually("the log says what to change", || node.log().contains("Put 'dir' on a disk"));
}
