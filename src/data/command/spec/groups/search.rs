//! Search commands. The names that start with `ft._`, except `ft._list`, are those that a primary replicates.

use crate::spec::flags::access::{ACCESS, DELETE, RM, RO};
use crate::spec::flags::acl::{self, DANGEROUS, SEARCH};
use crate::spec::flags::flag::{ADMIN, DENYOOM, LOADING, NOSCRIPT, READONLY, STALE, WRITE};
use crate::spec::row::{Row, at, from, row};

pub(crate) const ROWS: &[Row] = &[
    row("ft._aliasaddifnx", 3, WRITE | DENYOOM).acl(SEARCH),
    row("ft._aliasdelifx", 2, WRITE).acl(SEARCH),
    row("ft._alterifnx", -5, WRITE | DENYOOM).acl(SEARCH),
    row("ft._createifnx", -5, WRITE | DENYOOM).acl(SEARCH),
    row("ft._dropifx", -2, WRITE).acl(SEARCH | DANGEROUS),
    row("ft._dropindexifx", -2, WRITE).acl(SEARCH | DANGEROUS),
    row("ft._list", 1, 0).acl(SEARCH | acl::ADMIN),
    row("ft._stamp", 5, WRITE).acl(SEARCH),
    row("ft.aggregate", -3, READONLY).acl(SEARCH),
    row("ft.aliasadd", 3, WRITE | DENYOOM).acl(SEARCH),
    row("ft.aliasdel", 2, WRITE).acl(SEARCH),
    row("ft.aliasupdate", 3, WRITE | DENYOOM).acl(SEARCH),
    row("ft.alter", -5, WRITE | DENYOOM).acl(SEARCH),
    row("ft.config", -3, ADMIN | NOSCRIPT | LOADING | STALE).acl(SEARCH),
    row("ft.create", -5, WRITE | DENYOOM).acl(SEARCH),
    row("ft.cursor", -3, READONLY).acl(SEARCH).tips(&["request_policy:special"]),
    row("ft.del", -3, WRITE).acl(SEARCH).keys(&[at(2, RM | DELETE)]),
    row("ft.drop", -2, WRITE).acl(SEARCH | DANGEROUS),
    row("ft.dropindex", -2, WRITE).acl(SEARCH | DANGEROUS),
    row("ft.explain", -3, READONLY).acl(SEARCH),
    row("ft.explaincli", -3, READONLY).acl(SEARCH),
    row("ft.get", 3, READONLY).acl(SEARCH).keys(&[at(2, RO | ACCESS)]),
    row("ft.hybrid", -4, READONLY).acl(SEARCH),
    row("ft.info", 2, 0).acl(SEARCH).tips(&["nondeterministic_output"]),
    row("ft.mget", -3, READONLY).acl(SEARCH).keys(&[from(2, RO | ACCESS)]),
    row("ft.search", -3, READONLY).acl(SEARCH),
];
