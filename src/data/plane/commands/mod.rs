//! Commands that need the connection, the core or the whole node, one family per file.
//!
//! Each handler is listed in the [registry](crate::registry::Registry) and writes one reply. Commands that
//! need only their keys are in `data/command`.

pub mod acl;
pub mod client_library;

pub mod connection;
pub(crate) mod core_port;
pub mod debug;
mod discovery;
pub mod function;
mod import;
pub mod info;
pub mod introspection;
pub mod memory;
pub(crate) mod scan;
pub mod script;
pub(crate) mod search;
pub mod server;
pub mod slots;
pub mod stats;
