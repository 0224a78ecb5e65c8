//! Replies, formats and clients, compared with Redis and Valkey.

mod clients;
mod generated;
mod json_and_bloom;
mod large_collections;
mod newer_commands;
mod newer_formats;
mod newer_scripts;
mod newer_servers;
mod newer_settings;
mod stock_files;
mod stream_claim;
mod strings;
