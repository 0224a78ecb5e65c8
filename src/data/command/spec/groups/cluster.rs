//! Cluster commands.

use crate::spec::flags::access::NOT_KEY;
use crate::spec::flags::acl;
use crate::spec::flags::flag::{ADMIN, FAST, LOADING, NO_ASYNC_LOADING, NO_MULTI, NOSCRIPT, READONLY, STALE, WRITE};
use crate::spec::row::{Row, at, container, row};

pub(crate) const ROWS: &[Row] = &[
    row("asking", 1, FAST).acl(acl::CONNECTION),
    container("cluster").subcommands(&[
        row("cluster|addslots", -3, ADMIN | STALE | NO_ASYNC_LOADING),
        row("cluster|addslotsrange", -4, ADMIN | STALE | NO_ASYNC_LOADING),
        row("cluster|bumpepoch", 2, ADMIN | STALE | NO_ASYNC_LOADING).tips(&["nondeterministic_output"]),
        row("cluster|cancelslotmigrations", 2, ADMIN | STALE | NO_ASYNC_LOADING),
        row("cluster|count-failure-reports", 3, ADMIN | STALE).tips(&["nondeterministic_output"]),
        row("cluster|countkeysinslot", 3, STALE),
        row("cluster|delslots", -3, ADMIN | STALE | NO_ASYNC_LOADING),
        row("cluster|delslotsrange", -4, ADMIN | STALE | NO_ASYNC_LOADING),
        row("cluster|failover", -2, ADMIN | STALE | NO_ASYNC_LOADING),
        row("cluster|flushslot", -3, WRITE).acl(acl::KEYSPACE | acl::DANGEROUS),
        row("cluster|flushslots", 2, ADMIN | STALE | NO_ASYNC_LOADING),
        row("cluster|forget", 3, ADMIN | STALE | NO_ASYNC_LOADING),
        row("cluster|getkeysinslot", 4, STALE).tips(&["nondeterministic_output"]),
        row("cluster|getslotmigrations", 2, ADMIN | STALE).tips(&["nondeterministic_output"]),
        row("cluster|help", 2, LOADING | STALE),
        row("cluster|info", 2, STALE).tips(&["nondeterministic_output"]),
        row("cluster|keyslot", 3, STALE),
        row("cluster|links", 2, STALE).tips(&["nondeterministic_output"]),
        row("cluster|meet", -4, ADMIN | STALE | NO_ASYNC_LOADING),
        row("cluster|migrateslots", -7, ADMIN | STALE | NO_ASYNC_LOADING),
        row("cluster|migration", -3, ADMIN | STALE | NO_ASYNC_LOADING).tips(&["nondeterministic_output"]),
        row("cluster|myid", 2, STALE),
        row("cluster|myshardid", 2, LOADING | STALE).tips(&["nondeterministic_output"]),
        row("cluster|nodes", 2, STALE).tips(&["nondeterministic_output"]),
        row("cluster|replicas", 3, ADMIN | STALE).tips(&["nondeterministic_output"]),
        row("cluster|replicate", -3, ADMIN | STALE | NO_ASYNC_LOADING),
        row("cluster|reset", -2, ADMIN | NOSCRIPT | STALE),
        row("cluster|saveconfig", 2, ADMIN | STALE | NO_ASYNC_LOADING),
        row("cluster|set-config-epoch", 3, ADMIN | STALE | NO_ASYNC_LOADING),
        row("cluster|setslot", -4, ADMIN | STALE | NO_ASYNC_LOADING),
        row("cluster|shards", 2, STALE).tips(&["nondeterministic_output"]),
        row("cluster|slaves", 3, ADMIN | STALE).tips(&["nondeterministic_output"]),
        row("cluster|slot-stats", -4, LOADING | STALE).tips(&["nondeterministic_output", "request_policy:all_shards"]),
        row("cluster|slots", 2, STALE).tips(&["nondeterministic_output"]),
        row("cluster|syncslots", -3, ADMIN | NOSCRIPT | STALE | NO_ASYNC_LOADING | NO_MULTI),
        row("cluster|voters", -3, ADMIN | NOSCRIPT | STALE | NO_ASYNC_LOADING),
    ]),
    row("clusterscan", -2, READONLY).acl(acl::KEYSPACE).keys(&[at(1, NOT_KEY)]).tips(&[
        "nondeterministic_output",
        "request_policy:special",
        "response_policy:special",
    ]),
    row("readonly", 1, LOADING | STALE | FAST).acl(acl::CONNECTION),
    row("readwrite", 1, LOADING | STALE | FAST).acl(acl::CONNECTION),
];
