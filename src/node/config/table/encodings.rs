//! Size limits of the compact encodings.

use super::newer::newer;
use super::{INT, INT_MIN, LONG};
use crate::config::directive::{Directive, memory, number};
use coreslot_contract::settings::IdempotencyLimits;

pub(super) const ROWS: &[Directive] = &[
    number("hash-max-listpack-entries", 0, LONG, "512", "Maximum fields in a listpack-encoded hash.")
        .alias("hash-max-ziplist-entries"),
    memory("hash-max-listpack-value", 0, LONG, "64", "Maximum field or value size in a listpack-encoded hash.")
        .alias("hash-max-ziplist-value"),
    number(
        "list-max-listpack-size",
        INT_MIN,
        INT,
        "-2",
        "Maximum size of a list node: a number of entries, or -1 (4 KiB) to -5 (64 KiB).",
    )
    .alias("list-max-ziplist-size"),
    number("list-compress-depth", 0, INT, "0", "Uncompressed nodes at each end of a list; 0 disables compression."),
    number("set-max-intset-entries", 0, LONG, "512", "Maximum members in an intset-encoded set."),
    number("zset-max-listpack-entries", 0, LONG, "128", "Maximum members in a listpack-encoded sorted set.")
        .alias("zset-max-ziplist-entries"),
    memory("zset-max-listpack-value", 0, LONG, "64", "Maximum member size in a listpack-encoded sorted set.")
        .alias("zset-max-ziplist-value"),
    memory("hll-sparse-max-bytes", 0, LONG, "3000", "Maximum size of a sparse HyperLogLog."),
    memory("stream-node-max-bytes", 0, LONG, "4kb", "Maximum size of a stream node; 0 is no limit."),
    number("stream-node-max-entries", 0, LONG, "100", "Maximum entries in a stream node; 0 is no limit."),
    number(
        "stream-idmp-duration",
        1,
        IdempotencyLimits::MAX.seconds as i128,
        "100",
        "Default seconds for which XADD IDMP detects a duplicate.",
    ),
    number(
        "stream-idmp-maxsize",
        1,
        IdempotencyLimits::MAX.max_size as i128,
        "100",
        "Default number of idempotent IDs that a stream keeps per producer.",
    ),
    number("set-max-listpack-entries", 0, LONG, "128", "Maximum members in a set that SSCAN returns in one reply."),
    memory("set-max-listpack-value", 0, LONG, "64", "Maximum member size in a set that SSCAN returns in one reply."),
    newer("locale-collate", "", "The locale for comparing strings. SORT ALPHA and Lua always compare bytes."),
];
