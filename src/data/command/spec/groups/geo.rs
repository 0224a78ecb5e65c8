//! Commands on geospatial indexes.

use crate::spec::flags::access::{ACCESS, OW, RO, RW, UPDATE};
use crate::spec::flags::acl;
use crate::spec::flags::flag::{DENYOOM, READONLY, WRITE};
use crate::spec::keys;
use crate::spec::row::{Row, after, at, row};

pub(crate) const ROWS: &[Row] = &[
    row("geoadd", -5, WRITE | DENYOOM).acl(acl::GEO).keys(&[at(1, RW | UPDATE)]),
    row("geodist", -4, READONLY).acl(acl::GEO).keys(&[at(1, RO | ACCESS)]),
    row("geohash", -2, READONLY).acl(acl::GEO).keys(&[at(1, RO | ACCESS)]),
    row("geopos", -2, READONLY).acl(acl::GEO).keys(&[at(1, RO | ACCESS)]),
    row("georadius", -6, WRITE | DENYOOM)
        .acl(acl::GEO)
        .keys(&[at(1, RO | ACCESS), after("STORE", 6, 0, OW | UPDATE), after("STOREDIST", 6, 0, OW | UPDATE)])
        .get_keys(keys::georadius::<6>),
    row("georadius_ro", -6, READONLY).acl(acl::GEO).keys(&[at(1, RO | ACCESS)]),
    row("georadiusbymember", -5, WRITE | DENYOOM)
        .acl(acl::GEO)
        .keys(&[at(1, RO | ACCESS), after("STORE", 5, 0, OW | UPDATE), after("STOREDIST", 5, 0, OW | UPDATE)])
        .get_keys(keys::georadius::<5>),
    row("georadiusbymember_ro", -5, READONLY).acl(acl::GEO).keys(&[at(1, RO | ACCESS)]),
    row("geosearch", -7, READONLY).acl(acl::GEO).keys(&[at(1, RO | ACCESS)]),
    row("geosearchstore", -8, WRITE | DENYOOM).acl(acl::GEO).keys(&[at(1, OW | UPDATE), at(2, RO | ACCESS)]),
];
