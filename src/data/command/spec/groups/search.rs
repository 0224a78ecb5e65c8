//! Search commands. The names that start with `ft._`, except `ft._list`, are those that a Redis primary replicates.

use crate::spec::flags::acl::{DANGEROUS, SEARCH};
use crate::spec::flags::flag::{DENYOOM, READONLY, WRITE};
use crate::spec::row::{Row, row};

pub(crate) const ROWS: &[Row] = &[
    row("ft._aliasaddifnx", 3, WRITE | DENYOOM).acl(SEARCH),
    row("ft._aliasdelifx", 2, WRITE).acl(SEARCH),
    row("ft._alterifnx", -5, WRITE | DENYOOM).acl(SEARCH),
    row("ft._createifnx", -5, WRITE | DENYOOM).acl(SEARCH),
    row("ft._dropifx", -2, WRITE).acl(SEARCH | DANGEROUS),
    row("ft._dropindexifx", -2, WRITE).acl(SEARCH | DANGEROUS),
    row("ft._list", 1, READONLY).acl(SEARCH),
    row("ft.aliasadd", 3, WRITE | DENYOOM).acl(SEARCH),
    row("ft.aliasdel", 2, WRITE).acl(SEARCH),
    row("ft.aliasupdate", 3, WRITE | DENYOOM).acl(SEARCH),
    row("ft.alter", -5, WRITE | DENYOOM).acl(SEARCH),
    row("ft.create", -5, WRITE | DENYOOM).acl(SEARCH),
    row("ft.drop", -2, WRITE).acl(SEARCH | DANGEROUS),
    row("ft.dropindex", -2, WRITE).acl(SEARCH | DANGEROUS),
    row("ft.info", 2, READONLY).acl(SEARCH).tips(&["nondeterministic_output"]),
    row("ft.search", -3, READONLY).acl(SEARCH),
];
