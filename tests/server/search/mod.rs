//! Search on one node and across a cluster.

mod aggregation;
mod cluster;
mod definitions;
mod queries;
