//! The data plane: client handling, command execution and storage on a data core. Its crates form a chain:
//! `storage <- command <- script <- plane`. `search` lies between `storage` and `plane`.

#[doc(inline)]
pub use {
    coreslot_command::{self as command, acl, exec, rewritten, route},
    coreslot_plane::{self as plane, subscribers, write_log},
    coreslot_script as script,
    coreslot_storage::{key, load, origin, rdb, store, types, waiter},
};
