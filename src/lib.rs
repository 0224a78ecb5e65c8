//! coreslot: a Redis Cluster node. One process for each machine; in it, each pinned CPU core owns a share of the 16384
//! hash slots. This page is the map: what there is, where it is, and what holds everywhere.
//!
//! # The picture
//!
//! ```text
//!              clients: RESP2, RESP3                            signals, redis.conf, nodes.conf, log
//!        canonical port |        | core ports                                 |
//!   +-------------------v--------v---+                              +---------v----------------+
//!   | data core 0                    |    mesh: one queue for each  | bus core                 |
//!   |   ring     its sockets         | <--- ordered pair of  -----> |   control plane: cluster |
//!   |   plane    its clients         |      threads                 |   configuration          |
//!   |   store    slots 0-3, 8-11 ..  | <-----------+                |   CONFIG CLUSTER SHUTDOWN|
//!   +--------------------------------+             |                +--------------------------+
//!   +--------------------------------+             |
//!   | data core 1                    | <-----------+
//!   |   the same, slots 4-7, 12-15 ..|
//!   +--------------------------------+
//! ```
//!
//! Two planes, which never import each other. The **data plane** ([`data`]) is what a data core does with its clients and
//! its slots; there is one for each data core. The **control plane** ([`cluster`]) is what the node knows of its
//! cluster; there is one, on the bus core. They share the words of [`contract`]: immutable snapshots of the settings
//! and of the topology, which the bus core makes and every data core holds an `Arc` of. Both planes are *sans-I/O*: they
//! are told what came in and what time it is, and leave what is to go out. The threads that own sockets, queues and clocks
//! are in [`cores`].
//!
//! # The life of a command
//!
//! ```text
//! bytes -> parse a batch -> look up the commands -> hash the keys, fetch their tables' lines -> for each command:
//!   route -> here:   execute on this core's store -> the turn's output
//!         -> hop:    with the turn's other commands to the core that owns the slot; the reply's place is kept
//!         -> span:   borrow the stores it needs, execute here, give them back     (standalone nodes only)
//!         -> proxy:  over a link to the node that owns the slot                   (clients that have asked for it)
//!         -> refuse: MOVED, CROSSSLOT, CLUSTERDOWN
//! one send a client -> one io_uring_enter for all of the turn
//! ```
//!
//! A turn of a core ([`cores::data_core`]) takes messages, completions and due background work, and ends with the one
//! system call that sends all replies and sleeps. A send is `SKIP_SUCCESS`: one that the socket took whole leaves no
//! completion, so the turn's output buffer is free again when the call returns. What a full socket left over is sent from
//! a buffer of its own. A long string is not copied for GET: it is *attached* to the output, and sent from where it lies.
//! A long value is received into memory of its own, which SET keeps unless it hops ([`data::plane::client::long_argument`]).
//!
//! A core's store is a value ([`data::store::Store`]), made of one arena of cells and one table of handles for each
//! slot, 64-byte lines of them; the tables are our own (hashbrown serves the maps that are not hot). Because a store is a
//! value, it can be *lent*: a command or transaction of a standalone node whose keys lie on several cores asks their cores
//! for their stores in ascending order, so that two never wait for each other, executes while it holds them, and sends them
//! home ([`data::plane::cross_core::locking`]). In a cluster, where commands keep to one slot, a transaction borrows at
//! most one, but that a script may use keys of any slot of the node: it borrows the other stores late, as it runs
//! ([`data::plane::scripts::late_lock`]).
//!
//! # Words
//!
//! | word | meaning |
//! |---|---|
//! | data core | a pinned thread that serves clients and owns a share of the slots |
//! | bus core | the thread of the control plane: gossip, failover, CONFIG, full syncs, parsing a primary's stream |
//! | turn | one round of a core's loop: everything that has come is dealt with, then all replies leave in one system call |
//! | plane | the state and code of a core without its sockets, threads and clocks |
//! | store | the data of one core, as a value that can be lent |
//! | hop | a command that another core executes; a *batch* is all of them for one core in one turn |
//! | round | all batches that a core sends off at the end of a turn; every core takes rounds in the same order |
//! | halt | a moment in which no command is under way on any core, so that slots can change cores |
//! | borrow | to have other cores' stores for a command or transaction; *late borrow*: while a script runs |
//! | span | what lies in several cores, or on one stretch of a buffer |
//! | query, notice, global op | what cores say to each other: with an answer, without one, at one moment for all (an *event* is one of a key, as in Redis) |
//! | stall | to keep a client's input until it may go on |
//! | write log | what a core's commands changed, on its way to replicas and the append-only file |
//! | cut | a moment of the whole node: the place of a snapshot in the write log, or ([`mesh::Cut`]) what cores had sent by then |
//! | applying | executing what the node's primary sends |
//! | inquiry | a node asks others whether they hear one that does not answer it |
//! | open slot | one that is on its way to another node, or from one |
//! | takeover | a replica becomes primary; *planned* by CLUSTER FAILOVER, else after an election |
//! | lease | the time for which a primary knows that nobody is elected in its place |
//! | heir | a replica that may be elected, and whose acknowledgements count for `ack-policy` |
//! | successor | a replica that could be elected without hearing its primary again; a *briefing* tells it which slots are open |
//! | call, wave | a command that the proxy has sent to a node; all that one client has under way |
//! | controller | the bus core's part that executes what concerns the whole node |
//!
//! # Where is ...
//!
//! | question | answer |
//! |---|---|
//! | where does SET run? | `data/command/string/set.rs`, called by [`data::plane::dispatch`] |
//! | which commands are there? | one row each in `data/command/spec`, joined with their code by [`data::plane::registry`] |
//! | which arguments of a command are keys? | [`data::command::spec::keys`], for routing, ACL, COMMAND GETKEYS and the proxy |
//! | where is MOVED, CROSSSLOT, CLUSTERDOWN decided? | [`data::route`] |
//! | which core owns a slot? | [`slot::owner`] |
//! | how do slots change cores while they are served? | `data/plane/reassign`; when: `node/controller/data_cores.rs` |
//! | why does a pipeline to several cores keep its order? | `data/plane/cross_core/round.rs`; in the log: `replication/sequencer.rs` |
//! | how do several cores answer one command (DBSIZE)? | [`data::plane::cross_core::query`] |
//! | which cores receive a PUBLISH? | `data/subscribers.rs`, `data/plane/push/publish.rs` |
//! | why does SCAN at a core port keep to its core (`core-port-shards`)? | `data/plane/commands/core_port.rs` |
//! | how does MULTI span cores? | [`data::plane::cross_core::transaction`], [`data::plane::cross_core::locking`] |
//! | why does no packet come between DELSLOTS and ADDSLOTS in a MULTI? | `data/plane/cross_core/slot_changes.rs` |
//! | how do stores that are lent one after the other show one moment? | `data/plane/cross_core/locking/catch_up.rs` |
//! | how does one borrow do for many clients? | `data/plane/cross_core/locking/joint.rs` |
//! | what do cores say to each other? | [`data::plane::message`] |
//! | how do small hashes share their fields? | [`data::types::hash::record`] |
//! | where do keys expire, where are they evicted? | `data/store/expiry.rs`, `eviction.rs`; when: [`data::plane::cron`] |
//! | who judges `maxmemory` and `maxmemory-clients`, which are the node's? | [`data::plane::memory_limit::maxmemory`], [`data::plane::memory_limit::client_eviction`], by what cores show each other: [`data::plane::memory_limit::usage`] |
//! | who answers CLUSTER SLOTS? | [`cluster::command`], on the bus core |
//! | how does a packet come from another node, and go to it? | [`cores::bus::links`], [`cluster::wire`], [`cluster::gossip`] |
//! | what if a primary starts with less data than its replicas have? | `cluster/failover/comparison.rs` |
//! | why does no key get lost while a slot moves? | `cluster/failover/successors.rs`, `cluster/gossip/arrivals.rs`; as a whole: `cluster/handover.rs` |
//! | where does MIGRATE run? | `data/plane/cross_core/migrate.rs`, over a link of the data core ([`data::plane::links`]) |
//! | what does the control plane have done, and in which order? | `node/controller/cluster.rs` |
//! | ASK, ASKING, TRYAGAIN, READONLY? | [`data::route`], `data/plane/slot_access.rs` |
//! | which directives are there, and what do they do? | one row each in [`node::config::table`] |
//! | where does EVAL run? | `data/plane/scripts/run.rs`, on the interpreter of [`data::script`]; KEYS, calls and replies travel by `data/script/stack.rs` |
//! | who talks to the debugger of scripts (`redis-cli --ldb`)? | [`data::plane::scripts::debugger`], `data/script/engine/debugger.lua` |
//! | why does a cause come before its effect, whichever cores they go by? | [`mesh`] |
//! | which CPU does a core run on? | [`node::pinning`] |
//! | what waits until a script or transaction has ended? | [`data::plane::cross_core::quiesce`]: roles, slots, rights, pauses |
//! | what becomes of what a client has sent that is gone? | [`data::plane::connection_end`] |
//! | how does a script use keys of other cores that it has not named? | [`data::plane::scripts::late_lock`] |
//! | how do BLPOP and its kin wait? | `data/plane/cross_core/blocking.rs` |
//! | who may use which command? | [`data::acl`]; where that is asked: `data/plane/commands/acl.rs`; who changes it: `node/controller/acl.rs` |
//! | what does MONITOR see? | [`data::plane::push::monitor`] |
//! | who is told that a key it has read has changed (CLIENT TRACKING)? | [`data::plane::push::invalidation`] |
//! | where is a vote cast? | `cluster/failover/vote.rs`; where a node is suspected: `cluster/gossip/failure.rs`, `crash.rs` |
//! | how does a write reach the disk? | [`cores::commit`], [`node::aof`], `node/controller/aof.rs`; whole data: `node/controller/rdb.rs` |
//! | how is data loaded at the start? | `node/controller/loading.rs`, then `loading/start.rs` |
//! | how does what cores change reach replicas? | [`data::plane::replication::write_log`], [`cores::commit`], then [`replication`]; if one falls behind: `replication/primary.rs` |
//! | what does a reply wait for under `ack-policy`? | [`data::plane::replication::confirm`]; why that is enough: [`cluster::lease`], `cluster/failover/heir.rs` |
//! | how do many writes share one sync? | [`data::plane::replication::sync_group`], `cores/data_core/gathering.rs` |
//! | how are commands sent on to other nodes? | [`data::plane::proxy`] |
//! | where is TLS? | [`tls`]: bytes in, bytes out; clients' connections: `cores/data_core/secure.rs`, other nodes': `cores/bus/tls.rs` |
//! | what does the status page show, where do metrics come from? | [`node::http`] |
//! | what do `coreslot top` and `coreslot check` do? | [`tools`] |
//! | how does a node start and end? | [`node::boot`]; CONFIG SET: [`node::controller`] |
//! | what bounds are there? | [`base::limits`], all of them |
//! | what does an error say? | [`resp::error`], if more than one place says it |
//!
//! # To read, in this order
//!
//! [`base`], [`slot`], [`resp`] (an afternoon), then [`data::store`], [`data::exec`] and [`data::command`], then
//! [`data::plane`] in the order of its header, then [`cores::data_core`] with [`ring`] and [`mesh`]; [`contract`],
//! [`cluster`] and [`node`] when you need them.
//!
//! # Layers
//!
//! ```text
//! base <- slot, resp, ring, mesh, tls <- contract <- data | cluster | replication <- cores <- node <- tools <- main
//! ```
//!
//! Imports go down only. `tests/tidy` holds the code to it, and to these: only `ring` names io_uring, only `mesh`
//! atomics, only `cores` glommio, only `tls` OpenSSL; sockets are for `ring`, `cores` and `node`; no file is longer than
//! can be read in one go.
//!
//! # Invariants: what there is not
//!
//! - No lock around a store. What two threads both know is immutable or moves, except for per-core statistics
//!   ([`mesh::shared_stats`]), the directory of subscribers, the permit of scripts ([`data::plane::scripts::late_lock`]) and the
//!   queue of log batches, which a core locks once per turn ([`cores::commit`]). The allocator ([`base::heap`]) has a lock per
//!   core, which another core takes when it frees memory from there.
//! - A command that needs another core suspends its client, not its core. A core waits only for those locks, for the preceding
//!   ordered flush of the [`mesh`], and for its own `write` to the AOF.
//! - No clock, no socket, no random source in the planes: the same calls make the same replies, which is how
//!   `data/plane/tests.rs` tries thousands of interleavings of several cores on one thread.
//! - No reply out of order: each client has one queue of places, taken when its commands are read.
//! - No unbounded queue: what is full pushes back, at last to the client's socket, which is not read.
//! - No background step whose time grows with the data: tables grow slot by slot, memory is freed in small steps,
//!   nothing forks.
//! - No `unsafe` but in `ring` and a few small files (`base/pages.rs`, `base/prefetch.rs`, `base/environment.rs`, `mesh/queue.rs`,
//!   `data/script/bridge.rs`, `data/script/stack.rs`, `tls/native.rs`, `node/log/crash.rs`,
//!   two places in `cores/bus/socket.rs`); each says why,
//!   and each block carries its proof.
//!
//! And what is weaker than in Redis, on a standalone node with several data cores: KEYS and DBSIZE take the cores one by
//! one, and a command that spans cores may run between two parts. (FLUSHALL and SWAPDB borrow every store.) A batch whose
//! replies take more than 8 MiB is executed in parts, and others are served between these. In a cluster, a function or `#!lua`
//! script that looks at all keys for the first time, after a write, can be denied that call (TRYAGAIN).
#![warn(missing_docs)]

pub mod base;
pub mod cluster;
pub mod contract;
pub mod cores;
pub mod data;
pub mod mesh;
pub mod node;
pub mod replication;
pub mod resp;
pub mod ring;
pub mod slot;
pub mod tls;
pub mod tools;
