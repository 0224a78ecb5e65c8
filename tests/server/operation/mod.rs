//! Starting, configuring, monitoring and stopping a node.

mod config_set;
mod crash_log;
pub mod http;
pub mod manual;
mod memory;
mod platforms;
mod recipes;
mod saved_config;
mod service;
mod shutdown;
mod signals;
mod startup;
pub mod status_page;
mod text_files;
mod warnings;
