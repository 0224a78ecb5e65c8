//! Cross-core queries and their answers.

use crate::Plane;
use crate::message::client_filter::ClientFilter;
use crate::message::script::Kill;
use crate::message::stats::{NodeReport, SaveFacts, StatsReport};
use coreslot_base::ids::{ClientId, CoreId, Db};
use coreslot_command::acl::Users;
use coreslot_contract::node_state::NodeState;
use coreslot_contract::settings::Settings;
use coreslot_contract::topology::Topology;
use coreslot_resp::{Error, Proto};
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use coreslot_storage::store::Store;
use std::any::Any;
use std::sync::Arc;

/// The per-core part of a command. `Plane::on_cores` and `Plane::on_shards` create it and downcast its results.
pub type Task = Arc<dyn Fn(&mut Plane, CoreId) -> Answer + Send + Sync>;

/// A request that expects an answer. A core may also send a query to itself.
#[derive(Clone)]
pub enum Query {
    /// Runs a task on the receiver immediately.
    Run(Task),
    /// A query that needs the receiver's store.
    Store(StoreQuery),
    /// Reads or resets statistics.
    Stats(StatsQuery),
    /// DEBUG SLEEP.
    Sleep(std::time::Duration),
    /// Answered immediately, which confirms that all earlier messages were received.
    Ping,
    /// CLIENT LIST: the lines of the clients that match.
    ClientList(Arc<ClientFilter>),
    /// CLIENT KILL. Returns the IDs of the killed clients.
    ClientKill(Arc<ClientFilter>),
    /// Installs an ACL user table. Also identifies the client that changed the table, if any.
    AdoptUsers(Arc<Users>, Option<ClientId>),
    /// CLIENT PAUSE and UNPAUSE.
    Pause(Option<Pause>),
    /// Pauses writes for a manual failover until a monotonic time in milliseconds. `None` resumes them.
    PauseWrites(Option<u64>),
    /// Pauses writes to slots about to change owner. `None` resumes them.
    PauseSlots(Option<Arc<SlotSet>>),
    /// Answered once all in-flight work of the receiver's clients has completed, including work on other cores.
    Drain,
    /// SCRIPT KILL and FUNCTION KILL.
    KillScript {
        /// Whether this is FUNCTION KILL.
        function: bool,
    },
    /// Installs the node's replication state.
    SetState(Arc<NodeState>),
    /// Installs new settings or a new topology.
    Adopt(Option<Arc<Settings>>, Option<Arc<Topology>>),
    /// Evicts clients as long as the node exceeds `maxmemory-clients` and the receiver has the node's largest client. Returns the
    /// total number of clients that the receiver has evicted.
    EvictClients,
    /// Like `Ping`, but while a script is running, a data core answers only after it has applied the state changes that it
    /// deferred. The bus core answers once all data cores have answered.
    Barrier,
    /// A command the bus core executes. With `QueryId::UNANSWERED`, it is a CLUSTER command from the primary's stream.
    /// INFO, with the lowercase name of each section, also goes to data cores, and each thread answers with its metrics.
    Command(Box<BusCommand>),
}

/// A query to a core's store.
#[derive(Clone)]
pub enum StoreQuery {
    /// Runs a task on the core that holds the store.
    Run(Task),
    /// Counts all keys.
    Size,
    /// Deletes all keys. Answered once the keys are no longer visible. Their memory is freed later.
    Flush,
    /// Counts the keys of a slot in all databases.
    SlotSize(Slot),
    /// Lists the slots that contain keys.
    PopulatedSlots,
    /// Estimates the memory of these slots.
    SlotBytes(Arc<SlotSet>),
    /// Deletes the keys of slots that another node now owns.
    DropSlots(Arc<[Slot]>),
    /// Replaces the set of slots that are hidden from clients while they are imported. Returns 1 if keys may have been lost while
    /// they were hidden.
    HideSlots(Option<Arc<SlotSet>>),
    /// WATCH. Returns the version of each key, or 0 for a key of another shard.
    Watch(Db, Arc<[Box<[u8]>]>),
}

/// A query for a core's statistics.
#[derive(Clone)]
pub enum StatsQuery {
    /// The metrics for INFO and related commands.
    Report {
        /// Whether to include per-command statistics, which make up most of the report's size.
        commands: bool,
    },
    /// All metrics, with client statistics from the last tick.
    Scrape,
    /// The receiver's count of changes to the data set.
    Changes,
    /// CONFIG RESETSTAT.
    ResetStats,
}

/// A command forwarded to the bus core.
#[derive(Clone)]
pub struct BusCommand {
    /// The whole command.
    pub args: Vec<Vec<u8>>,
    /// Further CLUSTER commands to execute in the same step if possible. The reply has one line per executed command.
    pub followers: Vec<Vec<Vec<u8>>>,
    /// The reply protocol.
    pub proto: Proto,
    /// The issuing client.
    pub client: ClientId,
    /// Whether the client is on this machine.
    pub local: bool,
    /// The local address of the client's connection, without the port.
    pub reached: String,
    /// Whether the client's connection uses TLS.
    pub tls: bool,
    /// The number of keys on the node, or in the slot for a single-slot command, if the sender has counted them. In a transaction
    /// only the sender can count keys, because it holds all shards.
    pub keys: Option<u64>,
    /// A monotonic time in nanoseconds by which all of the client's answered commands had completed. `u64::MAX` means the current
    /// time. Used by WAIT and WAITAOF.
    pub answered_ns: u64,
}

impl BusCommand {
    /// Wraps a command that needs no client, such as one from the primary's stream.
    pub(crate) fn replicated(args: Vec<Vec<u8>>) -> BusCommand {
        BusCommand {
            args,
            followers: Vec::new(),
            proto: Proto::Resp2,
            client: ClientId(0),
            local: false,
            reached: String::new(),
            tls: false,
            keys: None,
            answered_ns: u64::MAX,
        }
    }
}

/// The answer to a query.
pub enum Answer {
    /// An acknowledgement without a result.
    Done,
    /// The result of a [`Task`].
    Value(Box<dyn Any + Send>),
    /// A number.
    Count(u64),
    /// A list of numbers, such as key versions or client IDs.
    Counts(Vec<u64>),
    /// CLIENT LIST lines.
    Clients(Vec<(ClientId, String)>),
    /// A core's metrics.
    StatsReport(Box<StatsReport>),
    /// Replication and persistence metrics from the bus core.
    Replication(Box<(NodeReport, SaveFacts)>),
    /// The stores left over after the data set was replaced or merged. The receiver must free them.
    Stores(Vec<Box<Store>>),
    /// The result of killing a script.
    Kill(Kill),
    /// An encoded reply or an error.
    Reply(Result<Vec<u8>, Error>),
    /// The reply to a CLUSTER command. The receiver may have deferred state changes during a script or transaction, and must
    /// apply them before it replies to the client. The other cores have already applied the command's changes.
    ReplyAfterChanges(Vec<u8>),
}

/// An active CLIENT PAUSE.
#[derive(Clone, Copy, Debug)]
pub struct Pause {
    /// The monotonic time in milliseconds at which the pause ends.
    pub until: u64,
    /// Whether all commands are paused, instead of only writes.
    pub all: bool,
}
