//! Combines the replies of a command's parts on its client's core.

use crate::Plane;
use crate::cross_core::transaction::aborted;
use crate::message::hop::{HopBatch, HopCommand};
use crate::message::part::Part;
use bumpalo::Bump;
use coreslot_command::spec::Combine;
use coreslot_resp::frame::integer;
use coreslot_resp::parse::Span;
use coreslot_resp::{Error, Proto, Reply};

/// How the reply to a step of [`Combine::Values`] begins.
const ONE_VALUE: &[u8] = b"*1\r\n";

/// A command or transaction that waits for parts.
pub(super) struct Gather {
    combine: Option<Combine>,
    bytes: Vec<u8>,
    /// The reply of each step, and then the arguments for the command logs.
    spans: Vec<Span>,
    steps: usize,
    missing: usize,
    /// The total time of the parts, or `None` if one has not run.
    nanoseconds: Option<u64>,
    refusal: Option<Box<Error>>,
}

impl Gather {
    pub fn new(args: &[&[u8]], combine: Option<Combine>, steps: usize) -> Gather {
        let (mut bytes, mut spans) = (Vec::with_capacity(64 * (steps + 1)), Vec::with_capacity(steps + args.len()));
        spans.resize(steps, Span { start: 0, len: 0 });
        for arg in args {
            spans.push(Span { start: bytes.len(), len: arg.len() });
            bytes.extend_from_slice(arg);
        }
        Gather { combine, bytes, spans, steps, missing: steps, nanoseconds: Some(0), refusal: None }
    }

    /// Returns whether this was the last part.
    fn add(&mut self, part: &mut Part, replies: &[u8]) -> bool {
        let mut start = self.bytes.len();
        self.bytes.extend_from_slice(replies);
        for step in &part.steps {
            self.spans[step.index as usize] = Span { start, len: step.replied };
            start += step.replied;
        }
        self.nanoseconds = self.nanoseconds.zip(part.nanoseconds).map(|(sum, more)| sum + more);
        self.refusal = self.refusal.take().or(part.refusal.take());
        self.missing -= part.steps.len();
        self.missing == 0
    }

    fn combined(&self, proto: Proto) -> Vec<u8> {
        let replies = self.spans[..self.steps].iter().map(|span| span.of(&self.bytes));
        if let Some(error) = self.combine.and_then(|_| replies.clone().find(|reply| reply.starts_with(b"-"))) {
            return error.to_vec();
        }
        let mut out = Vec::with_capacity(16 + replies.clone().map(<[u8]>::len).sum::<usize>());
        let mut reply = Reply::new(&mut out, proto);
        match self.combine {
            Some(Combine::Ok) => reply.ok(),
            Some(Combine::Sum) => reply.int(replies.filter_map(integer).sum::<i64>()),
            Some(Combine::Values) | None => {
                reply.array(self.steps);
                replies.for_each(|step| reply.raw(&step[self.combine.map_or(0, |_| ONE_VALUE.len())..]));
            }
        }
        out
    }

    /// Returns the final reply, and records a command in the statistics. The owners have recorded the steps of a transaction.
    fn finish(self, plane: &mut Plane, entry: &HopCommand) -> Vec<u8> {
        let Some(nanoseconds) = self.nanoseconds else {
            // Only a change of role cancels parts without giving a reason.
            return refusal(plane, entry, self.refusal.as_deref().unwrap_or(&Error::ReadOnly), self.combine.is_none());
        };
        let (reply, stats) = (self.combined(entry.proto), &mut plane.stats);
        if self.combine.is_some() {
            let error = reply.strip_prefix(b"-").inspect(|text| stats.errors.replied(text));
            stats.count(entry.command, 1, nanoseconds, error.is_some());
            if stats.is_slow(nanoseconds / 1000) || stats.is_notable(reply.len()) {
                let args = Vec::from_iter(self.spans[self.steps..].iter().map(|span| span.of(&self.bytes)));
                let (client, call) =
                    (plane.clients.get(entry.client), (plane.registry.by_id(entry.command), &args[..]));
                stats.log_if_slow(client, call, nanoseconds / 1000, plane.now);
                stats.log_if_large(client, call, reply.len(), plane.now);
            }
        }
        reply
    }
}

fn refusal(plane: &mut Plane, entry: &HopCommand, error: &Error, is_transaction: bool) -> Vec<u8> {
    // As in Redis, the errors of cluster routing are not wrapped.
    let is_routing = || ["TRYAGAIN", "CLUSTERDOWN"].iter().any(|code| error.to_string().starts_with(code));
    match is_transaction && !is_routing() {
        true => plane.stats.error_reply(&aborted(error)),
        false => plane.stats.rejection(entry.command, error),
    }
}

/// Takes the answered parts from a returned batch, and delivers the replies that they complete.
#[inline(never)]
pub(crate) fn collect(plane: &mut Plane, batch: &mut HopBatch, bump: &Bump) {
    let (mut spans, mut start, mut taken) = (batch.spans.as_slice(), 0, 0);
    for (entry, end) in batch.commands.iter().zip(&batch.ends) {
        let own = spans.split_off(..entry.argc as usize).unwrap_or_default();
        let replies = &batch.replies[std::mem::replace(&mut start, *end)..*end];
        let Some(part) = batch.parts.get_mut(taken).filter(|_| entry.is_part()) else { continue };
        taken += 1;
        if part.is_transaction {
            log_steps(plane, entry, part, bump.alloc_slice_fill_iter(own.iter().map(|span| span.of(&batch.bytes))));
        }
        let reply = if !part.is_whole() {
            let (gathers, key) = (&mut plane.splits.gathers, (entry.client, entry.number));
            if !gathers.get_mut(&key).expect("a part is awaited").add(part, replies) {
                continue;
            }
            gathers.remove(&key).map(|gather| gather.finish(plane, entry))
        } else if let Some(error) = &part.refusal {
            plane.unwatch(part.watches.drain(..).map(|watch| (watch.db, watch.key)));
            Some(refusal(plane, entry, error, true))
        } else {
            None
        };
        if let Some(client) = plane.clients.get_mut(entry.client) {
            plane.output.replies.deliver(client, entry.number, reply.as_deref().unwrap_or(replies));
        }
    }
    batch.parts.drain(..taken);
}

/// Logs the commands of a transaction that were slow or have large replies.
fn log_steps(plane: &mut Plane, entry: &HopCommand, part: &Part, args: &[&[u8]]) {
    for (step, args) in part.calls(args).filter(|_| part.nanoseconds.is_some()) {
        let (client, call) = (plane.clients.get(entry.client), (plane.registry.by_id(step.command), args));
        step.microseconds.into_iter().for_each(|took| plane.stats.log_if_slow(client, call, took.into(), plane.now));
        plane.stats.log_if_large(client, call, step.replied, plane.now);
    }
}
