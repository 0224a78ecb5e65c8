//! A data core's write log: the changes made by its commands, for replicas and the AOF.
//!
//! A disabled log costs one check of [`Log::is_on`]. As in Redis, a transaction or a command with several effects is logged as
//! one atomic *unit*, wrapped in MULTI and EXEC. The commands of one turn form a batch, except that each share of a round gets its
//! own.

use coreslot_base::ids::{CoreId, Db};
use coreslot_contract::footprint::Footprint;
use coreslot_contract::log::{Audience, Joint, LogBatch, LogEnd, LogEntry, LogPart, Place, Share, extend_parts};
use coreslot_resp::{Proto, Reply};
use coreslot_storage::origin::Origin;
use std::sync::Arc;

/// The maximum bytes preallocated for each of a new batch's two buffers, `Text::bytes` and `Text::parts`.
const RESERVED_BYTES: usize = 256 * 1024;

/// A pub/sub message from a transaction or script. Delivery waits until the transaction or script has been logged.
pub struct Publication {
    /// The channel.
    pub channel: Arc<[u8]>,
    /// The message.
    pub message: Arc<[u8]>,
    /// Whether it was sent by SPUBLISH.
    pub sharded: bool,
}

/// For whom commands are logged, and which stores they use. The default is no commands.
#[derive(Clone, Copy, Default)]
pub(crate) struct Author {
    pub client: Option<Origin>,
    /// A bit set. The sequencer may exchange commands that have no common store.
    pub stores: u128,
    /// Whether the command was blocked, and so runs at the place of another.
    pub is_woken: bool,
}

impl Author {
    pub(crate) const UNKNOWN: Author = Author { client: None, stores: u128::MAX, is_woken: false };

    fn add(&mut self, other: Author) {
        self.client = self.client.or(other.client);
        self.stores |= other.stores;
        self.is_woken |= other.is_woken;
    }
}

/// Commands that must be applied atomically.
#[derive(Default)]
pub struct Unit {
    pub(crate) text: Text,
    pub(crate) commands: usize,
    pub(crate) messages: Vec<Publication>,
    /// The bit set of the shards from which those messages came.
    pub(crate) shards: u128,
    author: Author,
}

/// Commands encoded in RESP. `parts` records their databases and destinations (the AOF, the replicas or both), and markers
/// between the commands, such as a snapshot's cut.
#[derive(Default)]
pub(crate) struct Text {
    pub(crate) bytes: Vec<u8>,
    pub(crate) parts: Vec<LogPart>,
}

impl Text {
    pub(crate) fn push(&mut self, db: Db, to: Audience, args: &[impl AsRef<[u8]>]) {
        let mut command = Reply::new(&mut self.bytes, Proto::Resp2);
        command.array(args.len());
        args.iter().for_each(|arg| command.bulk(arg.as_ref()));
        extend_parts(&mut self.parts, db, to, self.bytes.len());
    }

    pub(crate) fn append(&mut self, other: &Text) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&other.bytes);
        for part in &other.parts {
            match part {
                LogPart::Commands { db, to, end } => extend_parts(&mut self.parts, *db, *to, start + end),
                cut => self.parts.push(*cut),
            }
        }
    }
}

/// A share that has begun and not ended.
struct OpenShare {
    share: Share,
    stamp: u64,
}

/// A core's unsent commands, and its open unit.
pub struct Log {
    pub(crate) core: CoreId,
    pub(crate) on: bool,
    /// Whether the node is a replica.
    pub(crate) of_replica: bool,
    /// The destinations of the commands being logged. `None` discards them.
    audience: Option<Audience>,
    pub(crate) text: Text,
    /// What precedes `text`, and has not been taken yet.
    entries: Vec<LogEntry>,
    /// The running share, as long as `text` holds exactly its commands, each at its place in the round.
    fresh: Option<OpenShare>,
    /// The other shares that have begun.
    open: Vec<OpenShare>,
    /// The unit that is being written.
    pub(crate) unit: Option<Unit>,
    /// The pub/sub messages of completed units, which are ready for delivery.
    pub(crate) messages: Vec<Publication>,
    /// Whether there are several cores, so that commands need a [`Place`].
    is_ordered: bool,
    /// The *stamp* up to which this core has handled its messages and client input. Stamps are sequence numbers that the mesh
    /// assigns to order work across all cores.
    now: u64,
    /// The current command's position in the node-wide order, if it was assigned one.
    assigned: Option<Place>,
    /// The split write that the current command is a step of.
    joint: Option<Joint>,
    /// The author of the commands being logged. Whoever sets it must reset it to `Author::UNKNOWN`.
    pub(crate) author: Author,
    /// The lower bound on the positions of later commands.
    last: Place,
    /// The last position and step recorded in `text`.
    recorded: Option<(Place, Option<Joint>)>,
    /// The footprint that applies at the end of `text`.
    footprint: Footprint,
    /// The number of bytes that were preallocated for `text`.
    reserved: usize,
}

impl Log {
    /// Creates a disabled log for `core`, on a node with `cores` data cores.
    pub fn new(core: CoreId, cores: usize) -> Log {
        Log {
            core,
            on: false,
            of_replica: false,
            audience: Some(Audience::All),
            text: Text::default(),
            entries: Vec::new(),
            open: Vec::new(),
            fresh: None,
            unit: None,
            messages: Vec::new(),
            is_ordered: cores > 1,
            now: 0,
            assigned: None,
            joint: None,
            author: Author::UNKNOWN,
            last: Place::default(),
            recorded: None,
            footprint: Footprint::UNKNOWN,
            reserved: 0,
        }
    }

    /// Logs a command verbatim, regardless of its effects, unless logging is off.
    pub(crate) fn command_if_on(&mut self, db: Db, args: &[impl AsRef<[u8]>]) {
        if self.on {
            self.command(db, args);
        }
    }

    /// Sets the number of data cores.
    pub fn set_cores(&mut self, cores: usize) {
        self.is_ordered = cores > 1;
    }

    /// Queues a pub/sub message for delivery. If a unit is open, the message is held until the unit is complete.
    pub fn publish(&mut self, publication: Publication) {
        let messages = self.unit.as_mut().map_or(&mut self.messages, |unit| &mut unit.messages);
        messages.push(publication);
    }

    /// Returns whether logging is enabled.
    #[inline(always)]
    pub fn is_on(&self) -> bool {
        self.on
    }

    /// Enables or disables logging.
    pub fn set_on(&mut self, on: bool) {
        self.on = on;
    }

    /// Sets whether the node is a replica. Any pending batch must be ended before the role changes.
    pub fn set_of_replica(&mut self, of_replica: bool) {
        debug_assert!(of_replica == self.of_replica || self.text.parts.is_empty());
        self.of_replica = of_replica;
    }

    /// Sets the destinations of subsequent commands.
    pub fn set_audience(&mut self, audience: Audience) {
        self.restrict(Some(audience));
    }

    /// Like `set_audience`, but `None` discards subsequent commands, as `redis.set_repl(redis.REPL_NONE)` requires.
    pub(crate) fn restrict(&mut self, audience: Option<Audience>) {
        self.audience = audience;
    }

    /// Logs a command for the current destinations.
    pub fn command(&mut self, db: Db, args: &[impl AsRef<[u8]>]) {
        if let Some(audience) = self.audience {
            self.command_for(audience, db, args);
        }
    }

    /// Logs a command for the destinations that are currently excluded.
    pub(crate) fn command_for_excluded(&mut self, db: Db, args: &[impl AsRef<[u8]>]) {
        let excluded = match self.audience {
            Some(Audience::All) => return,
            Some(Audience::Disk) => Audience::Replicas,
            Some(Audience::Replicas) => Audience::Disk,
            None => Audience::All,
        };
        self.command_for(excluded, db, args);
    }

    /// Returns whether there are several cores, so that commands need an [`Author`].
    #[inline(always)]
    pub(crate) fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    /// Returns whether logging is enabled and the current destinations include the replicas.
    pub(crate) fn reaches_replicas(&self) -> bool {
        self.on && matches!(self.audience, Some(Audience::All | Audience::Replicas))
    }

    /// Logs a command for `audience`, regardless of the current destinations.
    pub(crate) fn command_for(&mut self, audience: Audience, db: Db, args: &[impl AsRef<[u8]>]) {
        match &mut self.unit {
            Some(unit) => {
                unit.text.push(db, audience, args);
                unit.commands += 1;
                unit.author.add(self.author);
            }
            None => {
                self.record_place(self.author);
                self.text.push(db, audience, args);
            }
        }
    }

    /// Advances the core's mesh stamp to at least `stamp`.
    pub fn pass(&mut self, stamp: u64) {
        self.now = self.now.max(stamp);
    }

    /// Sets the node-wide position of subsequent commands. `None` orders them after every stamp that the core has reached.
    #[inline]
    pub fn set_place(&mut self, place: Option<Place>) {
        self.assigned = place;
    }

    /// Makes subsequent commands this step of the split write at the current place.
    #[inline]
    pub(crate) fn set_joint(&mut self, joint: Option<Joint>) {
        self.joint = joint;
    }

    /// Records in `text` the node-wide position of what is logged next. Positions never decrease: if the assigned position is
    /// below `last`, the command is instead placed after the round that `last` belongs to.
    #[inline]
    fn record_place(&mut self, author: Author) {
        if !self.is_ordered {
            return;
        }
        let wanted = self.assigned.unwrap_or(Place::behind(self.now));
        let is_late = wanted < self.last && wanted != Place::behind(wanted.stamp);
        self.last = if is_late { Place::behind(self.last.stamp) } else { wanted.max(self.last) };
        let is_tangled = |open: &OpenShare| self.last.stamp != open.stamp || self.last == Place::behind(open.stamp);
        if self.fresh.as_ref().is_some_and(is_tangled) || !self.open.is_empty() {
            self.record_tangles();
        }
        // A late step tangles its round, which then becomes one transaction.
        let step = self.joint.filter(|_| !is_late);
        if self.recorded.replace((self.last, step)) != Some((self.last, step)) {
            self.text.parts.push(LogPart::At(self.last));
            self.text.parts.extend(step.map(LogPart::Step));
            self.footprint = Footprint::UNKNOWN;
        }
        self.record_footprint(author, wanted);
    }

    /// Records what the sequencer needs to restore the order of `author`'s client, whose next command was due at `wanted`.
    #[inline]
    fn record_footprint(&mut self, author: Author, wanted: Place) {
        let step = self.joint.map_or(u64::MAX, |(Joint::Command(step) | Joint::Transaction(step))| step);
        let footprint = Footprint {
            client: author.client.map_or(0, |Origin { core, client }| Footprint::client_number(core, client)),
            stores: author.stores,
            due: (wanted != self.last && author.client.is_some() && !author.is_woken).then_some((wanted, step)),
        };
        if footprint != self.footprint {
            footprint.write(&mut self.text.parts);
            self.footprint = footprint;
        }
    }

    /// Records that the next command is outside the rounds of the open shares, if it is.
    #[cold]
    fn record_tangles(&mut self) {
        self.announce_fresh();
        let is_tangled = |open: &&OpenShare| self.last.stamp != open.stamp || self.last == Place::behind(open.stamp);
        for OpenShare { share, stamp } in self.open.iter().filter(is_tangled) {
            share.round.widen(*stamp, self.last.stamp.max(*stamp));
        }
    }

    /// Stops treating the running share as one entry.
    #[inline]
    fn announce_fresh(&mut self) {
        if let Some(open) = self.fresh.take() {
            self.entries.push(LogEntry::Begin(open.share.clone(), open.stamp));
            self.open.push(open);
        }
    }

    /// Logs that this core starts executing `share`, its part of a cross-core round. `stamp` is the round's mesh stamp.
    pub fn begin_share(&mut self, share: Share, stamp: u64) {
        self.end_batch();
        self.fresh = Some(OpenShare { share, stamp });
        if self.last.stamp >= stamp {
            // Its places may equal earlier ones, and only batches keep their order then.
            self.announce_fresh();
        }
    }

    /// Logs the end of a share, even if logging has since been disabled, because the sequencer waits for this marker.
    pub fn end_share(&mut self, share: Share) {
        let is_same =
            |open: &mut OpenShare| Arc::ptr_eq(&open.share.round, &share.round) && open.share.index == share.index;
        if let Some(open) = self.fresh.take_if(is_same) {
            let batch = self.take_text();
            return self.entries.push(LogEntry::Whole(share, open.stamp, batch));
        }
        self.end_batch();
        self.open.retain_mut(|open| !is_same(open));
        self.entries.push(LogEntry::End(share));
    }

    /// Logs the cut (the point in time) of snapshot `number`.
    pub fn cut(&mut self, number: u64) {
        self.record_place(Author::UNKNOWN);
        self.text.parts.push(LogPart::Cut(number));
    }

    /// Makes `unit` the open unit, which collects all logged commands until [`suspend`](Log::suspend) or
    /// [`end_unit`](Log::end_unit).
    pub fn resume(&mut self, unit: Unit) {
        debug_assert!(self.unit.is_none(), "units do not nest");
        self.unit = Some(unit);
    }

    /// Detaches and returns the open unit, so that it can be resumed later.
    pub fn suspend(&mut self) -> Unit {
        self.unit.take().unwrap_or_default()
    }

    /// Returns whether a unit is being written.
    pub fn is_in_unit(&self) -> bool {
        self.unit.is_some()
    }

    /// Completes the open unit, if any.
    pub fn end_unit(&mut self) {
        if let Some(unit) = self.unit.take() {
            self.end(unit);
        }
    }

    /// Appends a complete unit, wrapped in MULTI and EXEC if it has several commands.
    pub fn end(&mut self, mut unit: Unit) {
        self.messages.append(&mut unit.messages);
        if !self.on || unit.commands == 0 {
            return;
        }
        let db = |part: Option<&LogPart>| match part {
            Some(LogPart::Commands { db, .. }) => *db,
            _ => Db(0),
        };
        let parts = &unit.text.parts;
        let (first, last) = (db(parts.first()), db(parts.last()));
        self.record_place(unit.author);
        if unit.commands > 1 {
            self.text.push(first, Audience::All, &[b"MULTI"]);
        }
        self.text.append(&unit.text);
        if unit.commands > 1 {
            self.text.push(last, Audience::All, &[b"EXEC"]);
        }
    }

    /// Returns the current end of the log. It is sent along with a store that moves to another core, so that the receiving core
    /// can order its writes after this point.
    pub fn reached(&self) -> LogEnd {
        LogEnd { stamp: self.last.stamp }
    }

    /// Orders this core's subsequent commands after `end`, which is a position in another core's log.
    pub fn follow(&mut self, end: LogEnd) {
        self.last = self.last.max(Place::behind(end.stamp));
    }

    /// Ends the pending batch.
    #[inline]
    pub(crate) fn end_batch(&mut self) {
        self.announce_fresh();
        if let Some(batch) = self.take_text() {
            self.entries.push(LogEntry::Batch(batch));
        }
    }

    /// Returns whether [`take`](Log::take) would return nothing.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.text.parts.is_empty() && self.entries.is_empty() && self.fresh.is_none()
    }

    /// Takes what has been logged since the last call.
    pub fn take(&mut self) -> impl Iterator<Item = LogEntry> {
        self.end_batch();
        self.entries.drain(..)
    }

    #[inline]
    fn take_text(&mut self) -> Option<LogBatch> {
        if self.text.parts.is_empty() {
            return None;
        }
        self.recorded = None;
        // Preallocate the next batch, which is likely to be about as large as the recent ones.
        self.reserved = (self.text.bytes.len() * 5 / 4).max(self.reserved * 3 / 4).clamp(128, RESERVED_BYTES);
        let bytes = Vec::with_capacity(self.reserved);
        let parts = Vec::with_capacity((self.text.parts.len() * 5 / 4).clamp(4, RESERVED_BYTES / size_of::<LogPart>()));
        let Text { bytes, parts } = std::mem::replace(&mut self.text, Text { bytes, parts });
        Some(LogBatch { core: self.core, of_replica: self.of_replica, bytes, parts })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    fn text(batch: &LogBatch) -> String {
        String::from_utf8_lossy(&batch.bytes).replace("\r\n", " ")
    }

    #[test]
    fn only_multi_command_units_are_wrapped() {
        let mut log = Log::new(CoreId(0), 1);
        log.set_on(true);
        log.command(Db(0), &[b"A"]);
        log.resume(Unit::default());
        log.command(Db(1), &[b"B"]);
        log.command(Db(2), &[b"C"]);
        let unit = log.suspend();
        log.command(Db(1), &[b"D"]);
        log.end(unit);
        log.resume(Unit::default());
        log.command(Db(2), &[b"E"]);
        let unit = log.suspend();
        log.end(unit);
        let entry = log.take().next().unwrap();
        let batch = entry.batch().unwrap();
        assert_eq!(text(batch), "*1 $1 A *1 $1 D *1 $5 MULTI *1 $1 B *1 $1 C *1 $4 EXEC *1 $1 E ");
        let dbs: Vec<Db> =
            batch.parts.iter().map(|part| if let LogPart::Commands { db, .. } = part { *db } else { Db(9) }).collect();
        assert_eq!(dbs, [Db(0), Db(1), Db(2)]);
        assert!(log.is_empty());
    }

    #[test]
    fn aof_only_commands_get_a_separate_part() {
        let mut log = Log::new(CoreId(0), 1);
        log.set_on(true);
        for (audience, name) in [(Audience::All, b"A"), (Audience::Disk, b"B"), (Audience::All, b"C")] {
            log.set_audience(audience);
            log.command(Db(0), &[name]);
        }
        let to = |part: &LogPart| if let LogPart::Commands { to, .. } = part { Some(*to) } else { None };
        let parts: Vec<_> = log.take().next().unwrap().batch().unwrap().parts.iter().filter_map(to).collect();
        assert_eq!(parts, [Audience::All, Audience::Disk, Audience::All]);
    }

    #[test]
    fn a_share_is_one_entry_unless_it_runs_late() {
        let mut log = Log::new(CoreId(0), 2);
        let mut run = |stamp| {
            let share = Share::of_new_round(2).next().unwrap();
            log.begin_share(share.clone(), stamp);
            log.set_place(Some(Place { stamp, order: 1 }));
            log.command(Db(0), &[b"A"]);
            log.end_share(share.clone());
            (Vec::from_iter(log.take()), share.round.spread())
        };
        let [(punctual, spread), (late, late_spread)] = [9, 7].map(&mut run);
        assert_matches!(punctual[..], [LogEntry::Whole(_, 9, Some(_))]);
        assert_matches!(late[..], [LogEntry::Begin(_, 7), LogEntry::Batch(_), LogEntry::End(_)]);
        assert_eq!((spread, late_spread), (None, Some((7, 9))));
    }
}
