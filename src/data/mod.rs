//! The data plane: client handling, command execution and storage on a data core.

pub mod acl;
pub(crate) mod codec;
pub mod command;
pub mod exec;
pub mod key;
pub mod load;
pub mod origin;
pub mod plane;
pub mod rdb;
pub mod rewritten;
pub mod route;
pub mod script;
pub mod store;
pub mod subscribers;
pub mod types;
pub mod waiter;
pub mod write_log;
