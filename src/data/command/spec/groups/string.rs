//! Commands on strings.

use crate::spec::flags::access::{ACCESS, DELETE, INSERT, OW, RM, RO, RW, UPDATE, VARIABLE_FLAGS};
use crate::spec::flags::acl;
use crate::spec::flags::flag::{DENYOOM, FAST, READONLY, WRITE};
use crate::spec::keys;
use crate::spec::row::{Combine, Row, at, counted, from, range, row};

pub(crate) const ROWS: &[Row] = &[
    row("append", 3, WRITE | DENYOOM | FAST).acl(acl::STRING).keys(&[at(1, RW | INSERT)]),
    row("decr", 2, WRITE | DENYOOM | FAST).acl(acl::STRING).keys(&[at(1, RW | ACCESS | UPDATE)]),
    row("decrby", 3, WRITE | DENYOOM | FAST).acl(acl::STRING).keys(&[at(1, RW | ACCESS | UPDATE)]),
    row("delex", -2, WRITE | FAST).acl(acl::STRING).keys(&[at(1, RW | DELETE | VARIABLE_FLAGS)]).get_keys(keys::delex),
    row("delifeq", 3, WRITE | FAST).acl(acl::STRING).keys(&[at(1, RM | DELETE)]),
    row("digest", 2, READONLY | FAST).acl(acl::STRING).keys(&[at(1, RO | ACCESS)]),
    row("get", 2, READONLY | FAST).acl(acl::STRING).keys(&[at(1, RO | ACCESS)]),
    row("getdel", 2, WRITE | FAST).acl(acl::STRING).keys(&[at(1, RW | ACCESS | DELETE)]),
    row("getex", -2, WRITE | FAST)
        .acl(acl::STRING)
        .keys(&[at(1, RW | ACCESS | UPDATE).note("RW and UPDATE because it changes the TTL")]),
    row("getrange", 4, READONLY).acl(acl::STRING).keys(&[at(1, RO | ACCESS)]),
    row("getset", 3, WRITE | DENYOOM | FAST).acl(acl::STRING).keys(&[at(1, RW | ACCESS | UPDATE)]),
    row("incr", 2, WRITE | DENYOOM | FAST).acl(acl::STRING).keys(&[at(1, RW | ACCESS | UPDATE)]),
    row("incrby", 3, WRITE | DENYOOM | FAST).acl(acl::STRING).keys(&[at(1, RW | ACCESS | UPDATE)]),
    row("incrbyfloat", 3, WRITE | DENYOOM | FAST).acl(acl::STRING).keys(&[at(1, RW | ACCESS | UPDATE)]),
    row("increx", -2, WRITE | DENYOOM | FAST).acl(acl::STRING).keys(&[at(1, RW | ACCESS | UPDATE)]),
    row("lcs", -3, READONLY).acl(acl::STRING).keys(&[range(1, 1, 1, RO | ACCESS)]),
    row("mget", -2, READONLY | FAST)
        .separable(Combine::Values)
        .acl(acl::STRING)
        .keys(&[from(1, RO | ACCESS)])
        .tips(&["request_policy:multi_shard"]),
    row("mset", -3, WRITE | DENYOOM)
        .separable(Combine::Ok)
        .acl(acl::STRING)
        .keys(&[range(1, -1, 2, OW | UPDATE)])
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"]),
    row("msetex", -4, WRITE | DENYOOM)
        .acl(acl::STRING)
        .keys(&[counted(1, OW | UPDATE).every(2)])
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"]),
    row("msetnx", -3, WRITE | DENYOOM).acl(acl::STRING).keys(&[range(1, -1, 2, OW | INSERT)]),
    row("psetex", 4, WRITE | DENYOOM).acl(acl::STRING).keys(&[at(1, OW | UPDATE)]),
    row("set", -3, WRITE | DENYOOM)
        .acl(acl::STRING)
        .keys(&[at(1, RW | ACCESS | UPDATE | VARIABLE_FLAGS).note("RW and ACCESS due to the optional `GET` argument")])
        .get_keys(keys::set),
    row("setex", 4, WRITE | DENYOOM).acl(acl::STRING).keys(&[at(1, OW | UPDATE)]),
    row("setnx", 3, WRITE | DENYOOM | FAST).acl(acl::STRING).keys(&[at(1, OW | INSERT)]),
    row("setrange", 4, WRITE | DENYOOM).acl(acl::STRING).keys(&[at(1, RW | UPDATE)]),
    row("strlen", 2, READONLY | FAST).acl(acl::STRING).keys(&[at(1, RO)]),
    row("substr", 4, READONLY).acl(acl::STRING).keys(&[at(1, RO | ACCESS)]),
];
