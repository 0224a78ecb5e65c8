//! Each test starts from a healthy cluster that spans three zones. Nodes 0, 2 and 4 are primaries, and nodes 1, 3 and 5 are their
//! replicas.

use super::report::{Contact, Node, Report};
use super::{ALL_RULES, assess};

const VIEW: &str = "\
f h:5@1 slave e 0 0 3 connected
a :0@1 myself,master - 0 0 1 connected 0 1-99
b h:1@1 slave a 0 0 1 connected
c h:2@1 master - 0 0 2 connected 100-199
d ::1:3@1,name slave c 0 0 2 connected
e h:4@1 master - 0 0 3 connected 200-16383
";

fn cluster() -> Vec<Node> {
    let mut nodes = Node::parse_all(VIEW, "h:0");
    for (node, zone) in nodes.iter_mut().zip("xyyzzx".chars()) {
        let mut report = Report::default();
        let role = if node.primary.is_some() { "slave" } else { "master" };
        report.add_info(&format!("coreslot_version:1\nrole:{role}\nmaster_link_status:up\navailability_zone:{zone}"));
        report.add_view(VIEW);
        report.add_setting("save", "60 1");
        report.add_setting("masterauth", "secret");
        report.add_user("user app on #secret ~* -@all +get +set");
        node.contact = Contact::Answered(Box::new(report));
    }
    nodes
}

fn edit(node: &mut Node) -> &mut Report {
    let Contact::Answered(report) = &mut node.contact else { panic!("no report") };
    report
}

/// Asserts that exactly `rules` produce findings, and that the findings' text contains `part`. `rules` is a space-separated list
/// in which `!` marks a critical finding.
#[track_caller]
fn expect(nodes: &[Node], rules: &str, part: &str) {
    let findings = assess(nodes);
    let mark = |severity| if severity == super::Severity::Critical { "!" } else { "" };
    let found = Vec::from_iter(findings.iter().map(|finding| format!("{}{}", finding.rule, mark(finding.severity))));
    let text = Vec::from_iter(findings.iter().map(|finding| format!("{finding} {}", finding.fix))).join("\n");
    assert_eq!(found.join(" "), rules, "{text}");
    assert!(text.contains(part) && !format!("{text}{nodes:?}").contains("secret"), "no {part} in {text}");
}

#[test]
fn nodes_are_sorted_by_shard() {
    let nodes = Vec::from_iter(cluster().iter().map(|node| format!("{node}={}", node.slots.len())));
    assert_eq!(nodes.join(" "), "h:0=100 h:1=0 h:2=100 [::1]:3=0 h:4=16184 h:5=0");
    assert_eq!(Node::parse_all("invalid\nid :0@0 master,noaddr - 0 0 0 disconnected", "h:0")[0].address, "id");
    expect(&cluster(), "", "");
}

#[test]
fn info_fields_trigger_their_rules() {
    let behind = "master_repl_offset:99000000 slave0:ip=h,port=1,state=online,offset=0,lag=1";
    let full = "maxmemory:100 used_memory:100 db0:keys=5,expires=0";
    let cases = [
        (0, "cluster_state:fail", "cluster-down!", "CLUSTERDOWN on h:0"),
        (0, "tls_cert_status:ok", "", ""),
        (1, "tls_cert_status:expired", "certificate!", "has expired"),
        (0, "tls_cert_status:expiring", "certificate", "expires soon"),
        (0, "stuck:1 loading:1", "stuck! loading!", ""),
        (0, full, "memory!", "OOM"),
        (1, full, "memory settings", "-p 1 config set maxmemory 0"),
        (0, &format!("{full} mem_not_counted_for_evict:10"), "memory", "90%"),
        (0, &format!("{full} mem_not_counted_for_evict:11"), "", ""),
        (0, &format!("{full} maxmemory_policy:allkeys-lru"), "", ""),
        (0, &format!("{full} maxmemory_policy:volatile-lru"), "memory!", ""),
        (0, &format!("{full} maxmemory_policy:volatile-lru db1:expires=1"), "", ""),
        (0, "used_memory_rss:95 cgroup_memory_limit:100 total_system_memory:999", "memory", "95%"),
        (0, "rdb_last_bgsave_status:err aof_last_write_status:err", "persistence!", "bgsave"),
        (0, "aof_enabled:1 aof_last_write_status:err aof_last_bgrewrite_status:err", "persistence! persistence", ""),
        (3, "replica_diverged:1", "replica-diverged!", "-h ::1 -p 3 client kill type master"),
        (1, "master_link_status:down", "replica-link", "not connected"),
        (0, behind, "replica-lag", "h:1 is 94.4 MiB behind"),
        (0, &format!("{behind} instantaneous_output_repl_kbps:99000"), "", ""),
        (0, "slave0:state=online,lag=6", "replica-lag", "6 s ago"),
        (1, "availability_zone:x", "placement", "add h:0 NEW --replica-of h:0"),
        (1, "availability_zone:", "placement", "-p 1 config set availability-zone"),
        (0, "availability_zone:w", "", ""),
        (0, "availability_zone:z", "placement", "-p 5 cluster failover"),
        (1, "coreslot_version:2", "versions", "and 1 more), coreslot 2 (h:1)"),
    ];
    for (node, info, rules, part) in cases {
        let mut nodes = cluster();
        edit(&mut nodes[node]).add_info(&info.replace(' ', "\r\n"));
        expect(&nodes, rules, part);
    }
}

#[test]
fn the_fix_for_dead_nodes_depends_on_what_survives() {
    let cases = [
        (&[1][..], "node-down no-replica placement", "replace h:0 h:1 NEW"),
        (&[4], "coverage! node-down", "-p 5 cluster failover force"),
        (&[4, 5], "coverage! node-down node-down", "recover h:0 --discard-lost-slots"),
        (&[2, 4], "quorum! coverage! coverage! node-down node-down", "recover h:0\n"),
    ];
    for (dead, rules, part) in cases {
        let mut nodes = cluster();
        for &node in dead {
            (nodes[node].flags, nodes[node].contact) = (vec!["fail?".into()], Contact::None);
        }
        expect(&nodes, rules, part);
    }
}

#[test]
fn recovery_is_not_advised_for_partially_reachable_nodes() {
    let mut nodes = cluster();
    nodes[2].contact = Contact::Failed("timed out".into());
    nodes[4].flags.push("fail".into());
    expect(&nodes, "unreachable! node-down", "h:4 answers clients");
}

#[test]
fn open_disputed_and_unassigned_slots_are_reported() {
    let mut nodes = cluster();
    edit(&mut nodes[0]).add_view(&VIEW.replace("1-99", "1-99 [5->-c] [100-<-c]"));
    expect(&nodes, "open-slots", "slots: 5, 100");
    edit(&mut nodes[0]).add_view(&VIEW.replace("1-99", "1-98"));
    expect(&nodes, "slot-owners", "");
    expect(&Node::parse_all(&VIEW.replace(" 100-199", ""), "h:0"), "coverage! quorum", "no node owns 100 of");
}

#[test]
fn placement_uses_machines_without_zones() {
    let mut nodes = cluster();
    for (node, machine) in nodes.iter_mut().zip("mmnoon".chars()) {
        edit(node).add_info(&format!("availability_zone:\nmachine:{machine}"));
    }
    expect(&nodes, "placement", "losing machine m would lose every copy of 1 shard");
}

#[test]
fn settings_and_users_are_compared_without_their_secrets() {
    let mut nodes = cluster();
    for (name, value) in [("save", ""), ("masterauth", ""), ("requirepass", "secret")] {
        edit(&mut nodes[0]).add_setting(name, value);
    }
    expect(&nodes, "settings settings", "-p 0 config set save '60 1'");
    let cases = [
        ("user app on sanitize-payload #secret ~* resetchannels -@all +set +get", "", ""),
        ("user app on #secret2 ~* -@all +get +set", "users", "passwords, keys or channels on h:1"),
        ("user app on #secret ~* -@all +get (+set)", "users", "command permissions on h:1"),
        ("user $a'\x1b on", "users", r"user '$a'\''\x1b' is missing on h:0"),
    ];
    for (line, rules, part) in cases {
        let mut nodes = cluster();
        edit(&mut nodes[1]).add_user(line);
        expect(&nodes, rules, part);
    }
}

#[test]
fn a_group_is_judged_by_its_voters() {
    let group = |zones: &str, state: &str| {
        let view = "a h:0@1 myself,master,group,voter - 0 0 1 connected 0-16383\n\
                    b h:1@1 slave,voter a 0 0 1 connected\n\
                    w h:2@1 slave,nofailover,witness,voter a 0 0 1 connected";
        let mut nodes = Node::parse_all(view, "h:0");
        for (node, zone) in nodes.iter_mut().zip(zones.chars()) {
            let mut report = Report::default();
            report.add_info(&format!("group_name:g\ngroup_state:{state}\navailability_zone:{zone}"));
            node.contact = Contact::Answered(Box::new(report));
        }
        nodes
    };
    expect(&group("xyz", "ok"), "", "");
    expect(&group("xyx", "ok"), "placement", "losing zone x would lose the majority of the voters");
    expect(&group("xxy", "ok"), "placement", "losing zone x would lose every copy");
    expect(&group("xyz", "fail"), "cluster-down!", "no majority has confirmed its primary h:0");
    let mut nodes = group("xyz", "ok");
    nodes[1].contact = group("xyz", "fail").swap_remove(1).contact;
    expect(&nodes, "node-down", "cannot be reached from h:1");
    for (down, rules) in [(0, "coverage! node-down"), (1, "node-down no-replica"), (2, "node-down")] {
        let mut nodes = group("xyz", "ok");
        nodes[down].flags.push("fail".into());
        nodes[down].contact = Contact::None;
        expect(&nodes, rules, &format!("voter h:{down} is down"));
    }
}

#[test]
fn the_manual_lists_every_rule() {
    for rule in ALL_RULES {
        assert!(include_str!("../../../docs/health.md").contains(&format!("| `{rule}` |")), "{rule}");
    }
}

#[test]
fn too_few_replicas_for_writes_are_critical() {
    let mut nodes = cluster();
    edit(&mut nodes[0]).add_info("slave0:state=online,lag=0");
    edit(&mut nodes[0]).add_setting("min-replicas-to-write", "1");
    expect(&nodes, "", "");
    edit(&mut nodes[0]).add_setting("ack-policy", "replicas 2");
    expect(&nodes, "no-replica!", "writes fail on h:0: its ack-policy");
}

#[test]
fn failover_to_an_empty_replica_is_not_advised() {
    let mut nodes = cluster();
    (nodes[4].flags, nodes[4].contact) = (vec!["fail".into()], Contact::None);
    edit(&mut nodes[5]).add_info("master_link_status:down");
    assert!(assess(&nodes)[0].fix.starts_with("restart h:4, or give up its keys"));
}

#[test]
#[allow(deprecated)]
fn the_former_list_of_rules_is_unchanged() {
    assert!(
        ALL_RULES
            .iter()
            .filter(|rule| !["rollback", "certificate", "store-locks", "indexes"].contains(rule))
            .eq(&super::RULES)
    );
}
