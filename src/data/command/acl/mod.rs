//! ACL: who may use which commands on which keys and channels.
//!
//! [`Users`] is an immutable table. On each change, the bus core builds a new one and sends every data core an `Arc` of it. Each
//! connection holds an `Arc` of its own [`User`], so checking a command needs no synchronization.
//!
//! ```text
//! Users -> User: on/off, passwords
//!            -> Selector (the root): commands, key patterns, channel patterns, databases
//!            -> Selector "(...)": the same fields; a single selector must allow the whole command
//! ```
//!
//! This module contains only plain data and pure functions, so any thread can use it. Its behavior, its messages and their
//! order follow Redis 7.0.15.

mod check;
mod commands;
mod databases;
mod log;
mod selector;
mod stored;
mod user;
mod users;

#[cfg(test)]
mod tests;

pub use check::{Denied, sort_refusal};
pub use commands::Commands;
pub use log::{Context, DenialLog, Entry, Reason};
pub use selector::{RuleError, Selector};
pub use user::{DEFAULT, User};
pub use users::{Users, merge_selectors};
