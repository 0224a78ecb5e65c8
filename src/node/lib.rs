//! Assembles a node from its configuration, files and threads.
#![warn(missing_docs)]

pub mod aof;
pub mod boot;
pub mod bulk_file;
pub mod config;
pub mod controller;
pub mod folder;
pub mod greeting;
pub mod health;
pub mod http;
pub mod listeners;
mod load;
pub mod loader;
pub mod log;
pub mod memory_monitor;
pub mod nodes_file;
#[doc(hidden)]
pub mod nodes_reply;
pub mod open_files;
pub mod pid_file;
pub mod pinning;
pub mod placement;
mod progress;
mod recorder;
pub mod resolver;
mod rollback_files;
pub mod saver;
mod sentinel;
pub mod service;
pub mod simple_client;
pub mod snapshot_file;
pub mod start_error;
pub mod syslog;
pub mod title;

#[cfg(test)]
coreslot_base::before_main!(coreslot_base::simulation::install_for_unit_tests());
