//! One core's keys and values, and their RDB format.
#![warn(missing_docs)]

mod codec;
pub mod key;
pub mod load;
pub mod origin;
pub mod rdb;
pub mod store;
pub mod types;
pub mod waiter;

#[cfg(test)]
coreslot_base::before_main!(coreslot_base::simulation::install_for_unit_tests());
