//! Scripts and functions: a data core's Lua interpreter, its sandbox and the script cache.
//!
//! ```text
//! EVAL -> Engine::start -> a coroutine with its own stack: prelude.lua, the script
//!                            | redis.call(...)          | time slice expired
//!         Step::Call  <------+                          |
//!         Step::Slice <---------------------------------+
//!         Step::Done  <- the script's value as a reply
//! ```
//!
//! The engine never accesses the core's data. To call a command, a script yields; the core executes the command and resumes it
//! with the reply. A script also yields when its time slice expires, so that the core can serve other clients. Each engine
//! belongs to its data core's thread. A script runs on the core that owns its keys, and every core can run every script.
//! State that outlives a script belongs to the node: see `ambient.rs` and `engine/shared.rs`.
//!
//! Invariants: an engine runs at most one script at a time. The tables that scripts share are read-only (`prelude.lua`, `patches.h`). Memory
//! is bounded by `SCRIPT_MEMORY`, and recursion depth by Lua's limits and the stack size.
#![warn(missing_docs)]

mod ambient;
pub mod api;
pub mod bridge;
mod builtin;
mod call;
mod convert;
pub mod engine;
#[cfg(test)]
mod exploits;
pub mod functions;
mod guards;
mod json_options;
pub mod known;
pub mod library;
pub mod native;
mod number_text;
pub mod reach;
pub mod registration;
mod stack;
#[doc(hidden)]
pub mod texts;

#[cfg(test)]
coreslot_base::before_main!(coreslot_base::simulation::install_for_unit_tests());

pub use engine::{Engine, Invocation, Outcome, Step};
