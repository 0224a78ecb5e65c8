//! Directives of Redis and Valkey since 7.2 that have no effect here: whoever comes from there keeps his file.

use crate::node::config::directive::{Directive, text};

pub(super) const ROWS: &[Directive] = &[
    newer("set-max-listpack-entries", "128", "Members up to which a set has Redis 7.2's small encoding."),
    newer("set-max-listpack-value", "64", "The longest member of a set in that encoding."),
    newer("locale-collate", "", "The locale by which strings are compared."),
    newer("hide-user-data-from-log", "yes", "Keep keys and values out of crash reports."),
    newer("dual-channel-replication-enabled", "no", "Send snapshot and stream over two connections."),
    newer("max-new-connections-per-cycle", "10", "Connections taken between two turns of the loop."),
    newer("max-new-tls-connections-per-cycle", "1", "The same for those with TLS."),
    newer("cluster-announce-human-nodename", "", "A name of the node for the log."),
    newer("cluster-compatibility-sample-ratio", "0", "How many commands are checked for use in a cluster."),
    newer("replica-full-sync-buffer-limit", "0", "Bytes of the stream a replica keeps during a full synchronisation."),
    newer("active-defrag-cycle-us", "500", "Microseconds of defragmentation in one go."),
    newer("cluster-announce-client-ipv4", "", "The IPv4 address that clients are told."),
    newer("cluster-announce-client-ipv6", "", "The IPv6 address that clients are told."),
    newer("cluster-announce-client-port", "0", "The port that clients are told."),
    newer("cluster-announce-client-tls-port", "0", "The port with TLS that clients are told."),
    newer("cluster-blacklist-ttl", "60", "Seconds for which a forgotten node stays forgotten."),
    newer("cluster-config-save-behavior", "sync", "Whether a node ends that can't write nodes.conf."),
    newer("cluster-manual-failover-timeout", "5000", "Milliseconds for which writes wait in a manual failover."),
    newer("aof-load-corrupt-tail-max-size", "0", "Bytes of a damaged end of the append-only file that are cut off."),
    newer("array-slice-size", "4096", "Elements in a piece of an array."),
    newer("array-sparse-kmax", "10", "Elements from which such a piece is dense."),
    newer("array-sparse-kmin", "5", "Elements below which it is sparse again."),
    newer("cluster-slot-migration-handoff-max-lag-bytes", "1048576", "How far a target may lag when it takes slots."),
    newer("cluster-slot-migration-write-pause-timeout", "10000", "Milliseconds for which writes wait then."),
    newer("key-memory-histograms", "no", "Count keys by their memory."),
    newer("lookahead", "16", "Commands that are parsed ahead."),
    newer("slowlog-entry-max-argc", "32", "Arguments that an entry of the slow log keeps."),
    newer("slowlog-entry-max-string-len", "128", "Bytes that it keeps of each."),
    newer("stream-idmp-duration", "100", "Seconds for which a stream knows what a producer has sent."),
    newer("stream-idmp-maxsize", "100", "How many such entries it knows."),
    newer("vset-force-single-threaded-execution", "no", "Search vector sets without other threads."),
    newer("events-per-io-thread", "2", "Events for which one more thread is woken."),
    newer("prefetch-batch-max-size", "16", "Keys that are fetched from memory ahead."),
    newer("extended-redis-compatibility", "no", "Give Redis's name where clients look for it."),
    newer("hash-seed", "", "What the hashes of keys depend on."),
    newer("import-mode", "no", "Keep keys that are past their deadline during an import."),
    newer("mptcp", "no", "Accept connections over several paths."),
    newer("repl-mptcp", "no", "Replicate over several paths."),
    newer("rdma-port", "0", "The port for clients with RDMA."),
    newer("rdma-bind", "", "The addresses for clients with RDMA."),
    newer("rdma-rx-size", "1048576", "Bytes of buffer of a connection with RDMA."),
    newer("rdma-completion-vector", "-1", "Which interrupts serve RDMA."),
    newer("tls-auth-clients-user", "off", "Take the user's name from the client's certificate."),
    newer("tls-auto-reload-interval", "0", "Seconds after which certificates are read again."),
    newer("unixsocketgroup", "", "The group that the Unix socket belongs to."),
];

/// A directive that is taken whatever it says.
const fn newer(name: &'static str, default: &'static str, doc: &'static str) -> Directive {
    text(name, default, doc).hidden().without_effect("it belongs to a version after Redis 7.0")
}
