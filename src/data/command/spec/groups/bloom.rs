//! Commands on Bloom filters.

use crate::spec::flags::access::{ACCESS, INSERT, RO, RW, UPDATE};
use crate::spec::flags::acl;
use crate::spec::flags::flag::{DENYOOM, FAST, READONLY, WRITE};
use crate::spec::row::{Row, at, row};

pub(crate) const ROWS: &[Row] = &[
    row("bf.add", 3, WRITE | DENYOOM).acl(acl::BLOOM).keys(&[at(1, RW | INSERT)]),
    row("bf.card", 2, READONLY | FAST).acl(acl::BLOOM).keys(&[at(1, RO)]),
    row("bf.debug", 2, READONLY | FAST).acl(acl::BLOOM).keys(&[at(1, RO)]),
    row("bf.exists", 3, READONLY | FAST).acl(acl::BLOOM).keys(&[at(1, RO)]),
    row("bf.info", -2, READONLY | FAST).acl(acl::BLOOM).keys(&[at(1, RO)]),
    row("bf.insert", -4, WRITE | DENYOOM).acl(acl::BLOOM).keys(&[at(1, RW | INSERT)]),
    row("bf.loadchunk", 4, WRITE | DENYOOM).acl(acl::BLOOM).keys(&[at(1, RW | UPDATE)]),
    row("bf.madd", -3, WRITE | DENYOOM).acl(acl::BLOOM).keys(&[at(1, RW | INSERT)]),
    row("bf.mexists", -3, READONLY | FAST).acl(acl::BLOOM).keys(&[at(1, RO)]),
    row("bf.reserve", -4, WRITE | DENYOOM | FAST).acl(acl::BLOOM).keys(&[at(1, RW | INSERT)]),
    row("bf.scandump", 3, READONLY).acl(acl::BLOOM).keys(&[at(1, RO | ACCESS)]),
];
