//! Builds only the inter-core queues and their tests, so that loom can explore every interleaving.
#![allow(dead_code, reason = "the node uses what the tests do not")]

#[path = "../../src/mesh/mod.rs"]
pub mod mesh;
