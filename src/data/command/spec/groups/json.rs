//! Commands on JSON documents. Every read command has the `ACCESS` flag, because a JSONPath filter can reveal any value in the
//! document.

use crate::spec::flags::access::{ACCESS, DELETE, INSERT, RO, RW, UPDATE};
use crate::spec::flags::acl;
use crate::spec::flags::flag::{DENYOOM, LOADING, READONLY, STALE, WRITE};
use crate::spec::row::{Combine, Row, at, container, range, row};

pub(crate) const ROWS: &[Row] = &[
    row("json.arrappend", -4, WRITE | DENYOOM).acl(acl::JSON).keys(&[at(1, RW | INSERT)]),
    row("json.arrindex", -4, READONLY).acl(acl::JSON).keys(&[at(1, RO | ACCESS)]),
    row("json.arrinsert", -5, WRITE | DENYOOM).acl(acl::JSON).keys(&[at(1, RW | INSERT)]),
    row("json.arrlen", -2, READONLY).acl(acl::JSON).keys(&[at(1, RO | ACCESS)]),
    row("json.arrpop", -2, WRITE).acl(acl::JSON).keys(&[at(1, RW | ACCESS | DELETE)]),
    row("json.arrtrim", 5, WRITE).acl(acl::JSON).keys(&[at(1, RW | DELETE)]),
    row("json.clear", -2, WRITE).acl(acl::JSON).keys(&[at(1, RW | DELETE)]),
    container("json.debug").subcommands(&[
        row("json.debug|help", -2, LOADING | STALE).acl(acl::JSON),
        row("json.debug|memory", -3, READONLY).acl(acl::JSON).keys(&[at(2, RO | ACCESS)]),
    ]),
    row("json.del", -2, WRITE).acl(acl::JSON).keys(&[at(1, RW | DELETE)]),
    row("json.forget", -2, WRITE).acl(acl::JSON).keys(&[at(1, RW | DELETE)]),
    row("json.get", -2, READONLY).acl(acl::JSON).keys(&[at(1, RO | ACCESS)]),
    row("json.merge", -4, WRITE | DENYOOM).acl(acl::JSON).keys(&[at(1, RW | UPDATE)]),
    row("json.mget", -3, READONLY).separable(Combine::Values).acl(acl::JSON).keys(&[range(1, -2, 1, RO | ACCESS)]),
    row("json.mset", -4, WRITE | DENYOOM).acl(acl::JSON).keys(&[range(1, -1, 3, RW | UPDATE)]),
    row("json.numincrby", 4, WRITE).acl(acl::JSON).keys(&[at(1, RW | ACCESS | UPDATE)]),
    row("json.nummultby", 4, WRITE).acl(acl::JSON).keys(&[at(1, RW | ACCESS | UPDATE)]),
    row("json.numpowby", 4, WRITE).acl(acl::JSON).keys(&[at(1, RW | ACCESS | UPDATE)]),
    row("json.objkeys", -2, READONLY).acl(acl::JSON).keys(&[at(1, RO | ACCESS)]),
    row("json.objlen", -2, READONLY).acl(acl::JSON).keys(&[at(1, RO | ACCESS)]),
    row("json.resp", -2, READONLY).acl(acl::JSON).keys(&[at(1, RO | ACCESS)]),
    row("json.set", -4, WRITE | DENYOOM).acl(acl::JSON).keys(&[at(1, RW | UPDATE)]),
    row("json.strappend", -3, WRITE | DENYOOM).acl(acl::JSON).keys(&[at(1, RW | INSERT)]),
    row("json.strlen", -2, READONLY).acl(acl::JSON).keys(&[at(1, RO | ACCESS)]),
    row("json.toggle", 3, WRITE).acl(acl::JSON).keys(&[at(1, RW | ACCESS | UPDATE)]),
    row("json.type", -2, READONLY).acl(acl::JSON).keys(&[at(1, RO | ACCESS)]),
];
