//! Completes work on its client's core: delivers the reply in the client's order, and passes the command to
//! [`Stats::complete`].

mod blocked;
mod parts;
mod watches;

use super::blocked_clients::BlockedClients;
use super::gathers::Gathers;
use crate::Now;
use crate::client::table::Clients;
use crate::command_table::Registry;
use crate::completion::{Issuer, Measures};
use crate::holds::Holds;
use crate::message::hop::{HopBatch, HopCommand, LoggedCall, Notable, Watched, Work};
use crate::outbox::Outbox;
use crate::output::Out;
use crate::request::borrowed;
use crate::shard_lock::ShardLock;
use crate::stats::Stats;
use bumpalo::Bump;
use coreslot_base::ids::{ClientRef, CoreId};
use coreslot_storage::key::KeyHasher;
use coreslot_storage::store::Stores;

/// Borrows what the end of a command needs.
pub(crate) struct Completion<'p> {
    pub clients: &'p mut Clients,
    pub out: &'p mut Out,
    pub stats: &'p mut Stats,
    pub registry: &'static Registry,
    pub now: Now,
    pub gathers: &'p mut Gathers,
    pub blocked: &'p mut BlockedClients,
    /// The rest releases what a command has left in a store: a watcher, or its place in a wait queue.
    pub stores: &'p mut Stores,
    pub hasher: KeyHasher,
    pub lock: &'p mut ShardLock,
    pub stamp: u64,
    pub holds: &'p mut Holds,
    pub outbox: &'p mut Outbox,
}

impl Completion<'_> {
    /// Completes the work that core `owner` has run. Returns whether one of the batch's clients may have to be resumed.
    #[inline(always)]
    pub fn complete_batch(mut self, owner: CoreId, batch: &mut HopBatch, bump: &Bump) -> bool {
        if batch.work.is_empty() && batch.is_done() && !self.stats.is_logged(Measures::new(None, batch.replies.len())) {
            return self.out.deliver_batch(self.clients, batch);
        }
        self.complete_each(owner, batch, bump);
        true
    }

    #[inline(never)]
    fn complete_each(&mut self, owner: CoreId, batch: &mut HopBatch, bump: &Bump) {
        let HopBatch { commands, arguments, replies, ends, work, steps, .. } = batch;
        work.fill(ends.len());
        let (mut spans, mut start, mut has_left_watches) = (arguments.spans.as_slice(), 0, false);
        for ((entry, end), work) in commands.iter().zip(&*ends).zip(work.iter_mut()) {
            let own = spans.split_off(..entry.argc as usize).unwrap_or_default();
            let args = || arguments.read(own, bump);
            let reply = &replies[std::mem::replace(&mut start, *end)..*end];
            match work {
                Work::Command(None) => self.complete_command(entry, args, reply, &mut Notable::default()),
                Work::Command(Some(keyed)) | Work::Wake(keyed) => match keyed.waiting.take() {
                    Some(waiting) => self.has_blocked(owner, entry, waiting),
                    None => self.complete_command(entry, args, reply, &mut keyed.result),
                },
                Work::Part(part) => self.complete_part(entry, args, reply, part, steps),
                Work::Script(script) => {
                    for call in &script.calls {
                        self.complete_call(Some(entry.client), call);
                    }
                    self.complete_command(entry, args, reply, &mut script.result);
                }
                Work::Watch(Watched::Later) => has_left_watches = true,
                Work::Watch(watched) => self.complete_watch(entry, &args()[1..], watched, reply),
            }
        }
        if has_left_watches {
            self.outbox.expect_batch();
        }
    }

    #[inline(always)]
    fn complete_command<'a>(
        &mut self,
        entry: &HopCommand,
        args: impl FnOnce() -> &'a [&'a [u8]],
        reply: &[u8],
        notable: &mut Notable,
    ) {
        let (client, long_reply) = (self.clients.get_mut(entry.client), notable.long_reply.take());
        let measures = Measures::new(notable.microseconds, long_reply.as_ref().map_or(reply.len(), |long| long.len()));
        if self.stats.is_logged(measures) {
            let line = (self.registry.by_id(entry.command), args());
            self.stats.complete(Issuer::Client(client.as_deref()), line, measures, self.now);
        }
        match (client, long_reply) {
            (Some(client), Some(long)) => self.out.deliver_chain(client, entry.number, *long),
            (Some(client), None) => self.out.deliver(client, entry.number, reply),
            (None, _) => {}
        }
    }

    /// Logs a command that a script of `client` has called.
    pub fn complete_call(&mut self, client: Option<ClientRef>, call: &LoggedCall) {
        let issuer = Issuer::Script(client.and_then(|client| self.clients.get(client)));
        let line = (self.registry.by_id(call.command), &borrowed(&call.args)[..]);
        self.stats.complete(issuer, line, Measures::new(Some(call.microseconds), call.reply_bytes), self.now);
    }
}
