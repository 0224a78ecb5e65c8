//! Lets the clients of one core share a lock request as a *group*, because locking costs far more than a command.
//!
//! A member's next commands also run under the group's locks, if they need no others. A script is given only the shards that it
//! needs, because it keeps them if it suspends.
//!
//! **Invariant:** every command of a group was received before its shards caught up. A later one may be a reaction to a write that
//! they have yet to execute. The simulator's linearizability check would report that as a stale read.

use crate::Plane;
use crate::client::Client;
use crate::client::table::Clients;
use crate::request::slots_of;
use crate::request::{Flow, Request, Run};
use crate::scripts::job::LockedShards;
use crate::shard_lock::{GroupMember, Purpose};
use crate::subscribers::bits_of;
use crate::wakeups::cores_to_wake;
use bumpalo::Bump;
use coreslot_base::gate::Pass;
use coreslot_base::ids::{ClientRef, ClientSlot, CoreId};
use coreslot_base::simulation::Threshold;
use coreslot_command::spec::flag;
use coreslot_resp::parse::{Args, Limits, ParseState, Parsed, parse};
use coreslot_slot::Slot;

/// The maximum number of clients that share one lock request. All of them are served in one turn.
const MAX_GROUP: usize = 64;

/// How long a group keeps its locks for further scripts, and for further commands of its members' pipelines.
const BUDGET_NS: u64 = 200_000;
/// The most input of one member that is examined for such commands.
const PIPELINE_BYTES: usize = 16 * 1024;

/// Records how much input each member has buffered. Must be called before the request is sent.
pub(super) fn note_pipelines(purpose: &mut Purpose, clients: &Clients) {
    let Purpose::Group(group) = purpose else { return };
    for member in group {
        member.pipelined = clients.get(member.client).map_or(0, |client| client.input.len().min(PIPELINE_BYTES));
    }
}

/// Moves the members of `other` to `host`, if both are groups and there is room. Returns whether they were moved.
pub(super) fn merge(host: &mut Purpose, other: &mut Purpose) -> bool {
    let (Purpose::Group(host), Purpose::Group(other)) = (host, other) else { return false };
    let fits = host.len() + other.len() <= MAX_GROUP;
    if fits {
        host.append(other);
    }
    fits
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
        let name = command.as_ref().and_then(|args| self.registry.find(&[args.first()?]));
        let is_script = name.is_some_and(|it| matches!(it.run, Run::Script));
        let group =
            Purpose::Group(vec![GroupMember { client, command, pipelined: 0, cores: bits_of(&cores), is_script }]);
        if cores == [self.core()] {
            return self.lock_shards(cores, group, bump);
        }
        let id = self.cross_core.requests.start(cores, (group, self.cross_core.gate.enter()));
        self.cross_core.requests.send_later(id, true);
        Flow::Wait
    }

    /// Serves the members in order. A script that suspends takes over its locks, and the later members request theirs again.
    pub(super) fn run_group(&mut self, group: Vec<GroupMember>, cores: &[CoreId], pass: Pass, bump: &Bump) {
        let mut served = Vec::with_capacity(group.len());
        let mut group = group.into_iter().peekable();
        let mut is_suspended = false;
        self.cross_core.quiesce.set_running_group(true);
        self.read_clocks();
        let deadline_ns = self.now.mono_ns + BUDGET_NS;
        // Each script may take a whole time slice, so none begins after the deadline.
        while !is_suspended
            && let Some(GroupMember { client, command, pipelined, cores: wanted, is_script }) =
                group.next_if(|next| served.is_empty() || !next.is_script || self.now.mono_ns < deadline_ns)
        {
            if self.clients.get(client).is_none() {
                continue;
            }
            self.serve_held(cores, bump);
            self.cross_core.wakeups.begin_command(&mut self.stores);
            let mut flow = match command {
                Some(args) => {
                    let cores = if is_script { self.options.cores_among(wanted) } else { cores.to_vec() };
                    self.execute_with_stores(
                        client.index,
                        &args,
                        LockedShards { cores, pass: Some(pass.clone()), no_rounds: None },
                        bump,
                    )
                }
                None => self.begin_transaction(client.index, cores, false, bump),
            };
            if flow == Flow::Done && pipelined > 0 {
                flow = self.run_pipeline(client, pipelined, (cores, &pass), deadline_ns, bump);
            }
            is_suspended = flow == Flow::Wait;
            served.push((client, flow));
        }
        self.cross_core.quiesce.set_running_group(false);
        debug_assert!(!is_suspended || self.scripts.job.is_some(), "only a script continues in a later turn");
        if group.peek().is_some() {
            let rest = Vec::from_iter(group);
            let wanted = self.options.cores_among(rest.iter().fold(0, |bits, member| bits | member.cores));
            let id = self.cross_core.requests.start(wanted, (Purpose::Group(rest), pass));
            self.cross_core.requests.send_later(id, true);
        }
        if is_suspended {
            let unneeded = self.options.cores_among(bits_of(cores) & !self.scripts.job().held);
            self.unlock_shards(&unneeded);
        } else {
            self.now.unix_ms = self.stats.unix_time_at((self.options.clock)(), self.now);
            self.unlock_shards(cores);
            self.apply_deferred_changes();
            self.serve_ready(bump);
        }
        served.into_iter().for_each(|(client, flow)| self.resume_after_locks(client, flow, bump));
    }

    /// Executes the commands in the first `bytes` of a member's input, until one needs the general path. Returns [`Flow::Wait`] if
    /// the last is a suspended script.
    fn run_pipeline(
        &mut self,
        client: ClientRef,
        bytes: usize,
        (cores, pass): (&[CoreId], &Pass),
        deadline_ns: u64,
        bump: &Bump,
    ) -> Flow {
        let mut flow = Flow::Done;
        let Some(input) = self.clients.get_mut(client).map(|it| std::mem::take(&mut it.input)) else { return flow };
        let held = bits_of(cores);
        let limits = Limits::new(self.settings.proto_max_bulk_len, true);
        let mut rest = &input[..bytes.min(input.len())];
        let mut spans = Args::new();
        let mut used = 0;
        self.serve_held(cores, bump);
        while (self.options.clock)() < deadline_ns
            && self.may_run_pipeline(client)
            && let Parsed::Command { consumed } = parse(rest, &mut ParseState::default(), &limits, &mut spans)
        {
            let args: &[&[u8]] = bump.alloc_slice_fill_iter(spans.iter().map(|span| span.of(rest)));
            let request = self.resolve(args, bump);
            let Some(needed) = self.shards_for(client.index, &request, held).filter(|needed| needed & !held == 0)
            else {
                break;
            };
            let cores_of_command = if needed == held { cores.to_vec() } else { self.options.cores_among(needed) };
            self.clients[client.index].session.activity.last = request.command.map(|command| command.spec);
            self.stats.log_large_requests(self.clients.at(client.index), std::slice::from_ref(&request), self.now);
            self.cross_core.wakeups.begin_command(&mut self.stores);
            flow = self.execute_locked(
                client.index,
                request,
                LockedShards { cores: cores_of_command, pass: Some(pass.clone()), no_rounds: None },
            );
            used += consumed;
            if flow == Flow::Wait {
                break;
            }
            debug_assert_eq!(flow, Flow::Done, "a command that may block does not fit");
            self.serve_held(cores, bump);
            rest = &rest[consumed..];
            spans.clear();
        }
        if let Some(client) = self.clients.get_mut(client) {
            client.input = input;
            client.input.drain(..used);
        }
        flow
    }

    /// Returns whether a client's next command would skip the admission checks, and its reply has room.
    fn may_run_pipeline(&self, client: ClientRef) -> bool {
        let is_plain = |client: &Client| {
            client.fast_path && !client.session.closing && client.queue.is_empty() && client.long_argument.is_none()
        };
        self.holds.is_empty()
            && !self.settings.cluster_enabled
            && self.output.replies.size() <= Threshold::FlushOutput.get()
            && self.clients.get(client).is_some_and(is_plain)
    }

    /// Returns the bit set of the shards that a pipelined command is given, or `None` if it needs the general path. A keyed command
    /// gets all that are `held`, because it may evict keys from any.
    fn shards_for(&mut self, at: ClientSlot, request: &Request<'_>, held: u128) -> Option<u128> {
        let command = request.command.filter(|it| it.spec.arity_fits(request.args.len()))?;
        let spec = command.spec;
        match command.run {
            Run::Keyed(_) if !spec.is(flag::BLOCKING) => {
                let db = self.clients[at].session.db;
                let needed = self.options.cores_for(spec, request.args);
                let woken = cores_to_wake(&mut self.stores, self.options.hasher, db, spec, request.args);
                (needed != 0).then_some(needed | woken | held)
            }
            Run::Script if self.clients[at].debugging().is_none() => {
                let (call, all) = ((command, request.args), u128::MAX >> (u128::BITS as usize - self.options.cores));
                if self.scripts.needs_all_shards(call, &self.settings) {
                    return Some(all);
                }
                let mut slots = slots_of(request, command);
                let undeclared = self.scripts.undeclared_keys(call, &self.settings, request.bump);
                slots.extend(undeclared.iter().map(|key| Slot::of_key(key)));
                if slots.iter().any(|slot| self.options.common.awaited.may_have(Some(*slot))) {
                    return Some(all);
                }
                // The script runs in this core's interpreter, which requires this core's shard.
                Some(slots.iter().fold(1 << self.core().0, |bits, slot| bits | 1 << self.routes.owners().of(*slot).0))
            }
            _ => None,
        }
    }
}
