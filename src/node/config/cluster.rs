//! Builds the cluster options from the configuration.

use crate::cluster::attributes::{Attributes, Label, MachineId};
use crate::cluster::options::{EndpointType, Options};
use crate::node::config::Config;
use crate::slot::owner::OwnerMap;
use xxhash_rust::xxh3::xxh3_64;
/// Returns the options of the cluster control plane.
pub fn cluster_options(config: &Config, cores: OwnerMap) -> Options {
    let text =
        |name: &str| Some(String::from_utf8_lossy(config.text(name)).into_owned()).filter(|text| !text.is_empty());
    Options {
        port: config.number("port"),
        tls_port: config.number("tls-port"),
        tls_cluster: config.flag("tls-cluster"),
        tls_replication: config.flag("tls-replication"),
        bus_port: config.number("cluster-port"),
        announce_ip: text("cluster-announce-ip"),
        announce_port: config.number("cluster-announce-port"),
        announce_tls_port: config.number("cluster-announce-tls-port"),
        announce_bus_port: config.number("cluster-announce-bus-port"),
        announce_hostname: text("cluster-announce-hostname"),
        attributes: Attributes {
            name: Label::new(config.text("cluster-announce-human-nodename")),
            zone: Label::new(config.text("availability-zone")),
            machine: MachineId::new(config.text("cluster-announce-machine")),
            ipv4: text("cluster-announce-client-ipv4").and_then(|ip| ip.parse().ok()),
            ipv6: text("cluster-announce-client-ipv6").and_then(|ip| ip.parse().ok()),
            ports: [config.number("cluster-announce-client-port"), config.number("cluster-announce-client-tls-port")],
        },
        ping_interval_ms: config.number("cluster-ping-interval"),
        ban_seconds: config.number("cluster-blacklist-ttl"),
        manual_failover_timeout_ms: config.number("cluster-manual-failover-timeout"),
        endpoint: match config.choice("cluster-preferred-endpoint-type") {
            "hostname" => EndpointType::Hostname,
            "unknown-endpoint" => EndpointType::Unknown,
            _ => EndpointType::Ip,
        },
        node_timeout_ms: config.number("cluster-node-timeout"),
        lease_time_ms: config.number("cluster-lease-time"),
        ack_replicas: config.ack_policy().replicas.max(config.ack_policy().replica_disks),
        zone: text("availability-zone").map_or(0, |zone| (xxh3_64(zone.as_bytes()) as u32).max(1)),
        require_full_coverage: config.flag("cluster-require-full-coverage"),
        allow_replica_migration: config.flag("cluster-allow-replica-migration"),
        replica_no_failover: config.flag("cluster-replica-no-failover"),
        fast_failure_detection: config.flag("cluster-fast-failure-detection"),
        replica_validity_factor: config.number("cluster-replica-validity-factor"),
        repl_ping_period_ms: config.number::<u64>("repl-ping-replica-period").saturating_mul(1000),
        migration_barrier: config.number("cluster-migration-barrier"),
        fast_failover: config.flag("cluster-fast-failover"),
        core_port_base: config.core_port_base(false),
        tls_core_port_base: config.core_port_base(true),
        cores,
    }
}
