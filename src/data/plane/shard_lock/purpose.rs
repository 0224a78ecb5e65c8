//! The kinds of work that lock shards.

use crate::message::hop::HopBatch;
use crate::message::{GlobalOp, ThreadId};
use crate::request::Work;
use crate::round_lock::NoRounds;
use crate::wakeups::ParkedKey;
use coreslot_base::ids::{ClientRef, QueryId};
use std::sync::Arc;

/// A client that shares a lock request.
pub(crate) struct GroupMember {
    pub client: ClientRef,
    /// The command to run, or `None` to run the client's transaction. That transaction has no script.
    pub command: Option<Vec<Vec<u8>>>,
    /// The bytes of further input that the client had sent before the locks were requested.
    pub pipelined: usize,
    /// The shards that it has requested, as a bit set.
    pub cores: u128,
    /// Whether the command is a script. It is given only `cores`.
    pub is_script: bool,
}

/// The work to run once the locks are held.
pub(crate) enum Purpose {
    /// Clients that share one request, to reduce cross-core wakeups.
    Group(Vec<GroupMember>),
    /// A client's script that restarts.
    Script(ClientRef, Vec<Vec<u8>>, Option<Arc<NoRounds>>),
    /// A client's transaction.
    Transaction(ClientRef),
    /// A closure that runs the part of a client's command that needs the locks.
    Work(ClientRef, Work),
    /// A step of background work.
    Background(Work),
    /// The commands that are blocked on a key.
    Wake(ParkedKey),
    /// A client's MIGRATE, with the ID of the migration.
    Migration(ClientRef, u64),
    /// An operation requested by the bus core.
    GlobalOp(QueryId, Box<GlobalOp>),
    /// The script that is running on this core.
    RunningScript,
    /// The script of another core's client.
    ScriptBatch(ThreadId, Box<HopBatch>, Option<Arc<NoRounds>>),
    /// A single write that another core has forwarded. It may wake a blocked command that needs several shards.
    Batch(ThreadId, Box<HopBatch>),
}

impl Purpose {
    /// Returns the client that waits for this work, if it belongs to a single local client.
    pub(crate) fn client(&self) -> Option<ClientRef> {
        match self {
            Purpose::Script(client, ..) | Purpose::Transaction(client) => Some(*client),
            Purpose::Work(client, _) | Purpose::Migration(client, _) => Some(*client),
            Purpose::Background(_) | Purpose::Wake(_) | Purpose::GlobalOp(..) | Purpose::RunningScript => None,
            Purpose::Group(_) | Purpose::ScriptBatch(..) | Purpose::Batch(..) => None,
        }
    }

    pub(crate) fn is_for(&self, client: ClientRef) -> bool {
        self.client() == Some(client)
            || matches!(self, Purpose::Group(group) if group.iter().any(|member| member.client == client))
    }
}
