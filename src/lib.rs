//! coreslot is a Redis Cluster node with one process per machine. Each pinned *data core* owns a share of the 16384 hash slots,
//! and a *bus core* runs gossip, failover and node-wide commands. `docs/architecture.md` explains the design, with diagrams.
//!
//! # Layers
//!
//! ```text
//! base <- slot, resp, ring, mesh, tls <- contract <- data | cluster | replication <- cores <- node <- tools <- main
//! ```
//!
//! Each layer below `tools` is a crate, which this one re-exports. [`data`] has five.
//!
//! Imports only go left. Only `ring` uses io_uring, only `mesh` atomics, only `cores` glommio and only `tls` OpenSSL. Sockets
//! belong to `ring`, `cores` and `node`. `tests/tidy` enforces this.
//!
//! # Map
//!
//! | subject | module |
//! |---|---|
//! | limits | [`base::limits`] |
//! | settings and topology, as immutable snapshots | [`contract`] |
//! | the command table, and which arguments are keys | [`data::command::spec`] |
//! | handlers, such as `string/set.rs` | [`data::command`], called by [`data::plane::dispatch`] |
//! | keys, expiry, snapshots; collections | [`data::store`]; [`data::types`] |
//! | the definition of each value type | [`data::types::value`] |
//! | MOVED, ASK, CROSSSLOT, CLUSTERDOWN | [`data::route`] |
//! | which core owns a slot, and how that changes | [`slot::owner`], `slot/layout.rs`, [`data::plane::reassign`] |
//! | hops, shard locks, transactions, blocking commands | [`data::plane::cross_core`], [`data::plane::message`] |
//! | eviction and defragmentation | [`data::plane::memory_limit`] |
//! | replicated objects without keys; how definitions reach all primaries | `data/plane/catalogue`; its `stamps.rs` and `gossip.rs` |
//! | search indexes and queries; aggregation; vectors | `data/search`; its `aggregate` and `command`; its `vector` |
//! | a query's path across cores and shards | `data/plane/commands/search`, `data/plane/proxy/subrequests.rs` |
//! | Lua | [`data::script`], [`data::plane::scripts`] |
//! | pub/sub, tracking, MONITOR | [`data::plane::push`] |
//! | ACLs; the proxy | [`data::acl`]; [`data::plane::proxy`] |
//! | the event loops | [`cores::data_core`], [`cores::bus`] |
//! | how many cores are active, and who runs the others | `cores/data_core/load.rs`, `cores/data_core/hosting.rs` |
//! | a write's path to the AOF and replicas | [`data::plane::replication`], [`replication::commit`], [`cores::commit`], [`node::aof`] |
//! | a replica's path from the socket to the stores | [`cores::stream`], [`replication::apply_queue`], [`replication::upstream`] |
//! | saving and loading | [`node::snapshot_file`], [`node::loader`], [`data::load`] |
//! | gossip, failover, slot ownership | [`cluster`] |
//! | who may lead a shard | `cluster/succession.rs` |
//! | startup; CONFIG, SAVE, slot migration | [`node::boot`]; [`node::controller`] |
//! | directives; metrics and the status page | [`node::config::table`]; [`node::http`] |
//! | the flight recorder | `data/plane/recorder`, `node/recorder.rs` |
//! | health rules; zones | [`node::health`]; [`node::placement`] |
//! | backup, restore, import and the other subcommands | [`tools`] |
//! | when a tool may destroy a copy | `tools/guard.rs` |
//! | `cluster apply`, and the Helm chart's pod that runs it | `tools/cluster/apply.rs`, `tools/cluster/keeper.rs` |
//!
//! # Invariants
//!
//! - One thread at a time holds a store. A sleeping core may lend its whole state. Cores share only statistics,
//!   the directories of subscribers and tracking clients, script texts, the script permit, the verdicts and time of split commands, the
//!   commit log and the allocator.
//! - A command that needs another core suspends its client, not its core. It waits neither for the [`mesh`] nor for the commit log's
//!   lock. It blocks only for the directories and script texts, a writer's queue, or a small write to an AOF that was recently fast.
//! - Each client gets its replies in order.
//! - Queues are bounded, and backpressure ends at the client's socket.
//! - Background work runs in bounded steps. Snapshots do not fork.
//! - `unsafe` is denied, except in the modules that `git grep 'allow(unsafe_code'` lists, each with its reason.
#![warn(missing_docs)]

pub mod data;
pub mod tools;

#[doc(inline)]
pub use {
    coreslot_base as base, coreslot_cluster as cluster, coreslot_contract as contract, coreslot_cores as cores,
    coreslot_mesh as mesh, coreslot_node as node, coreslot_node::config_key, coreslot_replication as replication,
    coreslot_resp as resp, coreslot_ring as ring, coreslot_slot as slot, coreslot_tls as tls,
};

#[cfg(test)]
base::before_main!(base::simulation::install_for_unit_tests());
base::before_main!(base::version::set_commit(env!("CORESLOT_BUILD_COMMIT")));
