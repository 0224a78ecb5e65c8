//! Slow log and latency.

use super::{INT, LONG};
use crate::config::directive::{Directive, flag, memory, number, special};
use crate::config::value::Kind;

pub(super) const ROWS: &[Directive] = &[
    number("slowlog-log-slower-than", -1, LONG, "10000", "Slow log threshold in microseconds; 0 logs all, -1 none.")
        .newer_alias("commandlog-execution-slower-than"),
    number("slowlog-max-len", 0, LONG, "128", "How many commands the slow log keeps.")
        .newer_alias("commandlog-slow-execution-max-len"),
    number(
        "commandlog-request-larger-than",
        -1,
        LONG,
        "1048576",
        "Large request threshold in bytes; 0 logs all, -1 none.",
    ),
    number("commandlog-large-request-max-len", 0, LONG, "128", "How many large requests COMMANDLOG keeps."),
    number("commandlog-reply-larger-than", -1, LONG, "1048576", "Large reply threshold in bytes; 0 logs all, -1 none."),
    number("commandlog-large-reply-max-len", 0, LONG, "128", "How many large replies COMMANDLOG keeps."),
    special(
        "cluster-slot-stats-enabled",
        Kind::Choices(&["no", "yes", "cpu", "net", "mem"]),
        "no",
        "Count time and bytes of commands for each slot, for CLUSTER SLOT-STATS; memory is not counted.",
    ),
    number("latency-monitor-threshold", 0, LONG, "0", "Latency monitor threshold in milliseconds; 0 is off."),
    number(
        "stuck-hold-threshold",
        0,
        LONG,
        "10000",
        "Milliseconds that a hold may delay commands before /healthz and /readyz fail; 0 is no limit.",
    ),
    flag("latency-tracking", "yes", "Keep a histogram of the latency of every command."),
    special(
        "latency-tracking-info-percentiles",
        Kind::Percentiles,
        "50 99 99.9",
        "Percentiles reported by INFO latencystats.",
    ),
    number("slowlog-entry-max-argc", 2, INT, "32", "Arguments kept per slow log entry."),
    memory("slowlog-entry-max-string-len", 1, LONG, "128", "Bytes kept per argument of a slow log entry."),
];
