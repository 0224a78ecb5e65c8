//! Scripts and functions: lookup, execution ([`run`]), command calls ([`call`]), locking on demand ([`late_lock`]),
//! timeouts ([`busy`]) and debugging ([`debugger`]).

pub mod busy;
pub mod call;
pub mod debugger;
pub mod job;
pub mod late_lock;
pub(crate) mod lookup;
pub mod run;

#[cfg(test)]
mod debugger_tests;
#[cfg(test)]
mod exploit_tests;
#[cfg(test)]
mod late_lock_tests;
