//! Questions between cores, and their answers.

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

/// Which database something is done to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All of them.
    All,
    /// This one.
    One(Db),
}

/// A question to another core (or to oneself).
#[derive(Clone)]
pub enum Query {
    /// To its store, which must be there.
    Store(StoreQuery),
    /// About what it has counted.
    Stats(StatsQuery),
    /// DEBUG.
    Debug(DebugAction),
    /// Answered at once: the receiver has taken all earlier messages.
    Ping,
    /// PUBSUB CHANNELS, NUMSUB, NUMPAT and their sharded forms.
    PubSub(PubSubQuestion),
    /// CLIENT LIST: the lines of the clients that match.
    ClientList(Arc<ClientFilter>),
    /// CLIENT KILL: how many were.
    ClientKill(Arc<ClientFilter>),
    /// A new table of users to go by, and the client who made it, if one did.
    AdoptUsers(Arc<Users>, Option<ClientId>),
    /// That core has clients who monitor.
    Monitor(CoreId),
    /// ACL LOG.
    Denials,
    /// ACL LOG RESET.
    DenialsReset,
    /// CLIENT PAUSE and UNPAUSE.
    Pause(Option<Pause>),
    /// Hold back writes until this time (Unix, ms), for a manual failover; none: no longer.
    PauseWrites(Option<u64>),
    /// Hold back writes to these slots, which are about to be another node's; none: no longer.
    PauseSlots(Option<Arc<SlotSet>>),
    /// Answered when all that the receiver's clients had under way when it came is done, on other cores too.
    Quiet,
    /// SCRIPT LOAD: its SHA-1.
    LoadScript(Arc<[u8]>),
    /// SCRIPT FLUSH.
    FlushScripts,
    /// SCRIPT KILL and FUNCTION KILL.
    KillScript {
        /// Which of the two.
        function: bool,
    },
    /// How the node stands in replication from now on.
    Stand(Arc<NodeState>),
    /// CLIENT UNBLOCK: whether that client waited.
    Unblock {
        /// The client.
        id: ClientId,
        /// Whether it is to get an error, not what it gets when its time is up.
        with_error: bool,
    },
    /// Where the client with this number is.
    FindClient(ClientId),
    /// What keys begin with that the clients of a core want to hear of from now on.
    HearOf(CoreId, Prefixes),
    /// New settings or a new topology to go by.
    Adopt(Option<Arc<Settings>>, Option<Arc<Topology>>),
    /// Close clients while the node is above `maxmemory-clients` and the receiver has the largest; how many the receiver
    /// has closed for that so far.
    EvictClients,
    /// Answers when everything sent before has been seen.
    Barrier,
    /// A command the bus core executes.
    Command(Box<BusCommand>),
}

/// A question to the store of a core.
#[derive(Clone)]
pub enum StoreQuery {
    /// DEBUG.
    Debug(StoreDebug),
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
    /// Delete the keys of these slots: they are another node's now.
    DropSlots(Arc<[Slot]>),
    /// Hide the keys of these slots, and of no others; 1: keys of those that were hidden may have been lost since.
    HideSlots(Option<Arc<SlotSet>>),
    /// Whether the keys of a command on an open slot are there as it needs them.
    CheckKeys(SlotService, Db, Arc<[Box<[u8]>]>),
    /// WATCH: the versions of those of the keys that live here, 0 for others.
    Watch(Db, Arc<[Box<[u8]>]>),
}

/// What DEBUG asks of a core's store.
#[derive(Clone)]
pub enum StoreDebug {
    /// DEBUG OBJECT: its line, if there is such a key.
    DebugObject {
        /// Which database.
        db: Db,
        /// The key.
        key: Arc<[u8]>,
    },
    /// DEBUG LISTPACK: what it tells of the key.
    DebugListpack {
        /// Which database.
        db: Db,
        /// The key.
        key: Arc<[u8]>,
    },
    /// DEBUG HTSTATS of a database: how many lines have 0, 1 ... entries, and how many keys have deadlines.
    TableLines(Db),
    /// DEBUG DIGEST.
    Digest,
    /// DEBUG DIGEST-VALUE: the digests of those of the keys that belong here.
    DigestValues(Db, Arc<[Box<[u8]>]>),
    /// DEBUG POPULATE: makes those of the keys that belong here.
    Populate(Arc<Populate>),
}

/// A question about what a core has counted.
#[derive(Clone)]
pub enum StatsQuery {
    /// The figures INFO and others are made of.
    Report {
        /// Also what each command has cost, which is by far the most of it.
        commands: bool,
    },
    /// All of them, with clients as they were at the last tick.
    Scrape,
    /// How much this core's commands have changed so far.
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

/// What DEBUG has a core do.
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
    /// Where to go on.
    pub cursor: u64,
    /// MATCH.
    pub pattern: Option<Box<[u8]>>,
    /// COUNT.
    pub count: usize,
    /// TYPE.
    pub type_filter: Option<Box<[u8]>>,
    /// The slot before which to end.
    pub end: usize,
}

/// What PUBSUB asks.
#[derive(Clone)]
pub enum PubSubQuestion {
    /// The channels that match, all if there is no pattern.
    Channels {
        /// The glob.
        pattern: Option<Arc<[u8]>>,
        /// PUBSUB SHARDCHANNELS.
        sharded: bool,
    },
    /// How many listen to each of these.
    Subscribers {
        /// The channels.
        channels: Arc<[Box<[u8]>]>,
        /// PUBSUB SHARDNUMSUB.
        sharded: bool,
    },
    /// The patterns.
    Patterns,
}

/// A command on its way to the bus core.
#[derive(Clone)]
pub struct BusCommand {
    /// The whole command.
    pub args: Vec<Vec<u8>>,
    /// CLUSTER commands to execute in the same step, as many as can be. The reply has a line for each that was.
    pub followers: Vec<Vec<Vec<u8>>>,
    /// How to write the reply.
    pub proto: Proto,
    /// Who asks.
    pub client: ClientId,
    /// Whether the client is on this machine.
    pub local: bool,
    /// The address by which it reached this node, without the port.
    pub reached: String,
    /// Whether it came over TLS.
    pub tls: bool,
    /// How many keys there are, for a command on one slot in that slot, if the core could count them. Inside a transaction, which
    /// holds every store, nobody else can.
    pub keys: Option<u64>,
    /// When all was done that the client has been answered for; `u64::MAX`: just now.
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
    /// A key at random and how many it stands for.
    Sample(Option<(usize, Box<[u8]>)>),
    /// A SCAN cursor and keys.
    Scan(u64, KeyBatch),
    /// A number for each thing asked for.
    Counts(Vec<u64>),
    /// CLIENT LIST lines.
    Clients(Vec<(ClientId, String)>),
    /// The client that was asked for.
    Client(Option<ClientRef>),
    /// What INFO is made of.
    StatsReport(Box<StatsReport>),
    /// The fields of INFO replication, and the full, partial and refused synchronisations, from the bus core.
    Replication(Box<(NodeReport, SaveFacts)>),
    /// Slow log entries.
    SlowLog(Vec<slowlog::Entry>),
    /// What a core has counted by key.
    Hotkeys(Box<hotkeys::Tracker>),
    /// Keys, microseconds, and bytes of requests and of replies, of the slots that have any.
    SlotStats(Vec<(Slot, [u64; 4])>),
    /// What was denied.
    Denials(Vec<Entry>),
    /// Latency events.
    Latency(Box<crate::data::command::latency::Monitor>),
    /// Digests of databases or values, where there are any.
    Digests(Vec<Option<digest::Digest>>),
    /// Names of latency events.
    Names(Vec<&'static str>),
    /// Stores whose data was replaced, to be freed.
    Stores(Vec<Box<Store>>),
    /// What a kill came to.
    Kill(Kill),
    /// A reply as it goes on the wire, or why there is none.
    Reply(Result<Vec<u8>, Error>),
    /// A reply that leaves when the receiver goes by all that it was told before. The other cores do.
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

/// CLIENT PAUSE as it stands.
#[derive(Clone, Copy, Debug)]
pub struct Pause {
    /// Unix time in ms when it ends.
    pub until: u64,
    /// Whether reads wait too.
    pub all: bool,
}
