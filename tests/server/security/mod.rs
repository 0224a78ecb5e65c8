//! ACLs, TLS, and input that must not escape its place.

mod acl_databases;
mod acl_in_cluster;
mod advisories;
mod key_permissions;
mod script_limits;
pub mod tls;
pub mod tls_nodes;
mod user_text;
