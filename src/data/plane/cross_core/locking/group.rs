//! Runs many commands under one lock request, because locking costs far more than a command.
//!
//! Clients of one core share a request as a *group*. On a standalone node, each member also continues its pipeline while the
//! shards are held. Before the group runs, the locked shards *catch up*: they execute the writes sent to them so far (see
//! `catch_up.rs`). Only input that arrived before that point may run under the locks, because later input may depend on writes
//! that the shards have not applied.

use crate::Plane;
use crate::request::{Flow, Request, Run};
use crate::scripts::job::LockedShards;
use crate::shard_lock::{GroupMember, Purpose, bits_of};
use bumpalo::Bump;
use coreslot_base::ids::{BorrowId, ClientSlot, CoreId};
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_command::spec::flag;
use coreslot_slot::Slot;
use coreslot_slot::owner::OwnerMap;
use std::rc::Rc;

/// The maximum number of clients that share one lock request. All of them are served in one turn.
const MAX_GROUP: usize = 64;

/// The maximum number of consecutive single-key commands run under the locks. Further ones are forwarded, and so run in parallel.
const MAX_GAP: usize = 16;

/// Moves the members of `other` to `host`, if both are groups and there is room. Returns whether they were moved.
pub(super) fn merge(host: &mut Purpose, other: &mut Purpose) -> bool {
    let (Purpose::Group(host), Purpose::Group(other)) = (host, other) else { return false };
    let has_room = host.len() + other.len() <= MAX_GROUP;
    if has_room {
        host.append(other);
    }
    has_room
}

/// Finds the leading commands of a pipeline that may run under the locks taken for the preceding command.
#[derive(Default)]
struct Prefix {
    is_in_multi: bool,
    /// The number of single-key commands since the last command that may need locks.
    gap: usize,
}

impl Prefix {
    /// Returns whether the next command belongs to the prefix: it must never wait, and must access only its declared keys.
    fn accepts(&mut self, request: &Request<'_>) -> bool {
        let Some(command) = request.command.filter(|it| it.spec.arity_fits(request.args.len())) else { return false };
        if !matches!(command.run, Run::Keyed(_)) {
            (self.is_in_multi, self.gap) = (!self.is_in_multi, 0);
            return command.spec.full_name() == if self.is_in_multi { "multi" } else { "exec" };
        }
        let is_single = command.single_key > 0 || request.args.len() == 2;
        self.gap = if is_single && !self.is_in_multi { self.gap + 1 } else { 0 };
        self.gap <= MAX_GAP
            && request.key.is_some()
            && command.spec.has_keys()
            && !command.spec.is(flag::BLOCKING)
            && !command.spec.reaches_any_key(request.args)
    }
}

/// Returns a bit mask of the cores that own the request's keys.
fn shards_of(request: &Request<'_>, owners: &OwnerMap) -> u128 {
    let keys = request.admitted().spec.keys_in(request.args);
    keys.into_iter().fold(0, |bits, key| bits | 1 << owners.of(Slot::of_key(key)).0)
}

impl Plane {
    /// Executes `command`, or the client's transaction if it is `None`, on the shards of `cores`.
    pub(super) fn lock_in_group(
        &mut self,
        at: ClientSlot,
        cores: Vec<CoreId>,
        command: Option<Vec<Vec<u8>>>,
        bump: &Bump,
    ) -> Flow {
        let client = self.clients[at].reference;
        let group = Purpose::Group(vec![GroupMember { client, command, input: 0 }]);
        if cores == [self.core()] {
            return self.lock_shards(cores, group, bump);
        }
        let id = self.cross_core.requests.start(cores, (group, self.cross_core.gate.enter()));
        self.cross_core.requests.send_later(id, true);
        Flow::Wait
    }

    /// If the client has just made a lock request, extends it to the shards that the `rest` of its pipeline would lock.
    /// `has_more` is true if unparsed input follows `rest`.
    #[cold]
    pub(crate) fn lock_ahead(&mut self, at: ClientSlot, rest: &[Request<'_>], has_more: bool) {
        if self.settings.cluster_enabled || rest.is_empty() {
            return;
        }
        let (owners, all, mut prefix) = (self.routes.owners(), self.options.cores as u32, Prefix::default());
        let client = self.clients[at].reference;
        let is_own = |(purpose, _): &(Purpose, _)| matches!(purpose, Purpose::Group(_)) && purpose.is_for(client);
        self.cross_core.requests.widen_last(is_own, |mut wanted| {
            let mut used = wanted;
            for request in rest {
                if wanted.count_ones() == all || !prefix.accepts(request) {
                    return wanted;
                }
                used |= shards_of(request, owners);
                wanted = if prefix.gap == 0 { used } else { wanted };
            }
            // If at least half of the shards are needed, the unparsed input probably needs the other shards too.
            if has_more && wanted.count_ones() * 2 >= all { u128::MAX >> (u128::BITS - all) } else { wanted }
        });
    }

    /// Records how much input each member has buffered. Only this input may run under the locks, because later input may depend
    /// on writes that the locked shards have not applied.
    pub(super) fn seal_group(&mut self, id: BorrowId) {
        if let Some((Purpose::Group(group), _)) = self.cross_core.requests.purpose_mut(id) {
            for member in group {
                member.input = self.clients.get(member.client).map_or(0, |client| client.input.len());
            }
        }
    }

    pub(super) fn run_group(&mut self, group: Vec<GroupMember>, cores: &[CoreId], bump: &Bump) {
        let mut served = Vec::with_capacity(group.len());
        self.cross_core.quiesce.set_running_group(true);
        self.read_clocks();
        let end = self.now.mono_ns + Threshold::LockedPipelineNs.get() as u64;
        for (left, GroupMember { client, command, input }) in (1..=group.len() as u64).rev().zip(group) {
            if self.clients.get(client).is_none() {
                continue;
            }
            self.begin_locked_command(cores, bump);
            let shards = || LockedShards { cores: cores.to_vec(), pass: None };
            let flow = match command {
                Some(args) => self.execute_with_stores(client.index, &args, shards(), bump),
                None => self.begin_transaction(client.index, cores, false, bump),
            };
            if flow == Flow::Done && input > 0 && self.may_continue_pipeline(client.index, cores) {
                let until = self.now.mono_ns + end.saturating_sub(self.now.mono_ns) / left;
                self.continue_pipeline(client.index, input, until, cores, bump);
            }
            served.push((client, flow));
        }
        self.cross_core.quiesce.set_running_group(false);
        self.unlock_shards(cores);
        self.apply_deferred_changes();
        self.serve_ready(bump);
        served.into_iter().for_each(|(client, flow)| self.resume_after_locks(client, flow, bump));
    }

    /// Wakes the clients that the previous command has unblocked.
    fn begin_locked_command(&mut self, cores: &[CoreId], bump: &Bump) {
        self.serve_held(cores, bump);
        self.cross_core.wakeups.begin_command(&mut self.stores);
    }

    /// Returns whether the client's pipeline may continue under the locks on `cores`. It may not in cluster mode, or if a command
    /// could need more shards than those of its own keys, for example to check watched keys or to wake a blocked command.
    fn may_continue_pipeline(&mut self, at: ClientSlot, cores: &[CoreId]) -> bool {
        let has_waiters = |core: &CoreId| self.stores.at(*core).is_some_and(|store| store.has_multi_core_waiters());
        (cores.len() == self.options.cores || !cores.iter().any(has_waiters))
            && !self.settings.cluster_enabled
            && !self.is_import_source(at)
            && self.clients.at(at).is_some_and(|client| client.session.watches.is_empty())
    }

    /// Executes commands from the first `input` buffered bytes. Stops at time `until`, or at a command with a key
    /// outside `cores`.
    fn continue_pipeline(&mut self, at: ClientSlot, input: usize, until: u64, cores: &[CoreId], bump: &Bump) {
        let (held, has_all, mut prefix) = (bits_of(cores), cores.len() == self.options.cores, Prefix::default());

        self.cross_core.pipeline = Some((at, cores.into()));
        self.run_input_while(at, input, bump, |plane, request| {
            // Take the MULTI state from the session, because the MULTI command may have been rejected.
            prefix.is_in_multi = plane.clients[at].session.multi.is_some();
            if !prefix.is_in_multi {
                plane.begin_locked_command(cores, bump);
            }
            let runs = plane.now.mono_ns < until
                && prefix.accepts(request)
                && (has_all || shards_of(request, plane.routes.owners()) & !held == 0);
            RarePath::PipelineUnderLocks.reached_if(runs);
            runs
        });
        self.cross_core.pipeline = None;
    }

    /// Returns the locked shards if the client's pipeline is currently running under locks.
    #[inline]
    pub(crate) fn shards_of_pipeline(&self, at: ClientSlot) -> Option<Rc<[CoreId]>> {
        self.cross_core.pipeline.as_ref().filter(|(client, _)| *client == at).map(|(_, cores)| cores.clone())
    }
}
