//! Many cores behave as one server, and do not delay each other.

pub mod atomicity;
mod core_isolation;
mod core_ports;
pub mod ordering;
mod pinning;
pub mod reassignment;
mod slow_commands;
