//! Replication settings for primaries and replicas.

use super::{FREED_IN_STEPS, INT, LONG, PORT};
use crate::config::directive::{Directive, choice, flag, memory, number, special, text};
use crate::config::value::Kind;
use coreslot_base::limits;

const DISKLESS_LOAD_MODES: &[&str] = &["disabled", "on-empty-db", "swapdb"];
const ON_ERROR: &[&str] = &["ignore", "panic", "panic-on-replicas"];

pub(super) const ROWS: &[Directive] = &[
    special("replicaof", Kind::ReplicaOf, "", "Primary to replicate, in standalone mode.").alias("slaveof").immutable(),
    text("masteruser", "", "User for authenticating to the primary.").sensitive().newer_alias("primaryuser"),
    text("masterauth", "", "Password for authenticating to the primary.").sensitive().newer_alias("primaryauth"),
    flag("replica-serve-stale-data", "yes", "Serve reads while the link to the primary is down.")
        .alias("slave-serve-stale-data"),
    flag("replica-read-only", "yes", "Reject client writes on a replica.").alias("slave-read-only"),
    flag("replica-ignore-maxmemory", "yes", "Leave eviction to the primary.").alias("slave-ignore-maxmemory"),
    flag("replica-lazy-flush", "no", "Free the old data in the background before a full synchronisation.")
        .alias("slave-lazy-flush")
        .always(FREED_IN_STEPS),
    number("replica-priority", 0, INT, "100", "Sentinel promotes the lowest value first; 0 means never.")
        .alias("slave-priority"),
    flag("replica-announced", "yes", "Include this replica in Sentinel's replies."),
    text("replica-announce-ip", "", "Address to advertise to the primary.").alias("slave-announce-ip"),
    number("replica-announce-port", 0, PORT, "0", "Port to advertise to the primary; 0 uses the listening port.")
        .alias("slave-announce-port"),
    flag("replica-ignore-disk-write-errors", "no", "Keep replicating after a disk write error."),
    number("min-replicas-to-write", 0, INT, "0", "Minimum healthy replicas to accept writes; 0 is off.")
        .alias("min-slaves-to-write"),
    number("min-replicas-max-lag", 0, INT, "10", "Maximum lag of a healthy replica, in seconds.")
        .alias("min-slaves-max-lag"),
    special(
        "ack-policy",
        Kind::AckPolicy,
        "memory",
        "Where a write must be stored before the reply: memory, disk, replicas N or replicas-disk N.",
    ),
    number("ack-timeout", 1, INT, "2000", "Milliseconds to wait for ack-policy before replying UNCONFIRMED."),
    choice(
        "read-policy",
        &["local", "lease"],
        "local",
        "With lease, a primary never returns stale or unconfirmed data.",
    ),
    choice(
        "ack-in-mixed-cluster",
        &["refuse", "try"],
        "refuse",
        "Reject or attempt ack-policy and read-policy in a cluster with Redis or Valkey nodes.",
    ),
    memory("repl-backlog-size", 1, LONG, "1mb", "Size of the backlog. If unset, it grows with the node.")
        .clamped(limits::BACKLOG_BLOCK as _, LONG),
    memory(
        "repl-sync-spool-size",
        0,
        LONG,
        "0",
        "Disk space for each full sync, backup or slot migration; 0 is off. If unset, it grows with the node.",
    ),
    memory(
        "rollback-max-size",
        0,
        LONG,
        "4gb",
        "Disk space for all rollback files; 0 is off. If unset, it grows with the node.",
    ),
    number("rollback-max-age", 0, INT, "604800", "Seconds for which a rollback file is kept; 0 is off."),
    number("repl-backlog-ttl", 0, LONG, "3600", "Seconds without replicas before the backlog is freed; 0 is never."),
    number("repl-timeout", 1, INT, "60", "Timeout of replication links, in seconds."),
    number("repl-ping-replica-period", 1, INT, "10", "Seconds between a primary's pings to its replicas.")
        .alias("repl-ping-slave-period"),
    flag("repl-disable-tcp-nodelay", "no", "Trade delay for fewer packets to replicas."),
    flag("repl-diskless-sync", "yes", "Stream snapshots directly to replica sockets."),
    number("repl-diskless-sync-delay", 0, INT, "5", "Seconds to wait for more replicas before a snapshot is sent."),
    number(
        "repl-diskless-sync-max-replicas",
        0,
        INT,
        "0",
        "Start the transfer early once this many replicas are waiting.",
    ),
    choice(
        "repl-diskless-load",
        DISKLESS_LOAD_MODES,
        "disabled",
        "When a replica loads a snapshot straight from the socket.",
    )
    .not_while_loading(),
    choice("propagation-error-behavior", ON_ERROR, "ignore", "What a replica does when a replicated command fails."),
    flag("import-mode", "no", "Suspend expiry and eviction while a tool copies data to this primary."),
];
