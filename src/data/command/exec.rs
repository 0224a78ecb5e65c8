//! The execution context of a keyed command on the core that owns its slot.

use crate::rewritten::Rewritten;
use bumpalo::Bump;
use coreslot_base::ids::Db;
use coreslot_base::limits;
use coreslot_base::notify::Class;
use coreslot_contract::settings::Settings;
use coreslot_resp::{Error, Reply};
use coreslot_slot::Slot;
use coreslot_storage::key::{Key, KeyHasher};
use coreslot_storage::store::{Handle, Store, Stores};
use coreslot_storage::types::EncodingConfig;
use coreslot_storage::types::value::Kind;
use std::sync::Arc;

/// The handler of a keyed command; `args[0]` is the command name. A handler either writes exactly one reply or returns an error.
/// On error, the caller discards anything that the handler has written to the reply.
pub type Handler = fn(&mut Exec<'_>, &[&[u8]]) -> Result<(), Error>;

/// The context of one command's execution.
pub struct Exec<'t> {
    /// The stores that this command can access: its own core's, and those of the shards that it has locked.
    pub stores: &'t mut Stores,
    /// The selected database.
    pub db: Db,
    /// The Unix time of this event loop turn, in milliseconds. Constant during a command. It is 0 for a command from the primary
    /// or the AOF, so that nothing expires. Use it only to decide what has expired, and compute times from `unix_ms`.
    pub now: u64,
    /// The reply writer.
    pub reply: Reply<'t>,
    /// The node's settings, as of this turn.
    pub settings: &'t Settings,
    /// The process-wide key hasher.
    pub hasher: KeyHasher,
    /// The command's effects, for replication, WATCH and keyspace notifications.
    pub effects: &'t mut Effects,
    /// Memory that lives until the end of the turn.
    pub scratch: &'t Bump,
    /// Whether the command may [`block`](Exec::block) its client. False inside MULTI or a script.
    pub may_block: bool,
    /// The ready key for which a blocked command is being retried. `None` on the first run.
    pub woken: Option<&'t [u8]>,
    /// The command's first key if routing has hashed it already.
    pub routed: Option<&'t Key<'t>>,
    /// Panics if its argument is not one of the command's declared keys, which are the keys that routing and ACLs check.
    #[cfg(debug_assertions)]
    pub assert_declared: &'t dyn Fn(&[u8]),
}

impl<'t> Exec<'t> {
    /// Returns `bytes` with its slot and hash. If `bytes` is the `routed` key, they are not computed again.
    #[inline(always)]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        let key = match self.routed {
            Some(key) if key.bytes.as_ptr() == bytes.as_ptr() && key.bytes.len() == bytes.len() => {
                Key { bytes, slot: key.slot, hash: key.hash }
            }
            _ => self.other_key(bytes),
        };
        debug_assert!(self.stores.holds(key.slot), "routed to a core that does not hold slot {:?}", key.slot);
        key
    }

    #[inline(never)]
    fn other_key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        #[cfg(debug_assertions)]
        (self.assert_declared)(bytes);
        self.hasher.key(bytes)
    }

    /// The store that holds `slot`.
    pub fn store(&mut self, slot: Slot) -> &mut Store {
        self.stores.of(slot)
    }

    /// Looks up `key` in the selected database, and updates its access clock.
    pub fn find(&mut self, key: &Key<'_>) -> Option<Handle> {
        let (db, now) = (self.db, self.now);
        self.store(key.slot).find(db, key, now)
    }

    /// Returns whether the command comes from the primary or the AOF. If so, it has already succeeded once, possibly under
    /// different settings, and the restrictions on client commands must not reject it.
    pub fn is_applying(&self) -> bool {
        self.now == 0
    }

    /// Returns whether the command was first executed by Valkey, as a primary or as the source of a slot migration. The AOF does
    /// not record a command's origin, so a handler whose result depends on the origin must use
    /// [`replicate_as`](Exec::replicate_as).
    pub fn is_from_valkey(&self) -> bool {
        self.is_applying() && self.effects.from_valkey
    }

    /// Returns the Unix time in milliseconds, even for a command from the primary or the AOF, for which `now` is 0.
    #[inline]
    pub(crate) fn unix_ms(&self) -> u64 {
        if self.is_applying() { self.stores.home().clock.at_zero } else { self.now.max(self.effects.ttl_base) }
    }

    #[doc(hidden)]
    pub fn wall_clock(&mut self, _: &Key<'_>) -> u64 {
        self.unix_ms()
    }

    /// Returns the time that decides which hash fields have expired. It is 0 for an import source, which sees expired data.
    #[inline(always)]
    pub(crate) fn field_clock(&self) -> u64 {
        if self.settings.server.import_mode && self.stores.ignores_expiry() { 0 } else { self.now }
    }

    /// Returns whether setting this expiry time deletes the key or field immediately. In `import-mode` it never does.
    pub fn expires_at_once(&self, time: u64) -> bool {
        time <= if self.is_applying() { 0 } else { self.unix_ms() } && !self.settings.server.import_mode
    }

    /// Returns the maximum length to which this command can grow a string.
    pub fn max_string_len(&self) -> u64 {
        let min_limit = if self.is_applying() { limits::MAX_APPLIED_STRING } else { 0 };
        self.settings.proto_max_bulk_len.max(min_limit)
    }

    /// Returns whether cluster mode restricts this command to one database.
    pub fn is_kept_to_one_database(&self) -> bool {
        self.settings.has_one_database_for_cluster() && !self.is_applying()
    }

    /// Returns the configuration that selects the encoding of a collection.
    pub fn encoding(&self) -> EncodingConfig<'t> {
        EncodingConfig { limits: &self.settings.encodings, hasher: self.hasher }
    }

    /// Records `count` changes (Redis's `server.dirty`). A command with any change is replicated.
    pub fn changed(&mut self, count: u64) {
        self.effects.changed += count;
    }

    /// Queues a keyspace notification, if its class is enabled.
    #[inline(always)]
    pub fn notify(&mut self, class: Class, event: &'static str, key: &Key<'_>) {
        #[cold]
        #[inline(never)]
        fn report(exec: &mut Exec<'_>, event: &'static str, key: &Key<'_>) {
            exec.effects.events.push(Event::new(event, exec.db, key.bytes.into()));
        }
        if self.settings.notify.contains(class) {
            report(self, event, key);
        }
    }

    /// Queues a keyspace notification for a change to the given hash fields, if hash events are enabled.
    #[inline(always)]
    pub fn notify_fields<'a, 'f: 'a>(
        &mut self,
        event: &'static str,
        key: &Key<'_>,
        fields: impl IntoIterator<Item = &'a &'f [u8]>,
    ) {
        #[cold]
        fn report(exec: &mut Exec<'_>, event: &'static str, key: &Key<'_>, fields: impl Iterator<Item = Box<[u8]>>) {
            let mut event = Event::new(event, exec.db, key.bytes.into());
            if exec.settings.notify.contains(Class::SUBKEY_CHANNELS) {
                event.fields.extend(fields);
            }
            exec.effects.events.push(event);
        }
        if self.settings.notify.contains(Class::HASH) {
            report(self, event, key, fields.into_iter().map(|field| Box::from(*field)));
        }
    }

    /// Returns the type of `key`, without updating its access clock.
    pub fn kind_of(&mut self, db: Db, key: &Key<'_>) -> Option<Kind> {
        let store = self.stores.of(key.slot);
        store.peek(db, key, self.now).map(|handle| store.kind(handle))
    }

    /// Queues the `new`, `overwritten` or `type_changed` events. Call it before `key` is set to a value of type `kind`.
    #[inline(always)]
    pub fn notify_replacing(&mut self, key: &Key<'_>, kind: Kind) {
        #[cold]
        fn report(exec: &mut Exec<'_>, key: &Key<'_>, kind: Kind) {
            match exec.kind_of(exec.db, key) {
                None => exec.notify(Class::NEW, "new", key),
                Some(old) => exec.notify_overwrite(exec.db, key, old != kind),
            }
        }
        if self.settings.notify.contains(Class::REPLACEMENT) {
            report(self, key, kind);
        }
    }

    /// Queues the events for a key that has just been overwritten. `old` is its previous type. Does nothing if `old` is `None`,
    /// which means that the key did not exist.
    pub fn notify_replaced(&mut self, db: Db, key: &Key<'_>, old: Option<Kind>) {
        if old.is_some() && self.settings.notify.contains(Class::REPLACEMENT) {
            let changes_type = self.kind_of(db, key) != old;
            self.notify_overwrite(db, key, changes_type);
        }
    }

    fn notify_overwrite(&mut self, db: Db, key: &Key<'_>, changes_type: bool) {
        if self.settings.notify.contains(Class::OVERWRITTEN) {
            self.effects.events.push(Event::new("overwritten", db, key.bytes.into()));
        }
        if changes_type && self.settings.notify.contains(Class::TYPE_CHANGED) {
            self.effects.events.push(Event::new("type_changed", db, key.bytes.into()));
        }
    }

    /// Marks `key` as ready for blocked commands. Call it after adding elements to a list, sorted set or stream. The store itself
    /// signals the creation of a key and the deletion of a stream.
    pub fn signal_ready(&mut self, key: &Key<'_>) {
        let db = self.db;
        self.store(key.slot).mark_ready(db, key);
    }

    /// Returns whether this is the first run of a command, or a retry for which `key` became ready.
    #[deprecated(note = "a woken command examines all its keys, as in Redis 7.2")]
    pub fn looks_at(&self, key: &[u8]) -> bool {
        self.woken.is_none_or(|woken| woken == key)
    }

    /// Blocks the client. Requires `may_block`, and the handler must not write a reply. The command is retried, with `woken` set,
    /// when one of its keys is ready; on timeout the client gets `block.timeout_reply`. A retry stays blocked by calling this
    /// again, and keeps its original timeout.
    pub fn block(&mut self, block: Block) {
        debug_assert!(self.may_block);
        self.effects.block = Some(block);
    }

    /// Adds `command` to the commands that are replicated instead of the original. Use it where a replay would be
    /// nondeterministic: relative expiry times, random choices, floats.
    pub fn replicate_as(&mut self, command: &[&[u8]]) {
        if !self.effects.logged {
            return;
        }
        self.effects.rewritten.push(command);
    }
}

/// What one command changed.
#[derive(Default)]
pub struct Effects {
    /// Whether the command's writes are logged for replicas or the AOF.
    pub logged: bool,
    /// Whether the batch that is being applied comes from Valkey.
    pub from_valkey: bool,
    /// Whether the batch that is being applied comes from the AOF.
    pub from_aof: bool,
    /// While the time for expiry is held back: the later time from which new TTLs count.
    #[doc(hidden)]
    pub ttl_base: u64,
    /// The number of changes; 0 if the command only read.
    pub changed: u64,
    /// Keyspace events, in order.
    pub events: Vec<Event>,
    /// Set if the command has blocked instead of replying.
    pub block: Option<Block>,
    /// Always `None`.
    #[deprecated = "the reply writer shares long strings"]
    pub attachment: Option<Arc<Vec<u8>>>,
    /// Ignored.
    #[deprecated = "the stores know the long arguments"]
    pub long_argument: Option<Arc<Vec<u8>>>,
    /// The commands to replicate instead of the original. If empty, the original is replicated unchanged.
    pub rewritten: Rewritten,
    /// The HDEL of the expired fields that the command has overwritten or deleted. It is logged only for the destinations that
    /// `redis.set_repl` excludes. For the others, it could empty the hash and so remove the key's TTL.
    pub implied_expiry: Option<Vec<Box<[u8]>>>,
}

/// The parameters of a blocked command.
#[derive(Default)]
pub struct Block {
    /// The keys it waits for.
    pub keys: Vec<Box<[u8]>>,
    /// The Unix time in milliseconds at which it times out, if any.
    pub deadline: Option<u64>,
    /// The reply on timeout.
    pub timeout_reply: TimeoutReply,
    /// The arguments for a retry, if they differ from the original: XREAD resolves `$` when it blocks.
    pub again: Option<Vec<Box<[u8]>>>,
    /// Whether deleting one of the keys also triggers a retry. XREADGROUP uses this to reply with an error.
    pub on_deletion: bool,
    /// The Unix time in milliseconds at which to retry even if no key has changed. XREADGROUP with CLAIM uses it to wait until a
    /// pending entry has been idle for long enough, and sets `u64::MAX` if there is no pending entry to wait for.
    pub retry_at: Option<u64>,
    /// Identifies blocked commands that wait for the same condition. If one is retried for a key and blocks again, the others
    /// with the same value are not retried for that key.
    pub cohort: Option<Box<[u8]>>,
}

/// The reply to a blocking command that times out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TimeoutReply {
    /// A null array (`*-1` in RESP2).
    #[default]
    NullArray,
    /// A null string.
    Null,
}

impl Block {
    /// Creates a request to block on `keys`.
    pub fn on(keys: &[&[u8]], deadline: Option<u64>, timeout_reply: TimeoutReply) -> Block {
        Block { keys: keys.iter().map(|key| Box::from(*key)).collect(), deadline, timeout_reply, ..Block::default() }
    }
}

impl TimeoutReply {
    /// Writes the reply.
    pub fn write(self, reply: &mut Reply<'_>) {
        match self {
            TimeoutReply::NullArray => reply.null_array(),
            TimeoutReply::Null => reply.null(),
        }
    }
}

/// One keyspace event.
pub struct Event {
    /// Its name (`set`, `expired` ...).
    pub event: &'static str,
    /// The key it happened to.
    pub key: Box<[u8]>,
    /// The database the key is in.
    pub db: Db,
    /// The affected hash fields.
    pub fields: Vec<Box<[u8]>>,
}

impl Event {
    /// Returns an event without fields.
    pub fn new(event: &'static str, db: Db, key: Box<[u8]>) -> Event {
        Event { event, key, db, fields: Vec::new() }
    }

    /// Calls `publish` with the name and message of each enabled channel.
    pub fn publish(&self, enabled: Class, mut publish: impl FnMut(&[u8], &[u8])) {
        let (event, key) = (self.event.as_bytes(), &*self.key);
        let mut send = |class, prefix: &str, suffix: &[&[u8]], message: &[u8]| {
            if enabled.contains(class) {
                let mut channel = format!("__{prefix}@{}__:", self.db).into_bytes();
                suffix.iter().for_each(|part| channel.extend_from_slice(part));
                publish(&channel, message);
            }
        };
        send(Class::KEYSPACE, "keyspace", &[key], event);
        send(Class::KEYEVENT, "keyevent", &[event], key);
        if self.fields.is_empty() || !enabled.contains(Class::SUBKEY_CHANNELS) {
            return;
        }
        let with_length = |name: &[u8]| [format!("{}:", name.len()).as_bytes(), name].concat();
        let fields = self.fields.iter().map(|field| with_length(field)).collect::<Vec<_>>().join(&b',');
        send(Class::SUBKEYSPACE, "subkeyspace", &[key], &[event, b"|", &fields].concat());
        send(Class::SUBKEYEVENT, "subkeyevent", &[event], &[&with_length(key)[..], b"|", &fields].concat());
        // A newline in the key would make the channel ambiguous.
        if !key.contains(&b'\n') {
            for field in &self.fields {
                send(Class::SUBKEYSPACE_ITEM, "subkeyspaceitem", &[key, b"\n", field], event);
            }
        }
        send(Class::SUBKEYSPACE_EVENT, "subkeyspaceevent", &[event, b"|", key], &fields);
    }
}
