//! Cross-core queries and their answers.

use crate::base::ids::{ClientId, ClientRef, CoreId, Db};
use crate::base::number;
use crate::contract::node_state::NodeState;
use crate::contract::settings::Settings;
use crate::contract::topology::Topology;
use crate::data::acl::{Entry, Users};
use crate::data::command::keyspace::KeyBatch;
use crate::data::command::{digest, hotkeys, slowlog};
use crate::data::key::KeyHasher;
use crate::data::plane::message::client_filter::ClientFilter;
use crate::data::plane::message::script::Kill;
use crate::data::plane::message::stats::{NodeReport, SaveFacts, StatsReport};
use crate::data::route::SlotService;
use crate::data::store::{Deadline, Prefixes, Store};
use crate::resp::{Error, Proto};
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use std::sync::Arc;

/// The databases that an operation applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All of them.
    All,
    /// This one.
    One(Db),
}

/// A query to a core, which may be the sender.
#[derive(Clone)]
pub enum Query {
    /// Needs the receiver's store.
    Store(StoreQuery),
    /// Reads or resets statistics.
    Stats(StatsQuery),
    /// DEBUG.
    Debug(DebugAction),
    /// Answered at once: the receiver has taken all earlier messages.
    Ping,
    /// PUBSUB CHANNELS, NUMSUB, NUMPAT and their sharded forms.
    PubSub(PubSubQuery),
    /// CLIENT LIST: the lines of the clients that match.
    ClientList(Arc<ClientFilter>),
    /// CLIENT KILL. Returns the count.
    ClientKill(Arc<ClientFilter>),
    /// Installs a user table. Names the client that changed it, if any.
    AdoptUsers(Arc<Users>, Option<ClientId>),
    /// This core has MONITOR clients.
    Monitor(CoreId),
    /// ACL LOG.
    Denials,
    /// ACL LOG RESET.
    DenialsReset,
    /// CLIENT PAUSE and UNPAUSE.
    Pause(Option<Pause>),
    /// Pauses writes for a manual failover until a Unix time in milliseconds. `None` resumes them.
    PauseWrites(Option<u64>),
    /// Pauses writes to slots about to change owner. `None` resumes them.
    PauseSlots(Option<Arc<SlotSet>>),
    /// Answered once the work that the receiver's clients have in flight, on any core, has drained.
    Quiet,
    /// SCRIPT LOAD: its SHA-1.
    LoadScript(Arc<[u8]>),
    /// SCRIPT FLUSH.
    FlushScripts,
    /// SCRIPT KILL and FUNCTION KILL.
    KillScript {
        /// Whether this is FUNCTION KILL.
        function: bool,
    },
    /// Installs the node's replication state.
    Stand(Arc<NodeState>),
    /// CLIENT UNBLOCK. Returns whether the client was blocked.
    Unblock {
        /// The client.
        id: ClientId,
        /// Whether to send an error instead of the timeout reply.
        with_error: bool,
    },
    /// Looks up a client by ID.
    FindClient(ClientId),
    /// Replaces a core's broadcast tracking prefixes.
    TrackPrefixes(CoreId, Prefixes),
    /// Installs new settings or a new topology.
    Adopt(Option<Arc<Settings>>, Option<Arc<Topology>>),
    /// Evicts clients while the node exceeds `maxmemory-clients` and the receiver has the largest. Returns its total
    /// eviction count.
    EvictClients,
    /// Answers when everything sent before has been seen.
    Barrier,
    /// A command the bus core executes.
    Command(Box<BusCommand>),
}

/// A query to a core's store.
#[derive(Clone)]
pub enum StoreQuery {
    /// DEBUG.
    Debug(StoreDebug),
    /// Another query, for which no key counts as expired.
    IgnoringExpiry(Box<StoreQuery>),
    /// DBSIZE.
    Size(Scope),
    /// KEYS.
    Keys {
        /// Which database.
        db: Db,
        /// The glob.
        pattern: Arc<[u8]>,
    },
    /// FLUSHALL and FLUSHDB. Answered when the keys can't be seen any more; memory is freed later.
    Flush(Scope),
    /// SWAPDB.
    Swap(Db, Db),
    /// RANDOMKEY: how many keys there are, and one at random.
    RandomKey {
        /// Which database.
        db: Db,
    },
    /// SCAN of one core's part.
    Scan(Box<ScanPart>),
    /// COUNTKEYSINSLOT and GETKEYSINSLOT.
    SlotKeys {
        /// Which slot.
        slot: u16,
        /// Which databases.
        scope: Scope,
        /// How many keys to return.
        limit: usize,
    },
    /// The slots that hold keys.
    PopulatedSlots,
    /// CLUSTER SLOT-STATS.
    SlotStats,
    /// Estimates the memory of these slots.
    SlotBytes(Arc<SlotSet>),
    /// Deletes the keys of slots that another node now owns.
    DropSlots(Arc<[Slot]>),
    /// Replaces the set of hidden slots. Returns 1 if previously hidden keys may have been lost.
    HideSlots(Option<Arc<SlotSet>>),
    /// Checks that the keys needed by a command on an open slot exist.
    CheckKeys(SlotService, Db, Arc<[Box<[u8]>]>),
    /// WATCH: the versions of those of the keys that live here, 0 for others.
    Watch(Db, Arc<[Box<[u8]>]>),
}

/// A DEBUG query to a core's store.
#[derive(Clone)]
pub enum StoreDebug {
    /// DEBUG OBJECT: its line, if there is such a key.
    DebugObject {
        /// Which database.
        db: Db,
        /// The key.
        key: Arc<[u8]>,
    },
    /// DEBUG LISTPACK.
    DebugListpack {
        /// Which database.
        db: Db,
        /// The key.
        key: Arc<[u8]>,
    },
    /// DEBUG HTSTATS: a histogram of bucket occupancy, and the number of keys with a TTL.
    TableLines(Db),
    /// DEBUG DIGEST.
    Digest,
    /// DEBUG DIGEST-VALUE: the digests of those of the keys that belong here.
    DigestValues(Db, Arc<[Box<[u8]>]>),
    /// DEBUG POPULATE: makes those of the keys that belong here.
    Populate(Arc<Populate>),
}

/// A query for a core's statistics.
#[derive(Clone)]
pub enum StatsQuery {
    /// The metrics for INFO and related commands.
    Report {
        /// Whether to include per-command statistics, which dominate the size.
        commands: bool,
    },
    /// All metrics, with client statistics from the last tick.
    Scrape,
    /// This core's change counter.
    Changes,
    /// CONFIG RESETSTAT.
    ResetStats,
    /// SLOWLOG GET.
    SlowLog(slowlog::Kind),
    /// SLOWLOG RESET.
    SlowLogReset(slowlog::Kind),
    /// HOTKEYS GET.
    Hotkeys,
    /// HOTKEYS START, STOP and RESET: whether there was something to do.
    OrderHotkeys(hotkeys::Order),
    /// LATENCY in all its forms.
    Latency,
    /// LATENCY RESET of these events (none: of all).
    LatencyReset(Arc<[Box<[u8]>]>),
}

/// A per-core DEBUG action.
#[derive(Clone)]
pub enum DebugAction {
    /// DEBUG SLEEP.
    Sleep(std::time::Duration),
    /// DEBUG SET-ACTIVE-EXPIRE.
    ActiveExpire(bool),
    /// DEBUG PAUSE-CRON.
    PauseCron(bool),
    /// DEBUG SET-DISABLE-DENY-SCRIPTS.
    ScriptsMayAll(bool),
}

/// One core's part of a SCAN.
#[derive(Clone)]
pub struct ScanPart {
    /// Which database.
    pub db: Db,
    /// The cursor to resume from.
    pub cursor: u64,
    /// MATCH.
    pub pattern: Option<Box<[u8]>>,
    /// COUNT.
    pub count: usize,
    /// TYPE.
    pub type_filter: Option<Box<[u8]>>,
    /// The exclusive end slot.
    pub end: usize,
}

/// A PUBSUB query.
#[derive(Clone)]
pub enum PubSubQuery {
    /// The channels that match, all if there is no pattern.
    Channels {
        /// The glob.
        pattern: Option<Arc<[u8]>>,
        /// PUBSUB SHARDCHANNELS.
        sharded: bool,
    },
    /// The subscriber count of each channel.
    Subscribers {
        /// The channels.
        channels: Arc<[Box<[u8]>]>,
        /// PUBSUB SHARDNUMSUB.
        sharded: bool,
    },
    /// The patterns.
    Patterns,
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
    /// The address by which it reached this node, without the port.
    pub reached: String,
    /// Whether it came over TLS.
    pub tls: bool,
    /// The key count (of the slot, for a single-slot command), if available. In a transaction only the sender can
    /// count, because it holds all shards.
    pub keys: Option<u64>,
    /// The time by which all commands answered to this client had completed. `u64::MAX` means now.
    pub answered_ns: u64,
}

/// An answer.
pub enum Answer {
    /// Done.
    Done,
    /// A number.
    Count(u64),
    /// Byte strings.
    Strings(Vec<Vec<u8>>),
    /// Keys.
    Keys(KeyBatch),
    /// The size of the sampled population, and a random key.
    Sample(Option<(usize, Box<[u8]>)>),
    /// A SCAN cursor and keys.
    Scan(u64, KeyBatch),
    /// A number for each thing asked for.
    Counts(Vec<u64>),
    /// CLIENT LIST lines.
    Clients(Vec<(ClientId, String)>),
    /// The client that was asked for.
    Client(Option<ClientRef>),
    /// A core's metrics.
    StatsReport(Box<StatsReport>),
    /// Replication and persistence metrics from the bus core.
    Replication(Box<(NodeReport, SaveFacts)>),
    /// Slow log entries.
    SlowLog(Vec<slowlog::Entry>),
    /// A core's HOTKEYS summary.
    Hotkeys(Box<hotkeys::Tracker>),
    /// Keys, microseconds, and bytes of requests and of replies, of the slots that have any.
    SlotStats(Vec<(Slot, [u64; 4])>),
    /// ACL LOG entries.
    Denials(Vec<Entry>),
    /// Latency events.
    Latency(Box<crate::data::command::latency::Monitor>),
    /// Digests of databases or values, where there are any.
    Digests(Vec<Option<digest::Digest>>),
    /// Names of latency events.
    Names(Vec<&'static str>),
    /// Stores whose data was replaced, to be freed.
    Stores(Vec<Box<Store>>),
    /// The result of killing a script.
    Kill(Kill),
    /// An encoded reply or an error.
    Reply(Result<Vec<u8>, Error>),
    /// A reply to send once the receiver has applied its deferred changes. The other cores already have.
    ReplyAfterChanges(Vec<u8>),
}

/// DEBUG POPULATE's keys.
pub struct Populate {
    pub(crate) count: u64,
    pub(crate) prefix: Vec<u8>,
    pub(crate) size: Option<usize>,
    pub(crate) db: Db,
}

impl Populate {
    /// Reads the arguments of DEBUG POPULATE: how many, and perhaps a prefix and a size.
    pub(crate) fn parse(db: Db, count: &[u8], rest: &[&[u8]]) -> Result<Populate, Error> {
        let number = |text: &[u8]| number::parse_i64(text).and_then(|number| u64::try_from(number).ok());
        let count = number(count).ok_or(Error::NotAnInteger)?;
        let prefix = rest.first().map_or(b"key".to_vec(), |prefix| prefix.to_vec());
        let size = rest.get(1).map(|size| number(size).ok_or(Error::NotAnInteger)).transpose()?;
        Ok(Populate { count, prefix, size: size.map(|size| size as usize), db })
    }

    /// Makes the keys whose slot `is_mine`. Existing keys stay as they are.
    pub fn fill(&self, store: &mut Store, hasher: KeyHasher, now: u64, is_mine: impl Fn(Slot) -> bool) {
        for number in 0..self.count {
            let bytes = [&self.prefix, format!(":{number}").as_bytes()].concat();
            let key = hasher.key(&bytes);
            if !is_mine(key.slot) || store.peek(self.db, &key, now).is_some() {
                continue;
            }
            let mut value = format!("value:{number}").into_bytes();
            if let Some(size) = self.size {
                value.resize(size, 0);
            }
            store.set_string(self.db, &key, &value, Deadline::Clear, now);
        }
    }
}

/// An active CLIENT PAUSE.
#[derive(Clone, Copy, Debug)]
pub struct Pause {
    /// Unix time in ms when it ends.
    pub until: u64,
    /// Whether reads wait too.
    pub all: bool,
}
