//! Tests of `coreslot cluster keys`.

use super::fleet::*;
use serde_json::{Value, json};

#[test]
fn the_hottest_and_largest_keys_are_listed_if_the_user_may_see_them() {
    let fleet = Fleet::new();
    let nodes = fleet.cluster(2, 0, &["--core-balancing no", "--user app on >secret ~old:* +@all"]);
    let (mut client, name) = (admin(&nodes[1]), b"{a}\x1b[2J\n\"\xff");
    client.call(&[&b"SETRANGE"[..], name, b"99999", b"x"]);
    let core = client
        .run("INFO coreslot")
        .text()
        .lines()
        .filter(|it| it.contains(",keys="))
        .position(|it| it.contains("keys=1,"));
    fill(&nodes, 20);
    let mut keys = |options: &str| {
        let mut child = fleet
            .command(&format!("keys {} --duration 1 --count 3", at(&nodes[0])))
            .args(options.split(' '))
            .spawn()
            .unwrap();
        while child.try_wait().unwrap().is_none() {
            client.call(&[&b"GETRANGE"[..], name, b"0", b"999"]);
        }
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success());
        String::from_utf8(output.stdout).unwrap()
    };
    let report: Value = serde_json::from_str(&keys("--json")).unwrap();
    for first in ["by_cpu", "by_traffic", "by_size"].map(|list| &report[list][0]) {
        assert_eq!(
            json!(["key_hex", "slot", "node", "core"].map(|it| &first[it])),
            json!(["7b617d1b5b324a0a22ff", 15495, at(&nodes[1]), core])
        );
    }
    let started = std::time::Instant::now();
    assert!(keys("--large --rate 50").contains(r#""{a}\x1b[2J\n\x22\xff" string"#));
    assert!(started.elapsed().as_secs() >= 1, "one of the nodes has at least 60 keys");
    let restricted = keys("--user app");
    assert!(restricted.contains("\"old:") && !restricted.contains("{a}"), "{restricted}");
}

#[test]
fn hot_keys_with_a_long_common_prefix_are_told_apart() {
    let node = crate::common::Node::start(&[]);
    let names = ["a", "b"].map(|end| "k".repeat(2000) + end);
    let mut client = node.connect();
    client.run_all(&format!("HOTKEYS START METRICS 1 NET; GET {}; GET {}", names[0], names[1]));
    let report: Value =
        serde_json::from_str(&super::tool(&format!("keys {} --hot --duration 1 --json", plain(&node)), &[]).unwrap())
            .unwrap();
    let slots = std::collections::BTreeSet::from_iter(
        report["by_traffic"].as_array().unwrap().iter().map(|key| key["slot"].as_u64()),
    );
    assert_eq!(slots, names.map(|name| Some(coreslot::slot::Slot::of_key(name.as_bytes()).number().into())).into());
}
