//! Directives specific to coreslot that control how it uses the machine's CPUs.

use super::{INT, PORT};
use crate::config::directive::{Directive, choice, flag, number, special};
use crate::config::value::Kind;
use coreslot_base::limits::MAX_CORES;

pub(super) const ROWS: &[Directive] = &[
    number(
        "data-cores",
        0,
        MAX_CORES as i128,
        "0",
        "Number of threads that own slots and serve clients; 0 means all CPUs but one.",
    ),
    choice(
        "io-backend",
        &["auto", "io_uring", "epoll"],
        "auto",
        "The kernel interface for sockets; auto uses epoll if io_uring cannot be set up.",
    )
    .immutable(),
    choice(
        "io-uring-multishot",
        &["auto", "yes", "no"],
        "auto",
        "Use multishot receives; auto avoids them on kernels with known bugs.",
    )
    .immutable(),
    flag(
        "core-balancing",
        "yes",
        "Move hot slots off a busy data core, and connections to an active core or that of their keys; not with core ports.",
    ),
    flag("core-packing", "yes", "Under a light load, run the data cores on fewer threads; not with busy-poll-us."),
    number(
        "core-port-base",
        0,
        PORT,
        "0",
        "Data core i also listens on this port plus i, so cluster clients reach it directly; 0 is off. \
         Plaintext only, and disabled if port is 0.",
    )
    .immutable(),
    number("tls-core-port-base", 0, PORT, "0", "Like core-port-base, for TLS; requires tls-port.").immutable(),
    flag("core-port-shards", "no", "Treat each core port as a separate shard for SCAN, KEYS, DBSIZE and FUNCTION."),
    flag("pin-cores", "yes", "Pin each core to a CPU; unless set explicitly, only if the CPUs are not shared.")
        .immutable(),
    special(
        "cpu-list",
        Kind::CpuList,
        "",
        "The CPUs for the data cores, in order, such as 1-3,6; empty means any the process may use.",
    )
    .immutable(),
    number("bus-cpu", -1, 4095, "-1", "The CPU for the bus core; -1 means one that no data core has.").immutable(),
    number("hop-spin-us", 0, INT, "5", "Microseconds a core spins for replies from other cores before sleeping."),
    number(
        "batch-wait-us",
        0,
        10000,
        "0",
        "Saves CPU but adds latency: the most microseconds that a busy core waits to batch requests. Shorter under light load, and up \
         to four times longer for group commit. A replica waits twice as long between reads of a fast stream; \
         unless this is set, only a standby waits.",
    ),
    number(
        "busy-poll-us",
        0,
        INT,
        "0",
        "Microseconds an idle core polls before sleeping; useful only on isolated CPUs.",
    ),
    flag(
        "debug-tiny-io",
        "no",
        "For tests: shrink rings, receive buffers, mesh queues and socket buffers so that they overflow.",
    )
    .immutable()
    .hidden(),
];
