//! Redis Cluster, and groups.

use super::{INT, LONG, PORT, ULONG};
use crate::config::directive::{Directive, choice, flag, memory, number, text};
use crate::config::value::Value;
use std::net::{Ipv4Addr, Ipv6Addr};

const ENDPOINTS: &[&str] = &["ip", "hostname", "unknown-endpoint"];

pub(super) const ROWS: &[Directive] = &[
    flag("cluster-enabled", "no", "Run in cluster mode.").immutable(),
    text("group-name", "", "Run as a member of this group: standalone nodes that elect their primary.")
        .check(group_name)
        .immutable(),
    text("group-secret", "", "Secret that authenticates the members of a group to each other.").sensitive(),
    flag("group-witness", "no", "Only vote in the group's elections, and hold no data.").immutable(),
    number("sentinel-port", 0, PORT, "0", "Port on which a member of a group answers Sentinel clients; 0 is off.")
        .immutable(),
    flag("sentinel-tls", "no", "Use TLS on sentinel-port.").immutable(),
    text("sentinel-password", "", "Password of sentinel-port; empty means none.").sensitive(),
    number("sentinel-announce-port", 0, PORT, "0", "Sentinel port to advertise; 0 uses sentinel-port.").immutable(),
    text("cluster-name", "", "Name of the cluster, which coreslot cluster apply --name must match.")
        .check(cluster_name),
    number("cluster-databases", 1, INT, "1", "How many logical databases a node in a cluster has.").immutable(),
    text("cluster-config-file", "nodes.conf", "File in which the node saves its cluster state.").immutable(),
    number(
        "cluster-node-timeout",
        0,
        LONG,
        "15000",
        "Milliseconds without a response before a node is suspected of failure.",
    ),
    number("cluster-port", 0, PORT, "0", "The port of the cluster bus; 0 means port plus 10000.").immutable(),
    flag("cluster-bus-port-protected-mode", "no", "Refuse to run in cluster mode without tls-cluster.").hidden(),
    text("cluster-announce-ip", "", "IP address to advertise, for example behind NAT."),
    text(
        "cluster-announce-hostname",
        "",
        "Hostname to advertise; peers also use it to find this node after an IP change.",
    )
    .check(hostname),
    text("cluster-announce-machine", "", "Name of this node's machine, for replica placement; empty means its IP."),
    number("cluster-announce-port", 0, PORT, "0", "Client port to advertise; 0 uses port."),
    number("cluster-announce-tls-port", 0, PORT, "0", "TLS port to advertise; 0 uses tls-port."),
    number("cluster-announce-bus-port", 0, PORT, "0", "Bus port to advertise; 0 uses the listening port."),
    choice("cluster-preferred-endpoint-type", ENDPOINTS, "ip", "How redirections and CLUSTER SLOTS name nodes."),
    flag("cluster-require-full-coverage", "yes", "Refuse all queries while a slot has no owner."),
    flag("cluster-allow-reads-when-down", "no", "Answer reads while the cluster is down."),
    flag("cluster-allow-pubsubshard-when-down", "yes", "Serve shard channels while the cluster is down."),
    flag(
        "cluster-confine-scripts",
        "no",
        "Confine all scripts to one slot, so that those with computed keys run in parallel; see scripts_left_slot in INFO.",
    ),
    flag("cluster-replica-no-failover", "no", "Exclude this replica from automatic failover.")
        .alias("cluster-slave-no-failover"),
    number(
        "cluster-replica-validity-factor",
        0,
        INT,
        "10",
        "Node timeouts a replica may be disconnected and still run for election; 0 is no limit.",
    )
    .alias("cluster-slave-validity-factor"),
    flag(
        "cluster-fast-failover",
        "yes",
        "Replicas start elections as soon as is safe, instead of after the fixed delays of Redis.",
    ),
    number(
        "cluster-migration-barrier",
        0,
        INT,
        "1",
        "Replicas a primary must retain when one migrates to a primary that has none.",
    ),
    flag("cluster-allow-replica-migration", "yes", "Let this node's replicas move to orphaned primaries."),
    flag("cluster-fast-failure-detection", "yes", "Detect a crashed node before the node timeout."),
    number("cluster-slot-migration-log-max-len", 0, LONG, "1000", "Finished slot migrations to list.").hidden(),
    number(
        "slot-migration-max-failover-repl-bytes",
        -1,
        LONG,
        "0",
        "Lag in bytes at which a slot migration pauses writes for the handover; -1 is any lag.",
    )
    .hidden(),
    memory("cluster-link-sendbuf-limit", 0, ULONG, "0", "Maximum send buffer of a bus link; 0 is no limit."),
    number(
        "cluster-startup-wait",
        -1,
        INT,
        "-1",
        "Milliseconds for which a majority must have seen a node of this shard down before this node, after a restart, leads \
         without its data; -1 means cluster-node-timeout, and 0 makes a primary serve the local data without comparing.",
    ),
    number(
        "cluster-lease-time",
        0,
        3_600_000,
        "0",
        "Milliseconds of silence after which a primary that has a replica is replaced, where all nodes are coreslot; 0 means \
         cluster-node-timeout, or 3000 if ack-policy waits for replicas and the node timeout has its default.",
    ),
    text("cluster-announce-human-nodename", "", "Name of this node in the logs of all nodes.").hidden(),
    text("cluster-announce-client-ipv4", "", "Address reported to IPv4 clients; nodes do not use it.")
        .hidden()
        .check(|value| address::<Ipv4Addr>(value, "Invalid IPv4 address")),
    text("cluster-announce-client-ipv6", "", "Address reported to IPv6 clients; nodes do not use it.")
        .hidden()
        .check(|value| address::<Ipv6Addr>(value, "Invalid IPv6 address")),
    number("cluster-announce-client-port", 0, PORT, "0", "Port reported to clients; 0 uses the advertised port.")
        .hidden(),
    number(
        "cluster-announce-client-tls-port",
        0,
        PORT,
        "0",
        "TLS port reported to clients; 0 uses the advertised one.",
    )
    .hidden(),
    number("cluster-ping-interval", 0, LONG, "0", "Milliseconds between pings to a node; 0 is half the node timeout.")
        .hidden(),
    number("cluster-blacklist-ttl", 0, LONG, "60", "Seconds for which gossip cannot re-add a forgotten node.").hidden(),
    number(
        "cluster-manual-failover-timeout",
        1,
        INT,
        "5000",
        "Milliseconds a manual failover may take; use the same value on all nodes.",
    )
    .hidden(),
    text("cluster-config-save-behavior", "sync", "Whether a node exits if it cannot write nodes.conf.")
        .hidden()
        .without_effect("the node keeps serving, and rejects cluster changes until nodes.conf is writable"),
    text("cluster-compatibility-sample-ratio", "0", "Percentage of commands checked for cluster compatibility.")
        .hidden()
        .without_effect("commands are not sampled"),
    memory(
        "cluster-slot-migration-handoff-max-lag-bytes",
        0,
        LONG,
        "65536",
        "Replaces slot-migration-max-failover-repl-bytes if that is 0; smaller values act as 64kb.",
    )
    .hidden(),
    number(
        "cluster-slot-migration-write-pause-timeout",
        0,
        LONG,
        "1000",
        "Milliseconds of paused writes after which a migration fails, unless the slots were granted.",
    )
    .hidden(),
];

fn address<Ip: std::str::FromStr>(value: &Value, error: &'static str) -> Result<(), &'static str> {
    let text = String::from_utf8_lossy(value.bytes());
    if text.is_empty() || text.parse::<Ip>().is_ok() { Ok(()) } else { Err(error) }
}

fn cluster_name(value: &Value) -> Result<(), &'static str> {
    const MAX_LEN: usize = 128;
    let name = value.bytes();
    if name.len() > MAX_LEN || !name.iter().all(u8::is_ascii_graphic) {
        return Err("A cluster name has at most 128 printable ASCII characters, and no spaces");
    }
    Ok(())
}

fn group_name(value: &Value) -> Result<(), &'static str> {
    cluster_name(value).map_err(|_| "A group name has at most 128 printable ASCII characters, and no spaces")
}

fn hostname(value: &Value) -> Result<(), &'static str> {
    const MAX_LEN: usize = 256;
    let name = value.bytes();
    if name.len() >= MAX_LEN {
        return Err("Hostnames must be less than 256 characters");
    }
    if !name.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.')) {
        return Err("Hostnames may only contain alphanumeric characters, hyphens or dots");
    }
    Ok(())
}
