//! Directives from Valkey and from Redis 7.2 or later that have no effect in coreslot. They are accepted so that existing
//! configuration files load.

use super::OWN_THREADS;
use crate::config::directive::{Directive, text};

const OWN_IO: &str = "coreslot sizes its own I/O batches and buffers";
const ONE_LINK: &str = "a full synchronization uses one connection";
const NO_TYPE: &str = "coreslot has no arrays or vector sets";
const TCP_ONLY: &str = "coreslot supports neither Multipath TCP nor RDMA";

pub(super) const ROWS: &[Directive] = &[
    newer("dual-channel-replication-enabled", "no", "Send the snapshot and the stream over separate connections.")
        .without_effect(ONE_LINK),
    newer("replica-full-sync-buffer-limit", "0", "Stream bytes buffered during a full synchronization.")
        .without_effect(ONE_LINK),
    newer("array-slice-size", "4096", "Elements per array slice.").without_effect(NO_TYPE),
    newer("array-sparse-kmax", "10", "Size at which an array slice becomes dense.").without_effect(NO_TYPE),
    newer("array-sparse-kmin", "5", "Size at which an array slice becomes sparse.").without_effect(NO_TYPE),
    newer("vset-force-single-threaded-execution", "no", "Search vector sets on the main thread.")
        .without_effect(NO_TYPE),
    newer("key-memory-histograms", "no", "Keep histograms of key memory usage.")
        .without_effect("INFO has no keysizes section"),
    newer("lookahead", "16", "Commands parsed ahead of execution.").without_effect(OWN_IO),
    newer("prefetch-batch-max-size", "16", "Keys prefetched per batch.").without_effect(OWN_IO),
    newer("min-io-threads-avoid-copy-reply", "7", "I/O threads needed for zero-copy replies.").without_effect(OWN_IO),
    newer("min-string-size-avoid-copy-reply", "16384", "Minimum size of a zero-copy reply.").without_effect(OWN_IO),
    newer("min-string-size-avoid-copy-reply-threaded", "65536", "Minimum size of a zero-copy reply with I/O threads.")
        .without_effect(OWN_IO),
    newer("events-per-io-thread", "2", "Pending events per active I/O thread.").without_effect(OWN_THREADS),
    newer("io-threads-always-active", "no", "Keep idle I/O threads running.").without_effect(OWN_THREADS),
    newer("mptcp", "no", "Accept Multipath TCP connections.").without_effect(TCP_ONLY),
    newer("repl-mptcp", "no", "Replicate over Multipath TCP.").without_effect(TCP_ONLY),
    newer("rdma-port", "0", "The port for RDMA clients.").without_effect(TCP_ONLY),
    newer("rdma-bind", "", "Addresses for RDMA clients.").without_effect(TCP_ONLY),
    newer("rdma-rx-size", "1048576", "Receive buffer size of an RDMA connection.").without_effect(TCP_ONLY),
    newer("rdma-completion-vector", "-1", "The RDMA completion vector.").without_effect(TCP_ONLY),
    newer("extended-redis-compatibility", "no", "Identify as Redis to clients.")
        .always("coreslot always identifies as Redis"),
];

/// Creates the row for a directive from a newer Redis or Valkey version. The directive is hidden, accepts any value and has no
/// effect.
pub(super) const fn newer(name: &'static str, default: &'static str, doc: &'static str) -> Directive {
    text(name, default, doc).hidden().without_effect("it belongs to a version after Redis 7.0")
}
