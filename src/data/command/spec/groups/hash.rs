//! Commands on hashes.

use crate::spec::flags::access::{ACCESS, DELETE, INSERT, RO, RW, UPDATE};
use crate::spec::flags::acl;
use crate::spec::flags::flag::{DENYOOM, FAST, READONLY, WRITE};
use crate::spec::row::{Row, at, row};

pub(crate) const ROWS: &[Row] = &[
    row("hdel", -3, WRITE | FAST).acl(acl::HASH).keys(&[at(1, RW | DELETE)]),
    row("hexists", 3, READONLY | FAST).acl(acl::HASH).keys(&[at(1, RO)]),
    row("hexpire", -6, WRITE | FAST).acl(acl::HASH).keys(&[at(1, RW | UPDATE)]),
    row("hexpireat", -6, WRITE | FAST).acl(acl::HASH).keys(&[at(1, RW | UPDATE)]),
    row("hexpiretime", -5, READONLY | FAST).acl(acl::HASH).keys(&[at(1, RO | ACCESS)]),
    row("hget", 3, READONLY | FAST).acl(acl::HASH).keys(&[at(1, RO | ACCESS)]),
    row("hgetall", 2, READONLY).acl(acl::HASH).keys(&[at(1, RO | ACCESS)]).tips(&["nondeterministic_output_order"]),
    row("hgetdel", -5, WRITE | FAST).acl(acl::HASH).keys(&[at(1, RW | ACCESS | DELETE)]),
    row("hgetex", -5, WRITE | FAST).acl(acl::HASH).keys(&[at(1, RW | ACCESS | UPDATE)]),
    row("hincrby", 4, WRITE | DENYOOM | FAST).acl(acl::HASH).keys(&[at(1, RW | ACCESS | UPDATE)]),
    row("hincrbyfloat", 4, WRITE | DENYOOM | FAST).acl(acl::HASH).keys(&[at(1, RW | ACCESS | UPDATE)]),
    row("hkeys", 2, READONLY).acl(acl::HASH).keys(&[at(1, RO | ACCESS)]).tips(&["nondeterministic_output_order"]),
    row("hlen", 2, READONLY | FAST).acl(acl::HASH).keys(&[at(1, RO)]),
    row("hmget", -3, READONLY | FAST).acl(acl::HASH).keys(&[at(1, RO | ACCESS)]),
    row("hmset", -4, WRITE | DENYOOM | FAST).acl(acl::HASH).keys(&[at(1, RW | UPDATE)]),
    row("hpersist", -5, WRITE | FAST).acl(acl::HASH).keys(&[at(1, RW | UPDATE)]),
    row("hpexpire", -6, WRITE | FAST).acl(acl::HASH).keys(&[at(1, RW | UPDATE)]),
    row("hpexpireat", -6, WRITE | FAST).acl(acl::HASH).keys(&[at(1, RW | UPDATE)]),
    row("hpexpiretime", -5, READONLY | FAST).acl(acl::HASH).keys(&[at(1, RO | ACCESS)]),
    row("hpttl", -5, READONLY | FAST).acl(acl::HASH).keys(&[at(1, RO | ACCESS)]).tips(&["nondeterministic_output"]),
    row("hrandfield", -2, READONLY).acl(acl::HASH).keys(&[at(1, RO | ACCESS)]).tips(&["nondeterministic_output"]),
    row("hscan", -3, READONLY).acl(acl::HASH).keys(&[at(1, RO | ACCESS)]).tips(&["nondeterministic_output"]),
    row("hset", -4, WRITE | DENYOOM | FAST).acl(acl::HASH).keys(&[at(1, RW | UPDATE)]),
    row("hsetex", -6, WRITE | DENYOOM | FAST).acl(acl::HASH).keys(&[at(1, RW | UPDATE)]),
    row("hsetnx", 4, WRITE | DENYOOM | FAST).acl(acl::HASH).keys(&[at(1, RW | INSERT)]),
    row("hstrlen", 3, READONLY | FAST).acl(acl::HASH).keys(&[at(1, RO)]),
    row("httl", -5, READONLY | FAST).acl(acl::HASH).keys(&[at(1, RO | ACCESS)]).tips(&["nondeterministic_output"]),
    row("hvals", 2, READONLY).acl(acl::HASH).keys(&[at(1, RO | ACCESS)]).tips(&["nondeterministic_output_order"]),
];
