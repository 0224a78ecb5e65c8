//! Integration tests: real nodes, real clients and real reference servers, over sockets.
//!
//! They are modules of one binary, which is linked once. `cargo nextest run --test server tls::` runs one module.

mod common;

mod ack_policy;
mod acl_in_cluster;
mod advisories;
mod clients;
mod clients_and_info;
mod cluster_bus;
mod config_set;
mod core_ports;
mod data_cores;
mod failover;
mod first_moments;
mod generated;
mod http;
mod key_permissions;
mod large_collections;
mod large_replies;
mod limits;
mod many_cores;
mod memory;
mod moving_in;
mod newer_commands;
mod newer_formats;
mod newer_servers;
mod one_node_cluster;
mod other_settings;
mod paused_replica;
mod persistence;
mod pipelines;
mod protocol_bad_input;
mod proxy;
mod recipes;
mod replica_disk;
mod replication;
mod resharding;
mod roles;
mod script_limits;
mod service;
mod several_cores;
mod shutdown;
mod signals;
mod slot_migration;
mod slot_migration_failover;
mod snapshots;
mod startup;
mod stream_claim;
mod strings;
mod their_files;
mod tiny_io;
mod tls;
mod tls_nodes;
mod tools;
mod working_dir;
