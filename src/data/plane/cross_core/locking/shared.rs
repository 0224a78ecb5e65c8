//! Lets the clients of one core share a lock request as a *group*, because locking costs far more than a command.
//!
//! A member's next commands also run under the group's locks, if they need no others.
//!
//! **Invariant:** every command of a group was received before its shards caught up. A later one may be a reaction to a write that
//! they have yet to execute. The simulator's linearizability check would report that as a stale read.

use crate::Plane;
use crate::client::Client;
use crate::client::table::Clients;
use crate::request::{Command, Flow, Request, Run};
use crate::scripts::job::LockedShards;
use crate::shard_lock::{GroupMember, Purpose};
use crate::subscribers::bits_of;
use crate::wakeups::cores_to_wake;
use bumpalo::Bump;
use coreslot_base::ids::{ClientRef, ClientSlot, CoreId};
use coreslot_base::simulation::Threshold;
use coreslot_command::spec::flag;
use coreslot_resp::parse::{Args, Limits, ParseState, Parsed, parse};

/// The maximum number of clients that share one lock request. All of them are served in one turn.
const MAX_GROUP: usize = 64;

/// How long a group keeps its locks for further commands of its members' pipelines.
const PIPELINE_BUDGET_NS: u64 = 200_000;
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
    let has_room = host.len() + other.len() <= MAX_GROUP;
    if has_room {
        host.append(other);
    }
    has_room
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
        let group = Purpose::Group(vec![GroupMember { client, command, pipelined: 0 }]);
        if cores == [self.core()] {
            return self.lock_shards(cores, group, bump);
        }
        let id = self.cross_core.requests.start(cores, (group, self.cross_core.gate.enter()));
        self.cross_core.requests.send_later(id, true);
        Flow::Wait
    }

    pub(super) fn run_group(&mut self, group: Vec<GroupMember>, cores: &[CoreId], bump: &Bump) {
        let mut served = Vec::with_capacity(group.len());
        self.cross_core.quiesce.set_running_group(true);
        self.read_clocks();
        let deadline_ns = self.now.mono_ns + PIPELINE_BUDGET_NS;
        for GroupMember { client, command, pipelined } in group {
            if self.clients.get(client).is_none() {
                continue;
            }
            self.serve_held(cores, bump);
            self.cross_core.wakeups.begin_command(&mut self.stores);
            let shards = || LockedShards { cores: cores.to_vec(), pass: None };
            let flow = match command {
                Some(args) => self.execute_with_stores(client.index, &args, shards(), bump),
                None => self.begin_transaction(client.index, cores, false, bump),
            };
            if flow == Flow::Done && pipelined > 0 {
                self.run_pipeline(client, pipelined, cores, deadline_ns, bump);
            }
            served.push((client, flow));
        }
        self.cross_core.quiesce.set_running_group(false);
        self.unlock_shards(cores);
        self.apply_deferred_changes();
        self.serve_ready(bump);
        served.into_iter().for_each(|(client, flow)| self.resume_after_locks(client, flow, bump));
    }

    /// Executes the commands in the first `bytes` of a member's input, until one needs the general path.
    fn run_pipeline(&mut self, client: ClientRef, bytes: usize, cores: &[CoreId], deadline_ns: u64, bump: &Bump) {
        let Some(input) = self.clients.get_mut(client).map(|client| std::mem::take(&mut client.input)) else { return };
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
            if !self.fits_locks(client.index, &request, bits_of(cores)) {
                break;
            }
            self.clients[client.index].session.activity.last = request.command.map(|command| command.spec);
            self.stats.log_large_requests(self.clients.at(client.index), std::slice::from_ref(&request), self.now);
            self.cross_core.wakeups.begin_command(&mut self.stores);
            let flow = self.execute_locked(client.index, request, LockedShards { cores: cores.to_vec(), pass: None });
            debug_assert_eq!(flow, Flow::Done, "a command that may block does not fit");
            self.serve_held(cores, bump);
            rest = &rest[consumed..];
            used += consumed;
            spans.clear();
        }
        if let Some(client) = self.clients.get_mut(client) {
            client.input = input;
            client.input.drain(..used);
        }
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

    /// Returns whether a command can complete with the shards in the bit set `held`.
    fn fits_locks(&mut self, at: ClientSlot, request: &Request<'_>, held: u128) -> bool {
        let is_keyed = |it: &&Command| matches!(it.run, Run::Keyed(_)) && it.spec.arity_fits(request.args.len());
        let Some(spec) = request.command.filter(is_keyed).map(|command| command.spec) else { return false };
        let db = self.clients[at].session.db;
        let needed = self.cores_for(spec, request.args);
        let woken = cores_to_wake(&mut self.stores, self.options.hasher, db, spec, request.args);
        !spec.is(flag::BLOCKING) && needed != 0 && (needed | woken) & !held == 0
    }
}
