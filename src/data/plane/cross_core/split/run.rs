//! Executes a part on the core that owns its keys.

use crate::Plane;
use crate::admission::{Candidate, Waited};
use crate::cross_core::gathers::ONE_VALUE;
use crate::executor::{Call, Modes, Path};
use crate::message::hop::{Envelope, HopCommand};
use crate::message::part::{Part, Step, Steps};
use crate::message::push::RoundPosition;
use crate::request::{Outcome, QUICK_BYTES};
use crate::write_log::Unit;
use bumpalo::Bump;
use coreslot_base::chain::{Chain, chunk_size};

use coreslot_command::spec::flag;
use coreslot_contract::log::{Joint, Place};
use coreslot_resp::Reply;
use coreslot_storage::key::Key;
use coreslot_storage::origin::Origin;

/// The number of steps whose keys are prefetched together.
const PREFETCH_STEPS: usize = 32;

/// A part with more steps is timed alone.
const QUICK_STEPS: usize = 16;

/// The execution of one part. Evictions take its entry's position in the round, the steps of all parts take the next ones, and
/// the commands that they unblock take the last.
pub(crate) struct PartRun<'a> {
    pub plane: &'a mut Plane,
    pub entry: &'a HopCommand,
    pub origin: Origin,
    pub envelope: &'a Envelope,
    pub modes: Modes,
    pub replies: &'a mut Vec<u8>,
    /// Where the part's reply begins in `replies`, and what has moved out of there.
    pub start: usize,
    pub long: Option<Box<Chain>>,
    pub bump: &'a Bump,
}

impl PartRun<'_> {
    /// Executes the steps unless the part is refused. A whole transaction gets its final reply. Returns the size of the
    /// reply if it is long, and otherwise 0.
    #[inline(never)]
    pub fn run(mut self, part: &mut Part, steps: &mut Steps, args: &[&[u8]]) -> usize {
        let is_quick = self.is_quick(part, args);
        if !is_quick {
            self.plane.stats.end_group(&mut self.plane.now);
        }
        self.run_steps(part, steps, args);
        steps.replied.resize(part.range().end, 0);
        let Plane { stats, now, .. } = self.plane;
        match is_quick && self.long.is_none() && self.replies.len() - self.start <= QUICK_BYTES {
            true if part.is_transaction => {}
            true => stats.defer(self.entry.command, Outcome::Not),
            false if part.is_transaction => stats.count_deferred(now),
            false => part.nanoseconds = stats.lap(now),
        }
        let Some(mut long) = self.long else { return 0 };
        long.take_end_of(self.replies, self.start);
        part.extras.get_or_insert_default().long_reply.insert(long).len()
    }

    /// Moves the replies so far to `long`, and cuts them if those of all parts exceed the client's limit.
    #[cold]
    fn spill(&mut self, part: &Part) {
        let long = self.long.get_or_insert_default();
        let before = long.len();
        long.take_end_of(self.replies, self.start);
        long.append(self.plane.overflow.take());
        let others = part.replied.as_ref().map_or(0, |all| {
            all.add(0, (long.len() - before) as i64);
            all.get(0) as usize - long.len()
        });
        let headers = if part.is_transaction { 0 } else { ONE_VALUE.len() * part.total as usize };
        let limit = self.modes.reply_limit.unwrap_or(self.plane.overflow.limit());
        long.cut_above(limit.saturating_add(headers).saturating_sub(others));
        if long.is_cut() {
            self.modes.reply_limit = Some(0);
        }
    }

    /// MSET counts as quick, like SET. A transaction times its slow steps.
    #[inline]
    fn is_quick(&self, part: &Part, args: &[&[u8]]) -> bool {
        part.steps.len() <= QUICK_STEPS
            && (part.is_transaction || part.flags & (flag::FAST | flag::DENYOOM) != 0)
            && args.iter().map(|arg| arg.len()).sum::<usize>() <= QUICK_BYTES
            && !self.plane.stats.times_each_command()
    }

    #[inline]
    fn run_steps(&mut self, part: &mut Part, steps: &mut Steps, args: &[&[u8]]) {
        let (registry, entry, plane) = (self.plane.registry, self.entry, &mut *self.plane);
        let is_demoted =
            part.verdict.is_some() && (plane.role.state().replica || plane.cross_core.quiesce.will_stop_writes());
        let work = Candidate {
            calls: part.calls(&steps.list, args).map(|(step, args)| (registry.by_id(step.command), args)),
            flags: part.flags,
            db: entry.db,
            slot: Some((entry.slot, entry.slot_access)),
            waited: if is_demoted { Waited::PastDemotion } else { Waited::No },
        };
        if let Err(error) = plane.evict_and_admit(&[plane.core()], work) {
            if plane.stores.home().is_nearly_full() {
                plane.splits.set_ready(false);
            }
            part.refuse(error);
        }
        let (now, is_whole) = (self.plane.key_time(), part.is_whole());
        let began = match &part.verdict {
            _ if part.refusal().is_some() => None,
            Some(verdict) => verdict.propose(Some(self.plane.now.unix_ms)),
            None => Some(if is_whole { self.plane.now.unix_ms } else { now }),
        };
        let Some(began) = began else { return };
        self.plane.effects.ttl_base = began;
        if part.extras.is_some() && !self.release_watches(part, now) {
            return Reply::new(self.replies, self.entry.proto).null_array();
        }
        if is_whole {
            Reply::new(self.replies, self.entry.proto).array(part.steps.len());
            self.plane.replication.log.resume(Unit::default());
        }
        self.move_to(1);
        if part.is_transaction {
            self.execute::<true>(part, steps, args, now)
        } else {
            self.execute::<false>(part, steps, args, now)
        }
        if is_whole {
            let unit = self.plane.replication.log.suspend();
            self.plane.messenger().end_unit(unit, self.origin);
        }
        self.plane.replication.log.set_joint(None);
        self.move_to(1 + part.total);
    }

    #[inline(always)]
    fn prefetch(&self, steps: &[Step], at: usize) {
        if at.is_multiple_of(PREFETCH_STEPS) && at + 1 < steps.len() {
            // Later parts may use another database, which only wastes the hint.
            let key = |step: &Step| (self.entry.db, Key { bytes: &[], slot: step.slot, hash: step.hash });
            self.plane.stores.home().prefetch(steps[at..].iter().take(PREFETCH_STEPS).map(key));
        }
    }

    #[inline(never)]
    fn execute<const IS_TRANSACTION: bool>(&mut self, part: &mut Part, steps: &mut Steps, args: &[&[u8]], now: u64) {
        let whole = self.plane.registry.by_id(self.entry.command);
        for (at, (step, args)) in part.range().zip(part.calls(&steps.list, args)) {
            self.prefetch(&steps.list, at);
            self.begin_step(part, step);
            let start = self.replies.len();
            let call = Call {
                command: if IS_TRANSACTION { self.plane.registry.by_id(step.command) } else { whole },
                args,
                key: Some(&Key { bytes: args[step.key as usize], slot: step.slot, hash: step.hash }),
                db: self.entry.db,
                now,
                proto: self.entry.proto,
                client: Some((self.origin.core, &self.origin.client)),
                path: if IS_TRANSACTION { Path::Forwarded { may_block: false } } else { Path::Step },
                modes: self.modes,
                bump: self.bump,
            };
            if let Some(cost) = self.plane.execute_into(&call, self.replies).cost
                && self.plane.stats.is_slow(cost.microseconds)
            {
                part.extras.get_or_insert_default().slow.push((step.index, cost.microseconds));
            }
            steps.replied.push(self.replies.len() - start + self.plane.overflow.len());
            if !self.plane.overflow.is_empty()
                || self.replies.len() - self.start > chunk_size() / 4 && part.returns_steps
            {
                self.spill(part);
            }
        }
    }

    /// Returns whether the watched keys are unchanged.
    fn release_watches(&mut self, part: &mut Part, now: u64) -> bool {
        let (store, mut is_unchanged) = (self.plane.stores.home_mut(), true);
        while let Some(watch) = part.extras.as_mut().and_then(|extras| extras.watches.pop_last()) {
            let key = self.plane.options.hasher.key(&watch.key);
            is_unchanged &= store.watch_version(watch.db, &key, now) + 1 == watch.version;
            store.unwatch(watch.db, &key);
        }
        is_unchanged
    }

    /// Places the next writes and messages this far after the entry.
    #[inline]
    fn move_to(&mut self, distance: u32) {
        let Some(position) = self.envelope.position_of(self.entry) else { return };
        let order = position.order + distance;
        let place = if self.envelope.share.is_some() {
            Place { stamp: position.stamp, order: order.into() }
        } else {
            Place::behind(position.stamp)
        };
        self.plane.set_position(Some(place), Some(RoundPosition { order, ..position }));
    }

    /// Numbers the writes and messages of a step. The log has one place for all steps.
    #[inline(always)]
    fn begin_step(&mut self, part: &Part, step: &Step) {
        if self.envelope.share.is_some() && !part.is_whole() {
            let is_command = !part.is_transaction && part.verdict.is_some();
            let joint =
                if is_command { Joint::Command(step.index.into()) } else { Joint::Transaction(step.index.into()) };
            self.plane.replication.log.set_joint(Some(joint));
        }
        self.plane.push.publisher.set_order(self.entry.order + 1 + step.index);
    }
}
