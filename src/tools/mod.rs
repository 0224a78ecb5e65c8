//! The subcommands of the binary: `coreslot cluster`, `coreslot check` and `coreslot top`.

mod access;
mod archive;
pub mod cluster;
mod commands;
mod guard;
pub mod inspect;
mod progress;
pub mod top;

/// The result type of the tools. An error is a message for the operator.
type Result<T = ()> = std::result::Result<T, String>;
