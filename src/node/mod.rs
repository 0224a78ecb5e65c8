//! A node put together: configuration, files, threads.

pub mod aof;
pub mod boot;
pub mod bulk_file;
pub mod config;
pub mod controller;
pub mod folder;
pub mod greeting;
pub mod http;
pub mod listeners;
mod load;
pub mod loader;
pub mod log;
pub mod memory_monitor;
pub mod nodes_file;
pub mod open_files;
pub mod pid_file;
pub mod pinning;
pub mod placement;
mod progress;
pub mod resolver;
pub mod saver;
pub mod service;
pub mod simple_client;
pub mod snapshot_file;
pub mod start_error;
pub mod syslog;
pub mod title;
