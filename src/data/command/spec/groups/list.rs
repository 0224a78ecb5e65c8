//! Commands on lists.

use crate::spec::flags::access::{ACCESS, DELETE, INSERT, RO, RW, UPDATE};
use crate::spec::flags::acl;
use crate::spec::flags::flag::{BLOCKING, DENYOOM, FAST, READONLY, WRITE};
use crate::spec::row::{Row, at, counted, range, row};

pub(crate) const ROWS: &[Row] = &[
    row("blmove", 6, WRITE | DENYOOM | BLOCKING)
        .acl(acl::LIST)
        .keys(&[at(1, RW | ACCESS | DELETE), at(2, RW | INSERT)]),
    row("blmpop", -5, WRITE | BLOCKING).acl(acl::LIST).keys(&[counted(2, RW | ACCESS | DELETE)]),
    row("blpop", -3, WRITE | BLOCKING).acl(acl::LIST).keys(&[range(1, -2, 1, RW | ACCESS | DELETE)]),
    row("brpop", -3, WRITE | BLOCKING).acl(acl::LIST).keys(&[range(1, -2, 1, RW | ACCESS | DELETE)]),
    row("brpoplpush", 4, WRITE | DENYOOM | BLOCKING)
        .acl(acl::LIST)
        .keys(&[at(1, RW | ACCESS | DELETE), at(2, RW | INSERT)]),
    row("lindex", 3, READONLY).acl(acl::LIST).keys(&[at(1, RO | ACCESS)]),
    row("linsert", 5, WRITE | DENYOOM).acl(acl::LIST).keys(&[at(1, RW | INSERT)]),
    row("llen", 2, READONLY | FAST).acl(acl::LIST).keys(&[at(1, RO)]),
    row("lmove", 5, WRITE | DENYOOM).acl(acl::LIST).keys(&[at(1, RW | ACCESS | DELETE), at(2, RW | INSERT)]),
    row("lmpop", -4, WRITE).acl(acl::LIST).keys(&[counted(1, RW | ACCESS | DELETE)]),
    row("lpop", -2, WRITE | FAST).acl(acl::LIST).keys(&[at(1, RW | ACCESS | DELETE)]),
    row("lpos", -3, READONLY).acl(acl::LIST).keys(&[at(1, RO | ACCESS)]),
    row("lpush", -3, WRITE | DENYOOM | FAST).acl(acl::LIST).keys(&[at(1, RW | INSERT)]),
    row("lpushx", -3, WRITE | DENYOOM | FAST).acl(acl::LIST).keys(&[at(1, RW | INSERT)]),
    row("lrange", 4, READONLY).acl(acl::LIST).keys(&[at(1, RO | ACCESS)]),
    row("lrem", 4, WRITE).acl(acl::LIST).keys(&[at(1, RW | DELETE)]),
    row("lset", 4, WRITE | DENYOOM).acl(acl::LIST).keys(&[at(1, RW | UPDATE)]),
    row("ltrim", 4, WRITE).acl(acl::LIST).keys(&[at(1, RW | DELETE)]),
    row("rpop", -2, WRITE | FAST).acl(acl::LIST).keys(&[at(1, RW | ACCESS | DELETE)]),
    row("rpoplpush", 3, WRITE | DENYOOM).acl(acl::LIST).keys(&[at(1, RW | ACCESS | DELETE), at(2, RW | INSERT)]),
    row("rpush", -3, WRITE | DENYOOM | FAST).acl(acl::LIST).keys(&[at(1, RW | INSERT)]),
    row("rpushx", -3, WRITE | DENYOOM | FAST).acl(acl::LIST).keys(&[at(1, RW | INSERT)]),
];
