//! Builds the cluster options from the configuration.

use crate::config::{Config, key};
use coreslot_cluster::attributes::{Attributes, Label, MachineId};
use coreslot_cluster::options::{EndpointType, Options};
use coreslot_slot::owner::OwnerMap;
use xxhash_rust::xxh3::xxh3_64;

/// Returns the options of the cluster control plane.
pub fn cluster_options(config: &Config, cores: OwnerMap) -> Options {
    let text = |key| Some(String::from_utf8_lossy(config.text(key)).into_owned()).filter(|text| !text.is_empty());
    Options {
        port: config.number(key!("port")),
        tls_port: config.number(key!("tls-port")),
        tls_cluster: config.flag(key!("tls-cluster")),
        tls_replication: config.flag(key!("tls-replication")),
        bus_port: config.number(key!("cluster-port")),
        announce_ip: text(key!("cluster-announce-ip")),
        announce_port: config.number(key!("cluster-announce-port")),
        announce_tls_port: config.number(key!("cluster-announce-tls-port")),
        announce_bus_port: config.number(key!("cluster-announce-bus-port")),
        announce_hostname: text(key!("cluster-announce-hostname")),
        attributes: Attributes {
            name: Label::new(config.text(key!("cluster-announce-human-nodename"))),
            zone: Label::new(config.text(key!("availability-zone"))),
            machine: MachineId::new(config.text(key!("cluster-announce-machine"))),
            ipv4: text(key!("cluster-announce-client-ipv4")).and_then(|ip| ip.parse().ok()),
            ipv6: text(key!("cluster-announce-client-ipv6")).and_then(|ip| ip.parse().ok()),
            ports: [
                config.number(key!("cluster-announce-client-port")),
                config.number(key!("cluster-announce-client-tls-port")),
            ],
        },
        ping_interval_ms: config.number(key!("cluster-ping-interval")),
        ban_seconds: config.number(key!("cluster-blacklist-ttl")),
        manual_failover_timeout_ms: config.number(key!("cluster-manual-failover-timeout")),
        endpoint: match config.choice(key!("cluster-preferred-endpoint-type")) {
            "hostname" => EndpointType::Hostname,
            "unknown-endpoint" => EndpointType::Unknown,
            _ => EndpointType::Ip,
        },
        node_timeout_ms: config.number(key!("cluster-node-timeout")),
        lease_time_ms: config.number(key!("cluster-lease-time")),
        ack_replicas: config.ack_policy().replicas.max(config.ack_policy().replica_disks),
        zone: text(key!("availability-zone")).map_or(0, |zone| (xxh3_64(zone.as_bytes()) as u32).max(1)),
        require_full_coverage: config.flag(key!("cluster-require-full-coverage")),
        allow_replica_migration: config.flag(key!("cluster-allow-replica-migration")),
        replica_no_failover: config.flag(key!("cluster-replica-no-failover"))
            || config.group_name().is_some() && config.number::<u64>(key!("replica-priority")) == 0,
        fast_failure_detection: config.flag(key!("cluster-fast-failure-detection")),
        replica_validity_factor: config.number(key!("cluster-replica-validity-factor")),
        repl_ping_period_ms: config.number::<u64>(key!("repl-ping-replica-period")).saturating_mul(1000),
        migration_barrier: config.number(key!("cluster-migration-barrier")),
        fast_failover: config.flag(key!("cluster-fast-failover")),
        core_port_base: config.core_port_base(false),
        tls_core_port_base: config.core_port_base(true),
        cores,
    }
}
