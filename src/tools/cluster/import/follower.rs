//! Applies one source's replication stream to the target.
//!
//! A command is replayed if it is certain to have the same effect on the target. Otherwise its keys become *stale*, and their
//! current values are copied from the source. Copying handles multi-slot commands, commands that fail or are redirected on the
//! target, and keys that expired on the target first.
//!
//! A copied value may reflect commands that the follower has not processed yet, so the source's offset is recorded before and
//! after each copy. The value includes all commands up to the first offset, so they are skipped. It may or may not include
//! commands between the two offsets, so they make the key stale again.

use super::copier::{Copier, MAX_KEYS_PER_COPY, Origin};
use super::feed::Feed;
use crate::data::command::spec::flag;
use crate::node::simple_client::Reply;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use crate::tools::Result;
use crate::tools::cluster::member::{Member, request};
use crate::tools::cluster::router::Batch;
use crate::tools::commands::{self, Logged};
use crate::tools::progress::print;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::time::Instant;

/// The minimum remaining TTL that a key must have on the target for a replayed command to be trusted. With a shorter TTL, the key
/// might expire between the PTTL check and the command.
const SAFE_TTL_MS: i64 = 2000;
/// The maximum number of entries in `Follower::copied`. Above it, the map is cleared, and every write makes its keys stale until
/// the stream has passed the latest copy.
const MAX_COPIED: usize = 1 << 19;
/// The maximum number of entries in `Follower::read_streams`. Further streams are copied whenever a group reads them.
const MAX_READ_STREAMS: usize = 1 << 19;

/// Commands whose effect depends on the time at which they run.
const TIME_DEPENDENT: [&str; 12] = [
    "set",
    "setex",
    "psetex",
    "getex",
    "restore",
    "hexpire",
    "hpexpire",
    "hexpireat",
    "hpexpireat",
    "hpersist",
    "hsetex",
    "hgetex",
];

/// A source database number and a key.
pub type DbKey = (u32, Vec<u8>);

/// Splits `names` into batches of at most `size` keys of one database.
pub fn batches(names: &BTreeSet<DbKey>, size: usize) -> impl Iterator<Item = (u32, Vec<&[u8]>)> {
    let mut names = names.iter().peekable();
    std::iter::from_fn(move || {
        let db = names.peek()?.0;
        let batch = std::iter::from_fn(|| names.next_if(|name| name.0 == db));
        Some((db, batch.take(size).map(|(_, key)| &key[..]).collect()))
    })
}

/// What a reply of the target must show. `Value` and `Deletion` apply to a PTTL that precedes the command.
#[derive(Clone, Copy, PartialEq)]
enum Check {
    /// The command depends on the old value, which must not have expired on the target.
    Value,
    /// The command deletes the key. The TTL distinguishes a client's deletion from an expiry.
    Deletion,
    /// XCLAIM must claim its entry. Redis before 7.0 keeps a deleted entry pending, which the target drops instead.
    Claim,
}

pub struct Follower {
    origin: Origin,
    slots: SlotSet,
    feed: Feed,
    /// The unprocessed bytes of the stream: the start of an incomplete command.
    input: Vec<u8>,
    /// The offset after the last processed command.
    offset: u64,
    db: u32,
    batch: Batch,
    /// The key of each command in the batch, and the check for its reply.
    batch_keys: Vec<(Vec<u8>, Option<Check>)>,
    stale: BTreeSet<DbKey>,
    /// The keys that got a relative TTL. Replaying it would extend it by the lag, so their expiry times are copied.
    stale_expiries: BTreeSet<DbKey>,
    /// The streams that a group has read. A read is replicated as XCLAIM, which does not advance the group's read counter.
    read_streams: BTreeSet<DbKey>,
    has_seen_scripts: bool,
    /// For each recently copied key, the source's offsets before and after the copy.
    copied: HashMap<DbKey, Range<u64>>,
    /// The highest end offset of any copy.
    copied_until: u64,
    /// The value of `copied_until` when `copied` was last cleared. A command up to this offset is not replayed, because a copy of
    /// its key may already include it.
    forgotten_until: u64,
    last_write: Instant,
}

impl Follower {
    pub fn new(node: &Member, slots: SlotSet, feed: Feed, offset: u64) -> Result<Follower> {
        let (input, db, batch, batch_keys, stale, copied, copied_until, forgotten_until) = Default::default();
        let (origin, last_write) = (Origin::new(node)?, Instant::now());
        Ok(Follower {
            origin,
            slots,
            feed,
            input,
            offset,
            db,
            batch,
            batch_keys,
            stale,
            stale_expiries: BTreeSet::new(),
            read_streams: BTreeSet::new(),
            has_seen_scripts: false,
            copied,
            copied_until,
            forgotten_until,
            last_write,
        })
    }

    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns when the last write arrived. Deletions that may have been caused by expiry are ignored.
    pub fn last_write(&self) -> Instant {
        self.last_write
    }

    /// Returns whether the source has replicated a whole script, which may have written to any key.
    pub fn has_seen_scripts(&self) -> bool {
        self.has_seen_scripts
    }

    /// Has the next step copy those of `keys` that belong to this source.
    pub fn copy_again(&mut self, db: u32, keys: &[&[u8]]) {
        let own = keys.iter().filter(|key| self.slots.has(Slot::of_key(key)));
        self.stale.extend(own.map(|key| (db, key.to_vec())));
    }

    /// Corrects the read counters of consumer groups. The source's writes must have stopped.
    pub fn copy_read_counters(&self, copier: &mut Copier) -> Result {
        batches(&self.read_streams, MAX_KEYS_PER_COPY)
            .try_for_each(|(db, keys)| copier.copy_read_counters(&self.origin, db, &keys))
    }

    /// Returns the source's replication offset. Fails if the source has failed over or is being resharded, because other nodes
    /// may then have accepted writes for its slots.
    pub fn source_offset(&self) -> Result<u64> {
        let node = &self.origin.node;
        let row = node.is_cluster().then(|| node.myself()).transpose()?;
        if row.is_some_and(|row| row.slots != self.slots || !row.open.is_empty())
            || node.field("INFO replication", "role")? != "master"
        {
            return Err(self.origin.topology_error());
        }
        self.origin.offset()
    }

    /// Applies the next chunk of the received stream. Returns whether more is available.
    pub fn step(&mut self, copier: &mut Copier) -> Result<bool> {
        let (mut input, start) = (std::mem::take(&mut self.input), self.offset);
        let has_more = self.feed.read(&mut input)?;
        let size = commands::for_each(&input, |command| {
            self.offset = start + command.end as u64;
            self.apply(&command, copier)
        })?;
        input.drain(..size);
        (self.offset, self.input) = (start + size as u64, input);
        self.send(copier)?;
        copier.copy_definitions()?;
        for (db, keys) in batches(&std::mem::take(&mut self.stale_expiries), MAX_KEYS_PER_COPY) {
            self.copy_again(db, &copier.copy_expiries(&self.origin, db, &keys)?);
        }
        for (db, keys) in batches(&std::mem::take(&mut self.stale), MAX_KEYS_PER_COPY) {
            let offsets = copier.copy(&self.origin, db, &keys)?;
            self.copied_until = self.copied_until.max(offsets.end);
            self.copied.extend(keys.iter().map(|key| ((db, key.to_vec()), offsets.clone())));
        }
        if self.copied.len() > MAX_COPIED || self.copied_until <= self.offset {
            self.forget_copies();
        }
        Ok(has_more)
    }

    fn forget_copies(&mut self) {
        (self.copied, self.forgotten_until) = (HashMap::new(), self.copied_until);
    }

    fn apply(&mut self, command: &Logged<'_>, copier: &mut Copier) -> Result {
        let (name, keys) = (command.name(), command.keys());
        match name.split('|').next().unwrap_or(name) {
            // Function libraries are copied at the end of the import.
            "ping" | "replconf" | "multi" | "exec" | "publish" | "spublish" | "script" | "function" => return Ok(()),
            _ if name.starts_with("ft.") => {
                // Every shard has all definitions.
                if self.slots.has(Slot::of_key(b"")) && copier.target_db(0)?.is_some() && command.args.len() > 1 {
                    copier.definitions().push(name, command.args.iter().map(|arg| arg.to_vec()).collect());
                }
                return Ok(());
            }
            "select" => {
                self.send(copier)?;
                self.db = command.number(1).ok_or("the source sent an invalid SELECT")?;
                return Ok(());
            }
            "flushall" | "flushdb" => {
                self.send(copier)?;
                self.forget_copies();
                copier.flush((name == "flushdb").then_some(self.db), |key| self.slots.has(Slot::of_key(key)))?;
            }
            "move" | "copy" => {
                let other = if name == "move" { command.number(2) } else { command.number(4).or(command.number(5)) };
                for db in [self.db].into_iter().chain(other) {
                    keys.iter().for_each(|key| self.mark_stale(db, key));
                }
            }
            "eval" | "evalsha" => self.apply_script(&keys),
            "swapdb" | "fcall" => return Err(self.cannot_follow(command)),
            _ if copier.target_db(self.db)?.is_none() => return Ok(()),
            "" => self.apply_unknown(command, copier)?,
            _ if keys.is_empty() => return Err(self.cannot_follow(command)),
            "expire" | "pexpire" => _ = self.stale_expiries.insert((self.db, keys[0].to_vec())),
            "xclaim" if !self.track_read(keys[0]) => self.mark_stale(self.db, keys[0]),
            "xadd" | "xtrim" => self.replay(keys[0], &without_trim_limit(&command.args), Some(Check::Value)),
            _ => match command.independent_keys() {
                Some(parts) => parts.for_each(|args| {
                    self.replay(
                        args[0],
                        &[&command.args[..1], args].concat(),
                        (args.len() == 1).then_some(Check::Deletion),
                    )
                }),
                None if is_replayable(command, &keys) && !self.origin.differs_in(name) => {
                    self.replay(keys[0], &command.args, Some(Check::Value))
                }
                None => keys.iter().for_each(|key| self.mark_stale(self.db, key)),
            },
        }
        if !matches!(name, "del" | "unlink" | "hdel") {
            self.last_write = Instant::now();
        }
        Ok(())
    }

    fn apply_script(&mut self, declared_keys: &[&[u8]]) {
        if !std::mem::replace(&mut self.has_seen_scripts, true) {
            print(format!(
                "warning: {} replicates whole scripts, so all keys are compared again after the writes stop. \
                 To avoid that delay, set lua-replicate-commands yes and start again",
                self.origin.node
            ));
        }
        declared_keys.iter().for_each(|key| self.mark_stale(self.db, key));
    }

    /// Adds a stream to `read_streams`. Returns false if there is no room.
    fn track_read(&mut self, key: &[u8]) -> bool {
        let name = (self.db, key.to_vec());
        self.read_streams.contains(&name)
            || self.read_streams.len() < MAX_READ_STREAMS && self.read_streams.insert(name)
    }

    fn cannot_follow(&self, command: &Logged<'_>) -> String {
        format!("{} has executed {}, which an import cannot follow", self.origin.node, command.args[0].escape_ascii())
    }

    fn apply_unknown(&mut self, command: &Logged<'_>, copier: &mut Copier) -> Result {
        let query = request("COMMAND GETKEYS").into_iter().chain(command.args.iter().map(|arg| arg.to_vec())).collect();
        let keys = self.origin.node.pipeline(&[query])?.remove(0);
        if keys.list().is_empty() && !copier.may_skip(&format!("the command {}", command.args[0].escape_ascii())) {
            return Err(self.cannot_follow(command));
        }
        keys.list().iter().for_each(|key| self.mark_stale(self.db, key.bytes()));
        Ok(())
    }

    fn mark_stale(&mut self, db: u32, key: &[u8]) {
        let name = (db, key.to_vec());
        if self.copied.get(&name).is_none_or(|offsets| self.offset > offsets.start) {
            self.stale.insert(name);
        }
    }

    fn replay(&mut self, key: &[u8], args: &[&[u8]], check: Option<Check>) {
        let name = (self.db, key.to_vec());
        if self.offset <= self.copied.get(&name).map_or(self.forgotten_until, |offsets| offsets.end) {
            self.mark_stale(self.db, key);
        } else if !self.stale.contains(&name) {
            if check.is_some() {
                self.batch.push(key, &[b"PTTL", key]);
                self.batch_keys.push((key.to_vec(), check));
            }
            self.batch.push(key, args);
            let is_legacy_claim = self.origin.is_legacy() && args[0].eq_ignore_ascii_case(b"xclaim");
            self.batch_keys.push((name.1, is_legacy_claim.then_some(Check::Claim)));
        }
    }

    fn send(&mut self, copier: &mut Copier) -> Result {
        if self.batch_keys.is_empty() {
            return Ok(());
        }
        let db = copier.target_db(self.db)?.expect("other databases are skipped");
        for (reply, (key, check)) in copier.router().attempt(db, &self.batch).into_iter().zip(self.batch_keys.drain(..))
        {
            let is_alive = matches!(reply, Reply::Number(-1 | SAFE_TTL_MS..));
            if check == Some(Check::Deletion) && is_alive {
                self.last_write = Instant::now();
            }
            if matches!(reply, Reply::Error(_))
                || check == Some(Check::Value) && !is_alive
                || check == Some(Check::Claim) && reply.list().is_empty()
            {
                self.stale.insert((self.db, key));
            }
        }
        self.batch.clear();
        Ok(())
    }
}

/// Returns whether a command's effect depends only on the value of one key.
fn is_replayable(command: &Logged<'_>, keys: &[&[u8]]) -> bool {
    keys.len() == 1
        && !TIME_DEPENDENT.contains(&command.name())
        && !command.has_hidden_keys()
        && command.spec.is_some_and(|spec| spec.is(flag::WRITE) && !spec.is(flag::BLOCKING))
}

/// Redis replicates `MAXLEN ~ 5 LIMIT 9` with an exact threshold, but keeps the LIMIT, which a client may not send with one.
fn without_trim_limit<'a>(args: &[&'a [u8]]) -> Vec<&'a [u8]> {
    // Options without a value come first, then MAXLEN or MINID. The search ends at the entry's ID at the latest.
    let sign = 2 + args[2..].iter().take_while(|arg| arg.iter().all(u8::is_ascii_alphabetic)).count();
    match &args[sign..] {
        [b"=", _, option, _, rest @ ..] if option.eq_ignore_ascii_case(b"LIMIT") => [&args[..sign + 2], rest].concat(),
        _ => args.to_vec(),
    }
}
