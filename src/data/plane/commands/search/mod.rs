//! The FT.* commands.

mod coverage;
mod cursor;
mod definitions;
mod fan_out;
mod job;
mod query;
mod rounds;
mod serve;
mod settings;
mod subrequest;

use crate::request::SessionHandler;

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[
    ("ft._aliasaddifnx", definitions::change),
    ("ft._aliasdelifx", definitions::change),
    ("ft._alterifnx", definitions::change),
    ("ft._createifnx", definitions::create),
    ("ft._dropifx", definitions::change),
    ("ft._dropindexifx", definitions::change),
    ("ft._list", definitions::list),
    ("ft._stamp", definitions::stamp),
    ("ft.aggregate", query::search),
    ("ft.aliasadd", definitions::change),
    ("ft.aliasdel", definitions::change),
    ("ft.aliasupdate", definitions::change),
    ("ft.alter", definitions::change),
    ("ft.config", settings::config),
    ("ft.create", definitions::create),
    ("ft.cursor", cursor::command),
    ("ft.drop", definitions::change),
    ("ft.dropindex", definitions::change),
    ("ft.explain", query::explain),
    ("ft.explaincli", query::explain),
    ("ft.hybrid", query::search),
    ("ft.info", query::info),
    ("ft.search", query::search),
];
