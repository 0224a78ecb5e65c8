//! Directives of Redis and Valkey since 7.2 that have no effect here: whoever comes from there keeps his file.

use crate::node::config::directive::{Directive, text};

pub(super) const ROWS: &[Directive] = &[
    newer("hide-user-data-from-log", "yes", "Keep keys and values out of crash reports."),
    newer("dual-channel-replication-enabled", "no", "Send snapshot and stream over two connections."),
    newer("max-new-connections-per-cycle", "10", "Connections taken between two turns of the loop."),
    newer("max-new-tls-connections-per-cycle", "1", "The same for those with TLS."),
    newer("replica-full-sync-buffer-limit", "0", "Bytes of the stream a replica keeps during a full synchronisation."),
    newer("aof-load-corrupt-tail-max-size", "0", "Bytes of a damaged end of the append-only file that are cut off."),
    newer("array-slice-size", "4096", "Elements in a piece of an array."),
    newer("array-sparse-kmax", "10", "Elements from which such a piece is dense."),
    newer("array-sparse-kmin", "5", "Elements below which it is sparse again."),
    newer("key-memory-histograms", "no", "Count keys by their memory."),
    newer("lookahead", "16", "Commands that are parsed ahead."),
    newer("slowlog-entry-max-argc", "32", "Arguments that an entry of the slow log keeps."),
    newer("slowlog-entry-max-string-len", "128", "Bytes that it keeps of each."),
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
pub(super) const fn newer(name: &'static str, default: &'static str, doc: &'static str) -> Directive {
    text(name, default, doc).hidden().without_effect("it belongs to a version after Redis 7.0")
}
