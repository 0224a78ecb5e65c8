//! Our own directives: how the machine's CPUs are used.

use super::{INT, PORT};
use crate::base::limits::MAX_CORES;
use crate::node::config::directive::{Directive, choice, flag, number, special};
use crate::node::config::value::Kind;

pub(super) const ROWS: &[Directive] = &[
    number(
        "data-cores",
        0,
        MAX_CORES as i128,
        "0",
        "How many cores serve clients, each with its own part of the slots; 0 means every CPU but one.",
    ),
    choice("io-backend", &["auto", "io_uring", "epoll"], "auto", "The kernel interface for sockets; auto uses epoll if io_uring cannot be set up.")
        .immutable(),
    choice("io-uring-multishot", &["auto", "yes", "no"], "auto", "Use multishot receives; auto avoids them on kernels with known bugs.")
        .immutable(),
    flag("core-balancing", "yes", "Move hot slots off a busy data core, and connections to the core of their keys; not with core ports."),
    number(
        "core-port-base",
        0,
        PORT,
        "0",
        "Data core i also listens on this port plus i, so that cluster clients reach it without a hop; 0 is off. These ports \
         take plain text: there are none while port is 0.",
    )
    .immutable(),
    number("tls-core-port-base", 0, PORT, "0", "The same as core-port-base for clients with TLS; there are none while tls-port is 0.")
        .immutable(),
    flag(
        "core-port-shards",
        "no",
        "Each core port answers SCAN, KEYS, DBSIZE and FUNCTION as a shard of its own, for clients that ask all primaries.",
    ),
    flag("pin-cores", "yes", "Pin each core to a CPU of its own; unasked, only where no other node has it and nothing forbids it.")
        .immutable(),
    special(
        "cpu-list",
        Kind::CpuList,
        "",
        "The CPUs for the data cores, in order, such as 1-3,6; empty means any the process may use.",
    )
    .immutable(),
    number("bus-cpu", -1, 4095, "-1", "The CPU for the bus core; -1 means one that no data core has.").immutable(),
    number(
        "hop-spin-us",
        0,
        INT,
        "5",
        "How many microseconds a core that waits for other cores' answers looks at its queues before it sleeps.",
    ),
    number(
        "batch-wait-us",
        0,
        10000,
        "500",
        "How many microseconds a core that many clients keep busy all the time may wait for more requests before it \
         serves those it has; one at half load waits for a quarter of that, and one with few active clients never. 0 \
         always serves at once. Up to four times as long where writes share a sync.",
    ),
    number(
        "busy-poll-us",
        0,
        INT,
        "0",
        "How many microseconds an idle core looks for work before it sleeps; worth it on isolated CPUs only.",
    ),
    flag("debug-tiny-io", "no", "For tests: shrink rings, receive buffers, mesh queues and socket buffers so that they overflow.")
        .immutable()
        .hidden(),
];
