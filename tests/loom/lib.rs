//! Builds only the inter-core queues and their tests, so that loom can explore every interleaving.
#![allow(dead_code, reason = "these tests use only part of the mesh module")]

#[path = "../../src/mesh/mod.rs"]
pub mod mesh;
