//! The rows of the command table, with one file for each command group in Redis's documentation.

pub(crate) mod bitmap;
pub(crate) mod bloom;
pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod generic;
pub(crate) mod geo;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod json;
pub(crate) mod list;
pub(crate) mod pubsub;
pub(crate) mod scripting;
pub(crate) mod search;
pub(crate) mod server;
pub(crate) mod set;
pub(crate) mod sorted_set;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod transactions;

use super::doc::Doc;
use super::docs;
use super::row::Row;

/// Commands of one group, with their documentation in the same order.
pub(super) struct Group {
    pub(super) name: &'static str,
    pub(super) rows: &'static [Row],
    pub(super) docs: &'static [Doc],
}

pub(super) const GROUPS: &[Group] = &[
    Group { name: "string", rows: string::ROWS, docs: docs::string::DOCS },
    Group { name: "generic", rows: generic::ROWS, docs: docs::generic::DOCS },
    Group { name: "list", rows: list::ROWS, docs: docs::list::DOCS },
    Group { name: "hash", rows: hash::ROWS, docs: docs::hash::DOCS },
    Group { name: "set", rows: set::ROWS, docs: docs::set::DOCS },
    Group { name: "sorted-set", rows: sorted_set::ROWS, docs: docs::sorted_set::DOCS },
    Group { name: "stream", rows: stream::ROWS, docs: docs::stream::DOCS },
    Group { name: "bitmap", rows: bitmap::ROWS, docs: docs::bitmap::DOCS },
    Group { name: "hyperloglog", rows: hyperloglog::ROWS, docs: docs::hyperloglog::DOCS },
    Group { name: "geo", rows: geo::ROWS, docs: docs::geo::DOCS },
    Group { name: "json", rows: json::ROWS, docs: docs::json::DOCS },
    Group { name: "bloom", rows: bloom::ROWS, docs: docs::bloom::DOCS },
    Group { name: "search", rows: search::ROWS, docs: docs::search::DOCS },
    Group { name: "pubsub", rows: pubsub::ROWS, docs: docs::pubsub::DOCS },
    Group { name: "transactions", rows: transactions::ROWS, docs: docs::transactions::DOCS },
    Group { name: "scripting", rows: scripting::ROWS, docs: docs::scripting::DOCS },
    Group { name: "connection", rows: connection::ROWS, docs: docs::connection::DOCS },
    Group { name: "server", rows: server::ROWS, docs: docs::server::DOCS },
    Group { name: "cluster", rows: cluster::ROWS, docs: docs::cluster::DOCS },
];
