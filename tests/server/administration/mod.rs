//! The command-line tools.

mod cluster_check;
pub mod cluster_tool;
mod group_tools;
mod moving_in;
mod tools;
