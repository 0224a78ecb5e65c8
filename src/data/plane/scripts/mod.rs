//! Scripts and functions: found (`lookup`), run ([`run`]), their calls executed ([`call`]), on stores that they take as they
//! go ([`late_lock`]); told and ended when they take long ([`busy`]), and debugged ([`debugger`]).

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
