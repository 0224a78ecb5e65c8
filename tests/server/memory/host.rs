//! The memory settings of the host.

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
